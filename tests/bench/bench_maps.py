"""Benchmark of distributed maps beside Dask with two workers, and release 0.7.0, on the machines of `bench exec`.

DASK_PYTHON is an interpreter that has the packages `distributed` and `numpy`. CPU time is that of the whole machine,
which must be idle otherwise. The start of the servers is excluded.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_exec import run_cases
from bench.exec_comparison import Bench, compare, compare_with_true, list_two_cores
from bench.exec_machines import Cost, Machines, measure_cost, run_command
from bench.figures import Figure
from support.real_daemon import make_isolated_env

CALLS: Final = """
import os, time
if "BENCH_CALLER" not in os.environ:
    time.sleep({import_s})

def make_table():
    import numpy
    return numpy.random.default_rng(0).random({table_size}) if {table_size} else None

def call(item, table):
    end = time.thread_time() + {call_s}
    while time.thread_time() < end:
        sum(range(1000))
    return item if table is None else item + int(table[item])
"""
PREAMBLE: Final = """
import os, sys
COUNT = int(sys.argv[1])
def measure(run):
    os.environ["BENCH_CALLER"] = ""
    import calls
    table = calls.make_table() if sys.argv[2] else None
    print(flush=True)
    sys.stdin.readline()
    assert list(run(calls, table)) == list(range(COUNT))
    print(flush=True)
"""
COTERIE: Final = """
from coterie import Client
def run(calls, table):
    return Client(sys.argv[3]).map(calls.call, range(COUNT), table=table)
measure(run)
"""
DASK: Final = """
from distributed import Client, LocalCluster
def run(calls, table):
    shared = None if table is None else client.scatter(table, broadcast=True)
    return client.gather(client.map(calls.call, range(COUNT), table=shared, pure=False))
if __name__ == "__main__":
    addresses = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0", "worker_dashboard_address": "127.0.0.1:0"}
    with LocalCluster(n_workers=2, threads_per_worker=1, **addresses) as cluster, Client(cluster) as client:
        client.gather(client.map(abs, range(4)))
        measure(run)
"""


def write_programs(bench: Bench, import_s: float = 0, call_s: float = 0, table_size: int = 0) -> None:
    (bench.tree / "calls.py").write_text(CALLS.format(import_s=import_s, call_s=call_s, table_size=table_size))
    (bench.tree / "with_coterie.py").write_text(PREAMBLE + COTERIE)
    (bench.tree / "with_dask.py").write_text(PREAMBLE + DASK)


def run_program(bench: Bench, *command: str | Path) -> Cost:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    env = make_isolated_env(bench.tree.with_name("home"))
    with subprocess.Popen(command, cwd=bench.tree, env=env, bufsize=0, **pipes) as process:
        process.stdout.readline()
        process.stdin.write(b"\n")
        cost = measure_cost(process.stdout.readline)
    assert process.returncode == 0
    return cost


def build_command(machines: Machines, count: int, has_table: bool = False) -> list[str | Path]:
    return [
        machines.installation.python,
        "with_coterie.py",
        str(count),
        "table" * has_table,
        machines.daemons[0].socket,
    ]


def compare_with_dask(
    bench: Bench, what: str, count: int, measure: str, goal: float, has_table=False
) -> Iterator[Figure]:
    """`measure` is a field of `Cost`."""

    def run_coterie(machines: Machines) -> float:
        machines.settle()
        return getattr(run_program(bench, *build_command(machines, count, has_table)), measure)

    def run_dask(python: str) -> float:
        command = ("taskset", "-c", list_two_cores(), python, "with_dask.py", str(count), "table" * has_table)
        return getattr(run_program(bench, *command), measure)

    python = os.environ.get("DASK_PYTHON", "")
    dask = bench.measure_peer(python, partial(run_dask, python))
    yield from compare(what, bench.measure_releases(run_coterie), "Dask", dask, goal)


def measure_short(bench: Bench) -> Iterator[Figure]:
    def run_script(machines: Machines) -> float:
        machines.settle()
        return run_command(bench.tree, *build_command(machines, bench.count(100))).wall_s

    write_programs(bench)
    yield from compare_with_true(bench, f"{bench.count(100)} short calls", run_script, 3)


def measure_empty(bench: Bench) -> Iterator[Figure]:
    count = bench.count(20_000)
    write_programs(bench)
    yield from compare_with_dask(bench, f"{count:,} empty calls: CPU time", count, "cpu_s", 0.65)


def measure_import(bench: Bench) -> Iterator[Figure]:
    count = bench.count(600)
    write_programs(bench, import_s=10 * bench.scale, call_s=0.5)
    yield from compare_with_dask(bench, f"{count} calls of 0.5 s after a slow import", count, "wall_s", 1.1)


def measure_shared(bench: Bench) -> Iterator[Figure]:
    count = bench.count(2000)
    write_programs(bench, table_size=bench.count(50_000_000 // 8))
    yield from compare_with_dask(bench, f"{count:,} calls that share an array", count, "wall_s", 1, has_table=True)


CASES: Final = {"short": measure_short, "empty": measure_empty, "import": measure_import, "shared": measure_shared}

if __name__ == "__main__":
    run_cases(CASES, __doc__)
