"""Runs the parts of `make nightly` within a time budget, and reports how far each of them got.

Each part gets its share of the time that is left, so time that one part does not use goes to the later ones. A part
that reaches its deadline is interrupted as by Ctrl-C, which lets it stop its daemons. That is not a failure.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import SystemRandom
from tempfile import TemporaryDirectory
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
if __name__ == "__main__":
    sys.path.insert(0, str(ROOT / "tests"))

from nightly.progress import PROGRESS_VARIABLE, Progress  # noqa: E402

STOP_S_MAX: Final = 20.0
"""The time that an interrupted part has for cleaning up. It counts toward the part's share."""
WORK_S_MIN: Final = 10.0
CHAOS_OVERHEAD_S: Final = 120.0
"""The time that the chaos test needs to start its daemons, and to let them recover after the last fault."""
REPOSITORY_CHAOS_OVERHEAD_S: Final = CHAOS_OVERHEAD_S + 90.0
"""The repository scenario also starts Gitea, and waits up to a minute for its statuses."""
CHAOS_TEST: Final = "tests/namespaces/test_chaos.py"
INSTALLATION_TEST: Final = "tests/packaging/test_installations.py"
_MARKER: Final = re.compile(rb"mark[._]nightly")
PYTEST: Final = (sys.executable, "-m", "pytest", "-q")


@dataclass(frozen=True, slots=True)
class Command:
    arguments: Sequence[str]
    env: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True, slots=True)
class Part:
    """`build` returns the command for a number of seconds. `obstacle` says why the part cannot run on this machine."""

    name: str
    share: int
    build: Callable[[float], Command]
    work_s_min: float = WORK_S_MIN
    obstacle: str = ""


@dataclass(frozen=True, slots=True)
class Result:
    name: str
    status: str
    detail: str

    def __str__(self) -> str:
        return f"{self.name}: {self.status}. {self.detail}".rstrip()


def find_long_test_files() -> list[str]:
    """Return the files that use the `nightly` marker. Collecting all tests would take much of a small budget."""
    files = (path for path in sorted((ROOT / "tests").rglob("test_*.py")) if _MARKER.search(path.read_bytes()))
    names = (str(path.relative_to(ROOT)) for path in files)
    return [name for name in names if name not in (CHAOS_TEST, INSTALLATION_TEST)]  # these are parts of their own


def list_parts(seed: int, pythons: Sequence[str]) -> list[Part]:
    """Return the parts in order. The simulation is last, because it can use any amount of time that is left."""
    # A different order and different examples on every night eventually cover what does not fit into one budget.
    fresh = {"HYPOTHESIS_PROFILE": "explore", "PYTEST_ADDOPTS": f"--hypothesis-seed={seed} --shuffle={seed}"}
    long_tests = (*PYTEST, "-m", "nightly", "-n", "auto", "--dist", "worksteal", *find_long_test_files())

    def make_chaos_part(name: str, share: int, test: str, overhead_s: float) -> Part:
        def build(seconds: float) -> Command:
            env = {"CHAOS_SEED": str(seed), "CHAOS_MINUTES": f"{(seconds - overhead_s) / 60:.2f}"}
            return Command((*PYTEST, "-m", "nightly", f"{CHAOS_TEST}::{test}"), env)

        return Part(name, share, build, work_s_min=overhead_s + WORK_S_MIN)

    def make_installation_part(name: str, test: str) -> Part:
        return Part(name, 8, lambda _: Command((*PYTEST, "-m", "nightly", f"{INSTALLATION_TEST}::{test}")))

    def make_fuzz_part(name: str, *options: str) -> Part:
        command = (sys.executable, "tests/fuzz/run.py", *options, f"--seed={seed}")
        return Part(f"fuzzing {name}", 3, lambda seconds: Command((*command, f"--seconds={int(seconds * 0.8)}")))

    def make_python_part(python: str) -> Part:
        command = Command(("make", "check", f"VENV=.venv-{Path(python).name}"), {"PYTHON": python, **fresh})
        obstacle = "" if shutil.which(python) else f"{python} is not installed."
        return Part(f"tests on {python}", 12, lambda _: command, obstacle=obstacle)

    simulation = Command((sys.executable, "tests/simulation/night.py", f"--first={seed}"))
    debian = Command((sys.executable, "tests/hosts/run.py"))
    debian_obstacle = "" if os.geteuid() == 0 and shutil.which("apt-get") else "It needs root on Debian or Ubuntu."
    as_user = Command(("make", "test-slow"), fresh)
    if os.geteuid() == 0:
        as_user = Command((".ci/as-user", "test-slow"), fresh)
    return [
        make_installation_part("Python from conda-forge", "test_quick_start_with_python_from_conda_forge"),
        make_installation_part("installation over SSH", "test_quick_start_over_ssh"),
        Part("slow tier as an ordinary user", 45, lambda _: as_user),
        Part("long tests", 30, lambda _: Command(long_tests, fresh)),
        Part("Debian 13", 60, lambda _: debian, obstacle=debian_obstacle),
        make_chaos_part("chaos", 12, "test_guarantees_hold_under_random_faults", CHAOS_OVERHEAD_S),
        make_chaos_part("repository chaos", 12, "test_pushes_survive_random_faults", REPOSITORY_CHAOS_OVERHEAD_S),
        make_fuzz_part("messages"),
        make_fuzz_part("engine files", "--engine"),
        make_fuzz_part("workflows", "--workflow"),
        make_fuzz_part("lists", "--items"),
        *map(make_python_part, pythons),
        Part("simulation", 30, lambda _: simulation),
    ]


