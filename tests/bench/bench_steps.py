"""Benchmark of the overhead of a `run: true` step over its shell: contexts, files, supervisor, log and outcome."""

import os
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import trio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie_protocols.clock.ops import Placement
from support.runner_harness import RunnerHarness

STEPS: Final = 50
JOBS: Final = 20
_STEP: Final = "      - run: 'true'\n"


def make_job(name: str, steps: int) -> str:
    """Return a job as YAML."""
    return f"  {name}:\n    runs-on: any\n    steps:\n{_STEP * steps}"


def time_bare_shell(folder: Path, count: int) -> float:
    """Time a bare shell that runs the same script."""
    shell = shutil.which("bash") or "/bin/sh"
    script = folder / "bare.sh"
    script.write_text("true")
    start_time = time.perf_counter()
    for _ in range(count):
        os.waitpid(os.posix_spawn(shell, [shell, "-e", str(script)], os.environ), 0)  # noqa: TID251
    return time.perf_counter() - start_time


async def time_task(bench: RunnerHarness, workflow: str, placement: Placement) -> float:
    """Return the duration of a task in seconds. The task must succeed."""
    task = bench.make_task(workflow, placement=placement)
    start_time = time.perf_counter()
    result = await bench.run(task, seconds=120)
    took_s = time.perf_counter() - start_time
    if result.status != "success":
        raise RuntimeError(f"the task ended as {result.status}: {result.reason}")
    return took_s


async def measure_durations(folder: Path, rounds: int) -> tuple[list[float], list[float], list[float], list[float]]:
    """Seconds of a step, of a bare shell, of an empty job, and of many small jobs."""
    bench = RunnerHarness(folder)
    head = "on: push\njobs:\n"
    many = head + "".join(make_job(f"j{number}", 5) for number in range(JOBS))
    steps: list[float] = []
    shells: list[float] = []
    jobs: list[float] = []
    runs: list[float] = []
    async with bench.jobs.prepare():
        for _ in range(rounds):
            one = await time_task(bench, head + make_job("it", 1), "job")
            shells.append(time_bare_shell(folder, STEPS) / STEPS)
            all_ = await time_task(bench, head + make_job("it", STEPS + 1), "job")
            steps.append((all_ - one) / STEPS)
            jobs.append(one - steps[-1])
            runs.append(await time_task(bench, many, "run"))
    return steps, shells, jobs, runs


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure a step, the per-job overhead, and many concurrent jobs."""
    rounds = {Effort.QUICK: 3, Effort.NORMAL: 9, Effort.LONG: 30}[effort]
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        step, shell, one, many = (
            statistics.median(samples) * 1e3 for samples in trio.run(measure_durations, Path(folder), rounds)
        )
    yield Figure(
        what="a step `run: true`", value=step, unit="ms", goal=1.5 * shell, floor=shell, floor_is="bash -e FILE"
    )
    yield Figure(what="job overhead", value=one, unit="ms")
    floor = JOBS * 5 * shell / (os.cpu_count() or 1)
    yield Figure(what=f"{JOBS} jobs of 5 steps", value=many, unit="ms", floor=floor, floor_is="only their shells")


if __name__ == "__main__":
    main(measure)
