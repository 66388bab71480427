"""Benchmark of step output processing (workflow commands, masking, timestamps): throughput and memory.

The floor is `cat` writing the same bytes to a file.
"""

import resource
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
from coterie.actions.runner.output.logs import FileLogs
from coterie_protocols.effects import StartTask
from support.runner_harness import RUN, RunnerHarness, get_wall_ms, make_single_job_workflow

LINE: Final = "2026-11-21 building module src/library/component.c with -O2 -Wall and all that belongs to it: done\n"
LINES: Final = {Effort.QUICK: 200_000, Effort.NORMAL: 1_100_000, Effort.LONG: 11_000_000}
LOG_BYTES_MAX: Final = 8 * 1024**3
MASK: Final = "echo '::add-mask::a-secret-that-never-comes'\n    "
MATCHER: Final = (
    """{"problemMatcher": [{"owner": "x", "pattern": [{"regexp": "^(.+):(\\\\d+): (.+)$", "message": 3}]}]}"""
)


async def time_task(bench: RunnerHarness, logs: FileLogs, task: StartTask, lines: int) -> float:
    """Return the duration of a task whose step prints `lines` lines. All lines must reach the log."""
    start_time = time.perf_counter()
    async with logs.open(RUN, task.task, 1) as log:
        result = await bench.runner.run(task, log, lambda _: None, bench.store)
    took_s = time.perf_counter() - start_time
    path = logs.find_finished(RUN, task.task, 1)
    assert path is not None
    with path.open("rb") as file:
        logged = sum(line.endswith(LINE.encode()) for line in file)
    if result.status != "success" or logged != lines:
        raise RuntimeError(f"the task ended as {result.status}, and {logged} of {lines} lines were logged")
    return took_s


async def measure_durations(folder: Path, lines: int) -> tuple[float, float, float, float]:
    """Seconds for plain lines, with a secret to look for, with a problem matcher, and of `cat`."""
    bench, logs = RunnerHarness(folder), FileLogs(folder / "logs", LOG_BYTES_MAX, get_wall_ms)
    text = folder / "text"
    with text.open("w") as file:
        for _ in range(lines):
            file.write(LINE)
    (folder / "matcher.json").write_text(MATCHER)
    start_time = time.perf_counter()
    with (folder / "copy").open("wb") as copy:
        await trio.run_process(["/bin/cat", str(text)], stdout=copy)
    cat_s = time.perf_counter() - start_time
    heads = ("", MASK, f"echo '::add-matcher::{folder / 'matcher.json'}'\n    ")
    tasks = [bench.make_task(make_single_job_workflow(f"- run: |\n    {head}cat {text}")) for head in heads]
    async with bench.jobs.prepare():
        plain, masked, matched = [await time_task(bench, logs, task, lines) for task in tasks]
    return plain, masked, matched, cat_s


def measure(effort: Effort) -> Iterator[Figure]:
    lines = LINES[effort]
    megabytes = lines * len(LINE) / 1e6
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        plain, masked, matched, cat = (
            lines / seconds / 1000 for seconds in trio.run(measure_durations, Path(folder), lines)
        )
    grown = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) / 1024
    unit, floor = "k lines/s", "cat to a file"
    yield Figure(what="lines of a step", value=plain, unit=unit, better="more", goal=200, floor=cat, floor_is=floor)
    yield Figure(
        what="the same with a masked secret", value=masked, unit=unit, better="more", floor=cat, floor_is=floor
    )
    yield Figure(
        what="the same with a problem matcher", value=matched, unit=unit, better="more", floor=cat, floor_is=floor
    )
    yield Figure(what=f"memory for {3 * megabytes:.0f} MB of lines", value=grown, unit="MB more", goal=32)


if __name__ == "__main__":
    main(measure)
