"""Benchmark of a repeated list that has 100,000 finished files and one new one, beside Snakemake and release 0.7.0.

SNAKEMAKE_PYTHON is an interpreter that has the package `snakemake`. The cases differ in how Git sees the inputs. The
machines are those of `bench exec`. A first run would take too long, so the benchmark writes what that would leave.
Snakemake gets no metadata, so it compares only modification times, which is its cheapest decision.

CPU time is that of the command, the daemons and their jobs, so it stays meaningful on a busy machine.
"""

import hashlib
import json
import os
import resource
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from functools import cache, partial
from pathlib import Path
from statistics import median
from typing import Final
from unittest.mock import patch

import psutil

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_exec import run_cases
from bench.exec_comparison import CURRENT, RELEASE, Bench, compare
from bench.exec_machines import Cost, Machines, run_command
from bench.figures import Figure
from coterie.features.exec.local.delivery_log import Delivered, DeliveryLog
from coterie.features.items.done_record import compute_file_key, encode_line
from support.real_daemon import make_isolated_env

FILES: Final = 100_000
FILES_IN_DIRECTORY: Final = 1000
RECORD: Final = "x.done"
ARGUMENTS: Final = ("--each-file", "in/**/*", "--done", RECORD, "--output", "out", "--", "cp", "{}", "out/{/}")
SNAKEFILE: Final = """
DIRECTORIES, NAMES = glob_wildcards("in/{directory}/{name}")
INPUTS = {name: f"in/{directory}/{name}" for directory, name in zip(DIRECTORIES, NAMES)}

rule all:
    input: expand("out/{name}", name=NAMES)

rule copy:
    input: lambda wildcards: INPUTS[wildcards.name]
    output: "out/{name}"
    shell: "cp {input} {output}"
"""
COMMIT: Final = "git -c user.name=me -c user.email=me@example.org -c gc.auto=0 commit -qm first"
LAYOUTS: Final = {
    "ignored": f"git init -q; printf '/in\\n/out\\n' >.gitignore; git add .gitignore; {COMMIT}",
    "untracked": f"git init -q; {COMMIT} --allow-empty",
    "tracked": f"git init -q; git add in; {COMMIT}",
    "outside-git": "",
}


def write_input(tree: Path, item: str) -> None:
    """A file contains its own path."""
    (tree / item).parent.mkdir(parents=True, exist_ok=True)
    (tree / item).write_text(item)


def name_result(item: str) -> str:
    return f"out/{os.path.basename(item)}"


def digest_content(item: str) -> str:
    return hashlib.sha256(item.encode()).hexdigest()


def write_finished_files(tree: Path, count: int) -> list[str]:
    """Return the items."""
    items = [f"in/{number // FILES_IN_DIRECTORY:03}/{number:06}.txt" for number in range(count)]
    (tree / "out").mkdir()
    for item in items:
        write_input(tree, item)
        (tree / name_result(item)).write_text(item)
    return items


def write_delivery_log(tree: Path, items: Sequence[str]) -> None:
    """Both releases have the same format."""
    with patch.dict(os.environ, make_isolated_env(tree.with_name("home")), clear=True):
        log = DeliveryLog(tree)
    with closing(log):
        for item in items:
            log.record(name_result(item), Delivered(digest_content(item)))


def write_record(machines: Machines, items: Sequence[str]) -> None:
    """A real run of one item begins the record, so that it has all that a release keeps about the command."""
    tree, record = machines.tree, machines.tree / RECORD
    inputs = (tree / "in").rename(tree.with_name("in"))
    write_input(tree, items[0])
    machines.exec(*ARGUMENTS)
    shutil.rmtree(tree / "in")
    inputs.rename(tree / "in")
    [first] = (fields for fields in map(json.loads, record.read_bytes().splitlines()) if "done" in fields)
    with record.open("ab") as file:
        for number, item in enumerate(items[1:], 2):
            key = compute_file_key(item, item, digest_content(item))
            own = {"done": key.hex(), "item": item, "files": [name_result(item)], "listed": number}
            file.write(encode_line(**{name: own.get(name, value) for name, value in first.items()}))
    record.rename(locate_own_record(machines))


