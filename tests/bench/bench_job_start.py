"""Benchmark of the start of a job that never calls Docker, beside release 0.3.0, in the default sandbox.

Jobs alternate between the two versions, so that system load affects both equally. On a busy machine, only CPU time is
comparable.

The release loads its modules faster, because it patches `dataclasses` to cache generated code. `coterie run` is
therefore also compared with the release without that patch, which isolates the cost of what was added since.
"""

import re
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import psutil

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from bench.installations import RELEASE, TIMES_RELEASE_MAX, Installation, install_versions
from bench.testnets import make_workflow, submit, wait_until_finished
from coterie.client.calls.client import Client

ROUNDS: Final = {Effort.QUICK: 7, Effort.NORMAL: 25, Effort.LONG: 200}
PAUSE_S: Final = 0.3
"""The time after a job in which a daemon cleans up and prepares for the next one."""
CODE_CACHE_MODULE: Final = "daemon/coterie/system/generated_code.py"
SCRIPT: Final = 'echo "started at ${EPOCHREALTIME/,/.}"'
STAMP: Final = re.compile(rb"started at (\d+\.\d+)")


class Sample(NamedTuple):
    """The seconds until the first line of the step, and the CPU seconds that all processes spent on the job."""

    first_step: float
    cpu: float


def time_local_job(version: Installation, tree: Path) -> Sample:
    before, start_s = resource.getrusage(resource.RUSAGE_CHILDREN), time.time_ns() / 1e9
    output = version.run("workflow", "run", "ci.yml", cwd=tree)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return Sample(float(STAMP.findall(output)[0]) - start_s, cpu_s)


def read_cpu_s(daemon: psutil.Process) -> float:
    """Return the CPU time of a daemon and its descendants, including those that have exited."""
    total_s = 0.0
    for process in (daemon, *daemon.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            total_s += sum(process.cpu_times()[:4])
    return total_s


def time_submitted_job(client: Client, daemon: psutil.Process) -> Sample:
    before_s, start_s = read_cpu_s(daemon), time.time_ns() / 1e9
    run = str(submit(client, SCRIPT)["run"])
    time.sleep(PAUSE_S)  # polling would compete with the job
    wait_until_finished(client, run, look_s=PAUSE_S)
    time.sleep(PAUSE_S)
    cpu_s = read_cpu_s(daemon) - before_s
    return Sample(float(STAMP.findall(b"".join(client.log(run, "job", None, follow=False)))[0]) - start_s, cpu_s)


def compare(
    title: str, timers: Sequence[Callable[[], Sample]], rounds: int, baseline: str = RELEASE
) -> Iterator[Figure]:
    """Report the medians of this version beside those of the release. The goal applies to the start of the step."""
    _, *samples = ([timer() for timer in timers] for _ in range(rounds + 1))  # the first round fills caches
    for index, clock in enumerate(("until the first step", "CPU time of the whole job")):
        value, floor = (1e3 * statistics.median(pair[side][index] for pair in samples) for side in (0, 1))
        goal = None if index else TIMES_RELEASE_MAX * floor
        yield Figure(what=f"{title}, {clock}", value=value, unit="ms", goal=goal, floor=floor, floor_is=baseline)


def measure(effort: Effort) -> Iterator[Figure]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coterie-bench-")))
        versions, tree = install_versions(folder), folder / "tree"
        subprocess.run(["git", "init", "-q", tree], check=True)
        (tree / "ci.yml").write_text(make_workflow(SCRIPT))
        timers = [partial(time_local_job, version, tree) for version in versions]
        yield from compare("coterie run", timers, ROUNDS[effort])
        (folder / "source" / CODE_CACHE_MODULE).write_text("from contextlib import nullcontext as cache_generated_code")
        yield from compare("coterie run", timers, ROUNDS[effort], f"{RELEASE} without its code cache")
        daemons = [stack.enter_context(version.run_daemon({"isolation": "auto"})) for version in versions]
        yield from compare("a daemon", [partial(time_submitted_job, *daemon) for daemon in daemons], ROUNDS[effort])


if __name__ == "__main__":
    main(measure)
