"""The cases of `bench exec` that move files: their CPU time, and the bytes that they send and store."""

import os
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple, TypeVar

import psutil

from bench.exec_comparison import CURRENT, Bench, compare
from bench.exec_machines import Machines
from bench.figures import Figure
from bench.rsync_over_ssh import DROP_FIRST_BYTE, can_run_rsync_over_ssh, serve_round_trips

T = TypeVar("T")
MB: Final = 1_000_000
ROUND_TRIP: Final = ("--each-file", "in/*", "--output", "out", "sh", "-c", DROP_FIRST_BYTE, "sh")
TASKVINE: Final = """
import json, os, subprocess, sys, tempfile
import ndcctools.taskvine as vine
with tempfile.TemporaryDirectory() as top:
    manager = vine.Manager(0, run_info_path=f"{top}/logs", staging_path=f"{top}/staging")
    worker = [f"{sys.prefix}/bin/vine_worker", "--cores", "1", "--single-shot", "localhost", str(manager.port)]
    workers = [subprocess.Popen([*worker, "--workspace", f"{top}/{number}"]) for number in range(2)]
    while manager.stats.workers_connected < 2:
        manager.wait(1)
    print("ready", flush=True)
    os.mkdir("out")
    for name in json.loads(input()):
        task = vine.Task("tail -c +2 in >out", cores=1)
        task.add_input(manager.declare_file(f"in/{name}"), "in")
        task.add_output(manager.declare_file(f"out/{name}"), "out")
        manager.submit(task)
    while not manager.empty():
        task = manager.wait(5)
        assert task is None or task.successful()
    print("ready", flush=True)
    for process in workers:
        process.terminate()
        process.wait()
"""


class Usage(NamedTuple):
    """Of one command, including the copies that follow it. `stored_bytes` is the sum for all machines."""

    wall_s: float
    cpu_s: float
    sent_bytes: int
    stored_bytes: int
    stored_bytes_max: int


def measure_usage(machines: Machines, *arguments: str) -> Usage:
    def read_counters() -> list[int]:
        machines.settle()
        stores = (_measure_directory(daemon.data_dir / "blobs") for daemon in machines.daemons)
        return [psutil.net_io_counters(pernic=True)["lo"].bytes_sent, *stores]

    before = read_counters()
    cost = machines.exec(*arguments)
    sent, *stored = (end - start for start, end in zip(before, read_counters(), strict=True))
    return Usage(cost.wall_s, cost.cpu_s, sent, sum(stored), max(stored))


def _measure_directory(path: Path) -> int:
    return sum(file.stat().st_size for file in path.glob("??/*"))


def _write_random(path: Path, size: int) -> None:
    with path.open("wb") as file:
        file.writelines(os.urandom(min(MB, size - start)) for start in range(0, size, MB))


def _with_new_inputs(bench: Bench, count: int, size: int, round_trip: Callable[[], T]) -> T:
    """No machine may have the inputs from an earlier round."""
    inputs = bench.tree / "in"
    outputs = bench.tree / "out"
    inputs.mkdir(exist_ok=True)
    for number in range(count):
        _write_random(inputs / f"{number:05}", size)
    result = round_trip()
    for path in inputs.iterdir():
        is_exact = (outputs / path.name).read_bytes() == path.read_bytes()[1:]
        assert is_exact, f"the result for {path} is wrong"
    shutil.rmtree(outputs)
    return result


def _compare_bytes(what: str, values: Mapping[str, Sequence[float]], unit: str, goal: float | None) -> Iterator[Figure]:
    for release, rounds in values.items():
        if release == CURRENT:
            yield Figure(what=what, value=median(rounds), unit=unit, goal=goal)
        else:
            yield Figure(what=f"{what}, {release}", value=median(rounds), unit=unit)


