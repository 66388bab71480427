"""Lets the releases and other programs take turns at a case of `bench exec`, and compares their results."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from typing import Final, TypeVar

from bench.exec_machines import Cost, Machines, measure_cost, run_command, start_machines
from bench.figures import Figure
from bench.installations import Installation
from support.real_daemon import make_isolated_env

T = TypeVar("T")

RELEASE: Final = "0.7.0"
CURRENT: Final = "this version"
HYPERQUEUE: Final = """
import json
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig
with LocalCluster() as cluster:
    for _ in range(2):
        cluster.start_worker(WorkerConfig(cores=1))
    client = cluster.client()
    print("ready", flush=True)
    job = Job()
    for arguments in json.loads(input()):
        job.program(arguments, stdout=None, stderr=None)
    assert client.wait_for_jobs([client.submit(job)])
    print("ready", flush=True)
"""
ONLY_LOOPBACK: Final = ("unshare", "-rnu", "sh", "-ec", 'ip link set lo up; hostname localhost; exec "$@"', "sh")


@dataclass(frozen=True, slots=True)
class Bench:
    """The files of a case are in `tree`, and its list is beside that. `scale` multiplies its counts and durations."""

    installations: Mapping[str, Installation]
    tree: Path
    rounds: int
    scale: float

    def count(self, full: int) -> int:
        return max(1, round(full * self.scale))

    def write_list(self, items: Iterable[object]) -> str:
        path = self.tree.with_name("list")
        path.write_text("".join(f"{item}\n" for item in items))
        return str(path)

    def repeat(self, measure_once: Callable[[], float]) -> float:
        return median(measure_once() for _ in range(self.rounds))

    @contextmanager
    def start_releases(self) -> Iterator[dict[str, Machines]]:
        with ExitStack() as stack:
            yield {
                release: stack.enter_context(start_machines(installation, self.tree))
                for release, installation in self.installations.items()
            }

    def take_turns(self, releases: Mapping[str, Machines], measure_once: Callable[[Machines], T]) -> dict[str, list[T]]:
        """The speed of a virtual machine drifts by more than the releases differ, so each round measures all."""
        results: dict[str, list[T]] = {release: [] for release in releases}
        for _ in range(self.rounds):
            for release, machines in releases.items():
                results[release].append(measure_once(machines))
                machines.settle()
        return results

    def alternate(
        self, releases: Mapping[str, Machines], measure_once: Callable[[Machines], float]
    ) -> dict[str, float]:
        return {release: median(values) for release, values in self.take_turns(releases, measure_once).items()}

    def measure_releases(self, measure_once: Callable[[Machines], float]) -> dict[str, float]:
        with self.start_releases() as releases:
            return self.alternate(releases, measure_once)

    def measure_peer(self, program: str, measure_once: Callable[[], float]) -> float | None:
        """Return None if the program is not installed."""
        return self.repeat(measure_once) if shutil.which(program) else None

    def measure_true(self, machines: Machines) -> float:
        """Return the time of `exec -- true` in an empty directory."""
        small = replace(machines, tree=self.tree.with_name("small"))
        small.tree.mkdir(exist_ok=True)
        return small.exec("--", "true").wall_s

    def run(self, *command: str) -> Cost:
        return run_command(self.tree, "taskset", "-c", list_two_cores(), *command)

    def run_hyperqueue(self, commands: list[list[str]]) -> Cost:
        return self.run_scheduler(get_hyperqueue_python(), HYPERQUEUE, commands)

    def run_scheduler(self, python: str, program: str, commands: object) -> Cost:
        """The program prints `ready` before it reads the commands as JSON, and again when they have run."""
        command = ["taskset", "-c", list_two_cores(), *ONLY_LOOPBACK, python, "-c", program]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        env = make_isolated_env(self.tree.parent)
        with subprocess.Popen(command, cwd=self.tree, env=env, text=True, **pipes) as process:
            signals = (line for line in process.stdout if line == "ready\n")
            next(signals)
            print(json.dumps(commands), file=process.stdin, flush=True)
            cost = measure_cost(lambda: next(signals))
        assert process.returncode == 0
        return cost


def list_two_cores() -> str:
    return ",".join(map(str, sorted(os.sched_getaffinity(0))[:2]))


def get_hyperqueue_python() -> str:
    return os.environ.get("HYPERQUEUE_PYTHON", "")


def compare(
    what: str, times_s: Mapping[str, float], peer: str, peer_s: float | None, goal: float | None
) -> Iterator[Figure]:
    """Yield a figure for each release. This version's `goal` is a multiple of the peer's time."""
    for release, time_s in times_s.items():
        figure = Figure(what=what if release == CURRENT else f"{what}, {release}", value=time_s, unit="s")
        if peer_s is None:
            yield replace(figure, note=f"{peer} is missing")
        else:
            yield replace(
                figure, floor=peer_s, floor_is=peer, goal=goal * peer_s if goal and release == CURRENT else None
            )


def compare_with_true(
    bench: Bench, what: str, measure_once: Callable[[Machines], float], goal: float
) -> Iterator[Figure]:
    with bench.start_releases() as releases:
        true_s = bench.alternate(releases, bench.measure_true)
        for release, time_s in bench.alternate(releases, measure_once).items():
            yield from compare(what, {release: time_s}, "exec -- true", true_s[release], goal)
