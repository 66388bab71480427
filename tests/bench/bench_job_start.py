"""Benchmark of the start of a job that never calls Docker, beside release 0.3.0, in the default sandbox.

The release comes from the Git history of this clone, and uses the installed dependencies. Jobs alternate between the
two versions, so that system load affects both equally. On a busy machine, only CPU time is comparable.
"""

import json
import os
import re
import resource
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
import venv
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import psutil

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from bench.testnets import SETTINGS, make_workflow, submit, wait_until, wait_until_finished
from coterie.client.calls.client import Client
from coterie_protocols.errors import UserError

ROOT: Final = Path(__file__).resolve().parents[2]
RELEASE: Final = "0.3.0"
RELEASE_COMMIT: Final = "c6ffc08"
SOURCE_DIRS: Final = ("daemon", "protocols")
ROUNDS: Final = {Effort.QUICK: 7, Effort.NORMAL: 25, Effort.LONG: 200}
TIMES_FLOOR_MAX: Final = 1.2
PAUSE_S: Final = 0.3
"""The time after a job in which a daemon cleans up and prepares for the next one."""
SCRIPT: Final = 'echo "started at ${EPOCHREALTIME/,/.}"'
STAMP: Final = re.compile(rb"started at (\d+\.\d+)")
DAEMON_SETTINGS: Final = {
    **SETTINGS,
    "isolation": "auto",
    "container_engine": "none",
    "listen": ["/ip4/127.0.0.1/tcp/0"],
}


class Sample(NamedTuple):
    """The seconds until the first line of the step, and the CPU seconds that all processes spent on the job."""

    first_step: float
    cpu: float


class Installation:
    """A virtual environment with the given source tree, and the home directory of its user."""

    def __init__(self, home: Path, source: Path) -> None:
        venv.create(home / "venv", symlinks=True)
        [packages] = home.glob("venv/lib/python*/site-packages")
        paths = [*(str(source / name) for name in SOURCE_DIRS), sysconfig.get_path("purelib")]
        (packages / "coterie.pth").write_text("\n".join(paths))
        (home / "tree").mkdir()
        (home / "tree/ci.yml").write_text(make_workflow(SCRIPT))
        subprocess.run(["git", "init", "-q", home / "tree"], check=True)
        self._home = home
        self._command = (home / "venv/bin/python", "-m", "coterie.cli")
        self._options = {"cwd": home / "tree", "env": {"PATH": os.environ["PATH"], "HOME": str(home)}}

    def _run(self, *arguments: str | Path) -> bytes:
        return subprocess.check_output([*self._command, *arguments], stderr=subprocess.STDOUT, **self._options)

    def time_local_job(self) -> Sample:
        before, start_s = resource.getrusage(resource.RUSAGE_CHILDREN), time.time_ns() / 1e9
        output = self._run("workflow", "run", "ci.yml")
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        return Sample(float(STAMP.findall(output)[0]) - start_s, cpu_s)

    @contextmanager
    def run_daemon(self) -> Generator[Callable[[], Sample]]:
        """Run a daemon, and yield a function that times one job on it."""
        data_dir, socket, config = (self._home / name for name in ("data", "socket", "settings.yaml"))
        config.write_text(json.dumps(DAEMON_SETTINGS))
        self._run("init", "--data-dir", data_dir)
        up = [*self._command, "up", "--data-dir", data_dir, "--socket", socket, "--config", config]
        with subprocess.Popen(up, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **self._options) as daemon:
            try:
                client = Client(socket)
                wait_until(partial(is_ready, client), "the daemon", 90.0, 0.1)
                yield partial(time_submitted_job, client, psutil.Process(daemon.pid))
            finally:
                daemon.terminate()


def is_ready(client: Client) -> bool:
    try:
        return bool(client.status())
    except UserError:
        return False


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


def compare(title: str, timers: Sequence[Callable[[], Sample]], rounds: int) -> Iterator[Figure]:
    """Report the medians of this version beside those of the release. The goal applies to the start of the step."""
    _, *samples = ([timer() for timer in timers] for _ in range(rounds + 1))  # the first round fills caches
    for index, clock in enumerate(("until the first step", "CPU time of the whole job")):
        value, floor = (1e3 * statistics.median(pair[side][index] for pair in samples) for side in (0, 1))
        goal = None if index else TIMES_FLOOR_MAX * floor
        yield Figure(what=f"{title}, {clock}", value=value, unit="ms", goal=goal, floor=floor, floor_is=RELEASE)


def measure(effort: Effort) -> Iterator[Figure]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coterie-bench-")))
        archive = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASE_COMMIT, *SOURCE_DIRS])
        (folder / "source").mkdir()
        subprocess.run(["tar", "-xC", folder / "source"], input=archive, check=True)
        versions = Installation(folder / "new", ROOT), Installation(folder / "old", folder / "source")
        yield from compare("coterie run", [version.time_local_job for version in versions], ROUNDS[effort])
        timers = [stack.enter_context(version.run_daemon()) for version in versions]
        yield from compare("a daemon", timers, ROUNDS[effort])


if __name__ == "__main__":
    main(measure)
