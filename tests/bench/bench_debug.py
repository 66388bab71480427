"""Benchmark of `coterie run --shell-on-failure`: the first prompt, the echo of a key, and a retry in a large tree."""

import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from coterie.system.wall_clock import unix_ms
from support.git_repository import WorkTree
from support.pseudo_terminal import PseudoTerminal, start_in_terminal

FILES: Final = 30_000
KEYS: Final = 100
PROMPT: Final = "tree$ "
WORKFLOW: Final = """
on: push
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: echo "started $(cat 0/0) at $(date +%s.%N)"; exit 1
"""


def time_call(call: Callable[[], object]) -> float:
    start = time.perf_counter()
    call()
    return time.perf_counter() - start


def time_keys(terminal: PseudoTerminal) -> float:
    """Return the 95th percentile of the time until a key is echoed at a shell's prompt, in milliseconds."""

    def press_key() -> None:
        terminal.type("x")
        terminal.expect("x")

    durations = [time_call(press_key) for _ in range(KEYS)]
    terminal.type("\x15")  # erases the line
    return 1000 * percentile(durations, 95)


def read_step_time(terminal: PseudoTerminal, version: int) -> float:
    """Return the time at which the step started, and therefore failed, with this version of the edited file."""
    terminal.expect(f"started {version} at ")
    return float(terminal.expect("\r"))


def time_bare_shell(directory: Path, env: dict[str, str]) -> tuple[float, float]:
    """Return the seconds until a plain shell shows its prompt, and its echo time."""
    with start_in_terminal(("bash", "--norc"), directory, {**env, "PS1": PROMPT}) as terminal:
        return time_call(lambda: terminal.expect(PROMPT)), time_keys(terminal)


def measure(effort: Effort) -> Iterator[Figure]:
    """Fail and retry one step several times, with an edit before each retry."""
    rounds = {Effort.QUICK: 3, Effort.NORMAL: 7, Effort.LONG: 20}[effort]
    prompts: list[float] = []
    retries: list[float] = []
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as home:
        tree, env = WorkTree.create(Path(home, "tree")), {"PATH": os.environ["PATH"], "HOME": home}
        tree.git("config", "gc.auto", "0")
        tree.write({f"{number // 100}/{number}": str(number) for number in range(FILES)})
        tree.git("add", ".")
        tree.commit({"ci.yml": WORKFLOW})
        command = (sys.executable, "-m", "coterie.cli", "run", "ci.yml", "--shell-on-failure")
        with start_in_terminal(command, tree.directory, env) as terminal:
            failed_at = read_step_time(terminal, 0)
            for version in range(1, rounds + 1):
                terminal.expect(PROMPT)
                prompts.append(unix_ms() / 1000 - failed_at)
                tree.write({"0/0": str(version)})
                typed_at = unix_ms() / 1000
                terminal.type("retry\r")
                failed_at = read_step_time(terminal, version)
                retries.append(failed_at - typed_at)
            terminal.expect(PROMPT)
            echo_ms = time_keys(terminal)
            terminal.type("fail\r")
            terminal.wait()
        status_s = statistics.median(time_call(lambda: tree.git("status", "--short")) for _ in range(rounds))
        bare_prompt_s, bare_echo_ms = time_bare_shell(tree.directory, env)
        # Report before the cleanup, which can take longer than the measurements.
        yield Figure(
            what="failure to prompt, slowest",
            value=max(prompts),
            unit="s",
            goal=1.0,
            floor=bare_prompt_s,
            floor_is="starting bash",
        )
        yield Figure(
            what="echo of a key, p95", value=echo_ms, unit="ms", goal=20.0, floor=bare_echo_ms, floor_is="bash"
        )
        yield Figure(
            what=f"retry to step start, {FILES:,} files",
            value=statistics.median(retries),
            unit="s",
            goal=1.0,
            floor=status_s,
            floor_is="git status",
        )


if __name__ == "__main__":
    main(measure)