def measure_round_trip(bench: Bench, count: int, size: int, goal: float) -> Iterator[Figure]:
    """The CPU time of the whole machine includes sshd's sessions, which are not children of the client."""
    with_new_inputs = partial(_with_new_inputs, bench, count, size)
    with bench.start_releases() as releases:
        usages = bench.take_turns(releases, lambda each: with_new_inputs(partial(measure_usage, each, *ROUND_TRIP)))
    times_s = {release: median(usage.cpu_s for usage in rounds) for release, rounds in usages.items()}
    what = f"{count:,} files of {size / MB:g} MB, out and back"

    rsync_s = None
    if can_run_rsync_over_ssh():
        with serve_round_trips() as script:
            rsync_s = bench.repeat(lambda: with_new_inputs(partial(bench.run, "sh", "-ec", script)).cpu_s)
    yield from compare(f"{what}: CPU", times_s, "rsync over SSH", rsync_s, goal)

    python = os.environ.get("TASKVINE_PYTHON", "")
    run_taskvine = partial(bench.run_scheduler, python, TASKVINE, os.listdir(bench.tree / "in"))
    taskvine_s = bench.measure_peer(python, lambda: with_new_inputs(run_taskvine).cpu_s)
    yield from compare(f"{what}: CPU", times_s, "TaskVine", taskvine_s, None)

    is_large = size > MB  # the goals leave no bytes for the records of small items
    sent = {release: [usage.sent_bytes / (count * size) for usage in rounds] for release, rounds in usages.items()}
    yield from _compare_bytes(f"{what}: sent", sent, "x input", 2.1 if is_large else None)
    stored = {release: [usage.stored_bytes / (count * size) for usage in rounds] for release, rounds in usages.items()}
    yield from _compare_bytes(f"{what}: stored", stored, "x input", 3.05 if is_large else None)


def measure_again(bench: Bench) -> Iterator[Figure]:
    count = bench.count(200)
    size = 5 * MB

    def run_stages(machines: Machines) -> dict[str, float]:
        machines.exec(*ROUND_TRIP)
        return {
            name: 100 * measure_usage(machines, "--each-file", f"{name}/*", "cksum").sent_bytes / (count * size)
            for name in ("in", "out")
        }

    (bench.tree / ".gitignore").write_text("/in\n/out\n")
    bench.run("git", "init", "-q")
    with bench.start_releases() as releases:
        shares = bench.take_turns(
            releases, lambda each: _with_new_inputs(bench, count, size, partial(run_stages, each))
        )
    for name, what in (("in", "the same inputs"), ("out", "delivered results")):
        values = {release: [each[name] for each in rounds] for release, rounds in shares.items()}
        yield from _compare_bytes(f"another command on {what}: sent", values, "%", 5)


def measure_model(bench: Bench) -> Iterator[Figure]:
    size_mb = bench.count(200)
    _write_random(bench.tree / "model.bin", size_mb * MB)

    def edit_and_run(machines: Machines) -> Usage:
        (bench.tree / "run.sh").write_text(f"test -s model.bin # {os.urandom(8).hex()}\n")
        return measure_usage(machines, "sh", "run.sh")

    with bench.start_releases() as releases:
        for machines in releases.values():
            for worker in machines.daemons[1:]:
                machines.exec("--on", worker.client.status()["peer"], "true")
        true_s = bench.alternate(releases, bench.measure_true)
        usages = bench.take_turns(releases, edit_and_run)
    what = f"an edit next to {size_mb} MB"
    for release, rounds in usages.items():
        yield from compare(what, {release: median(each.wall_s for each in rounds)}, "exec -- true", true_s[release], 2)
    stored = {release: [usage.stored_bytes_max / MB for usage in rounds] for release, rounds in usages.items()}
    yield from _compare_bytes(f"{what}: stored on a machine", stored, "MB", 1)


CASES: Final[Mapping[str, Callable[[Bench], Iterator[Figure]]]] = {
    "transfer": lambda bench: measure_round_trip(bench, bench.count(200), 5 * MB, 0.9),
    "large-files": lambda bench: measure_round_trip(bench, 8, bench.count(250 * MB), 0.7),
    "small-files": lambda bench: measure_round_trip(bench, bench.count(20_000), 2000, 2),
    "again": measure_again,
    "model": measure_model,
}
