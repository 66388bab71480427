"""Benchmark of a distributed map on two real daemons with one core each, beside Dask with two workers.

DASK_PYTHON is an interpreter that has the package `distributed`. CPU time is that of the whole machine, which must be
idle otherwise. The start of the servers is excluded.
"""

import importlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import psutil

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_state import read_peak_mb
from bench.figures import Effort, Figure, main
from coterie import Client
from coterie.app.init_and_join import init_coterie, join
from simulation.test_batches import measure_slow_machine
from support.daemon_with_history import OFFLINE_SETTINGS
from support.real_daemon import DaemonProcess, kill_on_exit, until

CALL: Final = """
import time
def call(item, seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        sum(range(1000))
    return item
"""
FLOWS: Final = """
from coterie import task, workflow
@workflow
def mapped(count, seconds, labels):
    return task(runs_on=labels)(call).map(range(count), seconds=seconds)
"""
DASK: Final = """
import sys
from distributed import Client, LocalCluster
if __name__ == "__main__":
    addresses = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0", "worker_dashboard_address": "127.0.0.1:0"}
    with LocalCluster(n_workers=2, threads_per_worker=1, **addresses) as cluster, Client(cluster) as client:
        client.gather(client.map(call, range(4), seconds=0, pure=False))
        print(flush=True)
        input()
        client.gather(client.map(call, range(int(sys.argv[1])), seconds=float(sys.argv[2]), pure=False))
        print(flush=True)
"""


class Cost(NamedTuple):
    wall_s: float
    cpu_s: float


def measure_cost(work: Callable[[], object]) -> Cost:
    def read_cpu_s() -> float:
        times = psutil.cpu_times()
        return times.user + times.nice + times.system

    before = Cost(time.monotonic(), read_cpu_s())
    work()
    return Cost(time.monotonic() - before.wall_s, read_cpu_s() - before.cpu_s)


def run_dask(top: Path, count: int, seconds: float) -> Cost:
    (top / "peer.py").write_text(CALL + DASK)
    command = [os.environ["DASK_PYTHON"], top / "peer.py", str(count), str(seconds)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as dask:
        dask.stdout.readline()
        dask.stdin.write(b"\n")
        cost = measure_cost(dask.stdout.readline)
    assert dask.returncode == 0
    return cost


def measure_daemons(top: Path, daemons: list[DaemonProcess], effort: Effort) -> Iterator[Figure]:
    (top / "tree").mkdir()
    (top / "tree" / "bench_flows.py").write_text(CALL + FLOWS)
    sys.path.insert(0, str(top / "tree"))
    mapped = importlib.import_module("bench_flows").mapped
    first = daemons[0]

    def run(count: int, seconds: float, labels=()) -> Cost:
        def work() -> None:
            submitted = Client(first.socket).submit(mapped.build(count, seconds, labels), placement="job")
            assert submitted.result() == list(range(count))

        return measure_cost(work)

    run(4, 0)
    idle_mb = list(map(read_peak_mb, daemons))
    small = run(20_000, 0)
    dask_ms = run_dask(top, 20_000, 0).cpu_s / 20
    yield Figure(
        what="20,000 empty calls: CPU per item",
        value=small.cpu_s / 20,
        unit="ms",
        goal=dask_ms,
        floor=dask_ms,
        floor_is="Dask",
    )
    if effort is Effort.QUICK:
        return
    events = first.client.status()["events"]
    large = run(100_000, 0)
    yield Figure(
        what="100,000 empty calls",
        value=large.wall_s,
        unit="s",
        goal=5 * small.wall_s,
        floor=small.wall_s,
        floor_is="20,000",
    )
    yield Figure(what="100,000 empty calls: events", value=first.client.status()["events"] - events, unit="", goal=999)
    growth_mb = max(read_peak_mb(daemon) - before for daemon, before in zip(daemons, idle_mb, strict=True))
    yield Figure(what="100,000 empty calls: added peak memory", value=growth_mb, unit="MB", goal=100)
    both_s = run(600, 0.5).wall_s
    dask_s = run_dask(top, 600, 0.5).wall_s
    yield Figure(what="600 calls of 0.5 s", value=both_s, unit="s", goal=1.15 * dask_s, floor=dask_s, floor_is="Dask")
    one_s = run(600, 0.5, [first.client.status()["peer"]]).wall_s
    yield Figure(
        what="600 calls of 0.5 s: two machines", value=both_s, unit="s", goal=one_s / 1.8, floor=one_s, floor_is="one"
    )


@contextmanager
def start_two_machines() -> Iterator[tuple[Path, list[DaemonProcess]]]:
    settings = {**OFFLINE_SETTINGS, "slots": 1, "isolation": "bwrap"}
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as directory:
        top = Path(directory)
        cores = sorted(os.sched_getaffinity(0))[:2]
        first, second = (
            DaemonProcess(top / f"m{core}", wrapper=("taskset", "-c", str(core)), settings=settings) for core in cores
        )
        init_coterie(first.data_dir, "team")
        with kill_on_exit(first, second):
            first.start().wait_until_ready()
            join(second.data_dir, first.run_command("invite").stdout.strip(), "second", (), 1)
            second.start().wait_until_ready()
            until(first.client.status, lambda status: status["connected"], 60)
            yield top, [first, second]


def measure(effort: Effort) -> Iterator[Figure]:
    with start_two_machines() as (top, daemons):
        yield from measure_daemons(top, daemons, effort)
    if effort is not Effort.QUICK:
        worst = max(map(measure_slow_machine, range(5)))
        yield Figure(what="8 simulated machines, one slow: worst of 5", value=worst, unit="x ideal", goal=1.25)


if __name__ == "__main__":
    main(measure)
