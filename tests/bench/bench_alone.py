"""Benchmark of `coterie workflow run`, including startup, compared with act on the host (conda-forge: act).

Each ratio is reported for elapsed time and for CPU time. On a busy machine, only CPU time is comparable.
"""

import os
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main

JOBS: Final = 20
STEPS: Final = 5
SETTINGS: Final = "name: bench\nlabels: [gpu]\njob_env: [CCACHE_*]\n"
ACT: Final = os.environ.get("ACT", "act")
"""The program to compare with."""
ACT_ON_HOST: Final = ("-P", "ubuntu-latest=-self-hosted", "--container-daemon-socket", "-")
COMPARISONS: Final = (
    ("one `echo` with settings", "settings", "echo", 1.3, "without settings"),
    ("one `echo`", "echo", "act echo", 10.0, "act on the host"),
    ("Python with trio, click and PyYAML, and no Coterie", "libraries", "act echo", None, "one `echo` in act"),
    (f"{JOBS} jobs of {STEPS} steps", "many", "act many", 1.7, "act on the host"),
)
"""The title, the measured command, the baseline command, any limit on their ratio, and the baseline's description."""


class Duration(NamedTuple):
    """The seconds that a command took, including the child processes that it waited for."""

    elapsed: float
    cpu: float


def make_workflow(jobs: int, steps: int, script: str) -> str:
    """Return a workflow of independent, identical jobs."""
    job = "    runs-on: ubuntu-latest\n    steps:\n" + f"      - run: '{script}'\n" * steps
    return "on: push\njobs:\n" + "".join(f"  j{number}:\n{job}" for number in range(jobs))


def time_command(command: Sequence[str], directory: Path, env: Mapping[str, str]) -> Duration:
    """Time a command, which must succeed."""
    before, start_time = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    result = subprocess.run(command, cwd=directory, env=env, capture_output=True, stdin=subprocess.DEVNULL)
    assert result.returncode == 0, (result.stdout + result.stderr).decode(errors="replace")
    after, elapsed_s = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter() - start_time
    return Duration(elapsed_s, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def time_commands(home: Path, rounds: int) -> dict[str, list[Duration]]:
    """Alternate between the commands, so that system load affects all of them equally."""
    tree = home / "tree"
    subprocess.run(["git", "init", "-q", tree], check=True)
    (tree / "echo.yml").write_text(make_workflow(1, 1, "echo hello"))
    (tree / "many.yml").write_text(make_workflow(JOBS, STEPS, "true"))
    (home / "settings.yaml").write_text(SETTINGS)
    (home / ".config/act").mkdir(parents=True)
    (home / ".config/act/actrc").touch()  # otherwise act prompts for an image
    # An installed package has bytecode, whereas that of a working copy may be missing or outdated.
    env = {"PATH": os.environ["PATH"], "HOME": str(home), "PYTHONPYCACHEPREFIX": str(home / "bytecode")}
    run = [sys.executable, "-m", "coterie.cli", "workflow", "run", "--isolation", "host"]
    commands = {name: ([*run, f"{name}.yml"], env) for name in ("echo", "many")}
    commands["settings"] = ([*run, "echo.yml"], {**env, "COTERIE_CONFIG": str(home / "settings.yaml")})
    commands["libraries"] = ([sys.executable, "-c", "import click, trio, yaml"], env)
    if act := shutil.which(ACT):
        for name in ("echo", "many"):
            commands[f"act {name}"] = ([act, "push", "-W", f"{name}.yml", *ACT_ON_HOST, "--no-cache-server"], env)
    durations: dict[str, list[Duration]] = {name: [] for name in commands}
    for _ in range(rounds + 1):
        for name, (command, variables) in commands.items():
            durations[name].append(time_command(command, tree, variables))
    return {name: samples[1:] for name, samples in durations.items()}  # the first round fills caches


def measure(effort: Effort) -> Iterator[Figure]:
    """Report the median of each command beside that of its baseline."""
    rounds = {Effort.QUICK: 3, Effort.NORMAL: 9, Effort.LONG: 30}[effort]
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as home:
        durations = time_commands(Path(home), rounds)
    for index, clock in enumerate(("elapsed", "CPU time")):
        medians = {name: statistics.median(sample[index] for sample in samples) for name, samples in durations.items()}
        for title, measured, baseline, ratio_max, description in COMPARISONS:
            floor = medians.get(baseline)
            yield Figure(
                what=f"{title}, {clock}",
                value=medians[measured],
                unit="s",
                goal=floor and ratio_max and ratio_max * floor,
                floor=floor,
                floor_is=description if floor else "",
                note="" if floor else "act is not on PATH (install it from conda-forge, or set ACT)",
            )


if __name__ == "__main__":
    main(measure)