def locate_own_record(machines: Machines) -> Path:
    """The releases take turns in one tree, so each keeps its record elsewhere between its rounds."""
    return machines.installation.home / RECORD


def read_cpu_s(daemons: Sequence[int]) -> float:
    """Return the CPU time of the commands that have ended, and of the daemons with all their descendants."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    total_s = usage.ru_utime + usage.ru_stime
    for daemon in map(psutil.Process, daemons):
        for process in (daemon, *daemon.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):  # its parent then has its time
                times = process.cpu_times()
                total_s += times.user + times.system + times.children_user + times.children_system
    return total_s


def measure_new_file(tree: Path, command: Sequence[str | Path], daemons: Sequence[int] = ()) -> Cost:
    """Add an input, and check that the command writes its result and no other."""
    item = f"in/000/new-{os.urandom(8).hex()}.txt"
    write_input(tree, item)
    before_s = read_cpu_s(daemons)
    wall_s = run_command(tree, *command).wall_s
    cpu_s = read_cpu_s(daemons) - before_s
    added_ns = (tree / item).stat().st_mtime_ns
    written = [entry.name for entry in os.scandir(tree / "out") if entry.stat().st_ctime_ns > added_ns]
    assert written == [os.path.basename(item)], written[:10]
    for name in (item, name_result(item)):
        (tree / name).unlink()
    return Cost(wall_s, cpu_s)


def summarize(costs: Sequence[Cost]) -> Cost:
    return Cost(median(cost.wall_s for cost in costs), median(cost.cpu_s for cost in costs))


@cache
def measure_snakemake(count: int) -> Cost | None:
    """It takes minutes and does not read Git, so one run serves all cases. Return None if it is not installed."""
    python = os.environ.get("SNAKEMAKE_PYTHON")
    if not python:
        return None
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as top:
        tree = Path(top, "tree")
        tree.mkdir()
        write_finished_files(tree, count)
        (tree / "Snakefile").write_text(SNAKEFILE)
        return measure_new_file(tree, (python, "-m", "snakemake", "--cores", "2", "--quiet"))


def measure_exec(machines: Machines) -> Cost:
    machines.settle()
    daemons = [daemon.pid for daemon in machines.daemons]
    record = locate_own_record(machines).rename(machines.tree / RECORD)
    cost = measure_new_file(machines.tree, (*machines.exec_command, *ARGUMENTS), daemons)
    record.rename(locate_own_record(machines))
    return cost


def compare_costs(what: str, cost: Cost, peer: str, peer_cost: Cost | None, goal: float) -> Iterator[Figure]:
    yield from compare(what, {CURRENT: cost.wall_s}, peer, peer_cost and peer_cost.wall_s, goal)
    yield from compare(f"{what}: CPU", {CURRENT: cost.cpu_s}, peer, peer_cost and peer_cost.cpu_s, goal)


def measure_layout(layout: str, bench: Bench) -> Iterator[Figure]:
    items = write_finished_files(bench.tree, bench.count(FILES))
    bench.run("sh", "-ec", LAYOUTS[layout])
    write_delivery_log(bench.tree, items)
    with bench.start_releases() as releases:
        for machines in releases.values():
            write_record(machines, items)
        costs = {release: summarize(rounds) for release, rounds in bench.take_turns(releases, measure_exec).items()}
    what = f"1 new file after {len(items):,}, {layout}"
    yield from compare_costs(what, costs[CURRENT], RELEASE, costs.get(RELEASE), 1)
    yield from compare_costs(what, costs[CURRENT], "Snakemake", measure_snakemake(len(items)), 0.5)


if __name__ == "__main__":
    run_cases({layout: partial(measure_layout, layout) for layout in LAYOUTS}, __doc__)