def run_parts(parts: Sequence[Part], budget_s: float) -> list[Result]:
    """Run the parts one after another, and return within `budget_s`."""
    deadline = time.monotonic() + budget_s
    results = []
    for index, part in enumerate(parts):
        if part.obstacle:
            results.append(Result(part.name, "not run", part.obstacle))
            continue
        shares = sum(later.share for later in parts[index:] if not later.obstacle)
        work_s = (deadline - time.monotonic()) * part.share / shares - STOP_S_MAX
        if work_s < part.work_s_min:
            results.append(Result(part.name, "not run", "Its share of the budget is too short."))
        else:
            results.append(run_part(part, work_s))
    return results


def run_part(part: Part, work_s: float) -> Result:
    command = part.build(work_s)
    words = (*(f"{name}={value!r}" for name, value in command.env.items()), *command.arguments)
    print(f"\n== {part.name}, for up to {work_s:.0f} s: {' '.join(words)}", flush=True)
    with TemporaryDirectory() as directory, start(command, file := Path(directory, "progress")) as process:
        code = _wait(process, work_s)
        # Read it before the interruption, which makes the current tests and the program itself fail.
        progress = Progress.load(file)
        if code is None and _interrupt(process) is None:
            print(f"{part.name} did not stop within {STOP_S_MAX:.0f} s and is killed", flush=True)
    if progress.failed or code:
        return Result(part.name, "FAILED", str(progress) or f"The exit code was {code}.")
    if code is None:
        return Result(part.name, "out of time", str(progress) or "It reported no result.")
    return Result(part.name, "finished", str(progress))


@contextmanager
def start(command: Command, progress_file: Path) -> Generator["subprocess.Popen[bytes]"]:
    """Run the command in a process group that does not outlive the context."""
    env = {**os.environ, **command.env, PROGRESS_VARIABLE: str(progress_file)}
    process = subprocess.Popen(command.arguments, cwd=ROOT, env=env, process_group=0)
    try:
        yield process
    except KeyboardInterrupt:
        _interrupt(process)
        raise
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def _interrupt(process: "subprocess.Popen[bytes]") -> int | None:
    os.killpg(process.pid, signal.SIGINT)
    return _wait(process, STOP_S_MAX)


def _wait(process: "subprocess.Popen[bytes]", timeout_s: float) -> int | None:
    try:
        return process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        return None


def main() -> int:
    """Return the exit code: 1 if anything failed, or if the budget was too short to run anything."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, required=True, help="the time budget")
    parser.add_argument("--seed", type=int, default=SystemRandom().randrange(10**9), help="(default: random)")
    parser.add_argument("--pythons", nargs="*", default=[], help="other interpreters to run the required tests on")
    arguments = parser.parse_args()
    # The parts inherit this even if the caller ignores SIGINT, and SIGTERM stops them too.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    repeat = f"Seed {arguments.seed}. To repeat: make nightly MINUTES={arguments.minutes:g} SEED={arguments.seed}"
    print(repeat, flush=True)
    started_at = time.monotonic()
    results = run_parts(list_parts(arguments.seed, arguments.pythons), arguments.minutes * 60)
    print(f"\n== Summary after {(time.monotonic() - started_at) / 60:.1f} minutes", *results, repeat, sep="\n")
    statuses = {result.status for result in results}
    return "FAILED" in statuses or statuses == {"not run"}


if __name__ == "__main__":
    sys.exit(main())
