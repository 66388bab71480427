"""Kill an engine at random times until its run completes: `python tests/kills/loop.py --kills 200 [--seed N]`.

After each kill the store is checked: completed steps must persist and never restart, and only steps that were running
may repeat. Runs continue until the requested number of kills is reached.
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from coterie.engine.journal.sqlite_journal import SqliteJournal
from kills.child import CONCURRENT, KEY, STEPS, compute_expected_results

CHILD: Final = Path(__file__).with_name("child.py")
CHILD_S_MAX: Final = 60.0
KILL_S_MAX: Final = 0.25
"""The maximum delay from the first step to the kill. Process startup is excluded."""


@dataclass(slots=True)
class Counters:
    """Counters for kills, runs, repeated steps and restart times."""

    kills: int = 0
    runs: int = 0
    repeated: list[int] = field(default_factory=list[int])
    restart_s: list[float] = field(default_factory=list[float])

    def __str__(self) -> str:
        restarts = sorted(self.restart_s)
        return (
            f"{self.kills} kills, {self.runs} correct runs; steps started again after a kill: at most "
            f"{max(self.repeated, default=0)} (limit {CONCURRENT}), {sum(self.repeated)} in total; "
            f"process start to next step: median {restarts[len(restarts) // 2]:.3f} s, max {restarts[-1]:.3f} s"
        )


class InvariantViolation(AssertionError):
    """The engine lost or repeated something."""


def kill_until(kills: int, seed: int) -> Counters:
    """Run and kill the program until `kills` is reached. Raise Broken on a violation."""
    rng, counters = random.Random(seed), Counters()
    while counters.kills < kills:
        with tempfile.TemporaryDirectory(prefix="coterie-kills-") as folder:
            _run_once(Path(folder), rng, counters, kills)
        counters.runs += 1
    return counters


def _run_once(folder: Path, chance: random.Random, tally: Counters, kills: int) -> None:
    store, ledger = folder / "engine.db", folder / "ledger"
    completed: dict[int, bytes | None] = {}
    running: set[str] = set()
    while True:
        start_count = len(_read_starts(ledger))
        last = tally.kills >= kills
        output = _run_child(store, ledger, start_count, None if last else chance.uniform(0, KILL_S_MAX), tally)
        _check_starts(ledger, start_count, completed, running, tally)
        if output is not None:
            break
        tally.kills += 1
        completed, running = _check_store(folder, completed)
    words = output.split()
    if words[0] != "completed" or [int(word) for word in words[1:]] != compute_expected_results():
        raise InvariantViolation(f"unexpected result: {output[:200]}")


def _run_child(store: Path, ledger: Path, told: int, kill_s: float | None, tally: Counters) -> str | None:
    """Start the program and kill it `kill_s` after its next step starts. Return its output if it exits first."""
    started = time.monotonic()
    child = subprocess.Popen([sys.executable, str(CHILD), str(store), str(ledger)], stdout=subprocess.PIPE, text=True)
    try:
        while len(_read_starts(ledger)) == told and child.poll() is None:
            if time.monotonic() - started > CHILD_S_MAX:
                raise InvariantViolation(f"no step started within {CHILD_S_MAX:g} s")
            time.sleep(0.002)
        tally.restart_s.append(time.monotonic() - started)
        try:
            output, _ = child.communicate(timeout=CHILD_S_MAX if kill_s is None else kill_s)
        except subprocess.TimeoutExpired:
            child.send_signal(signal.SIGKILL)
            child.communicate()
            return None
        if child.returncode != 0:
            raise InvariantViolation(f"the program failed with exit code {child.returncode}")
        return output
    finally:
        if child.poll() is None:
            child.kill()
            child.communicate()


def _read_starts(ledger: Path) -> list[list[str]]:
    if not ledger.exists():
        return []
    return [line.split(" ", 2) for line in ledger.read_text().splitlines()]


def _check_starts(
    ledger: Path, told: int, completed: dict[int, bytes | None], running: set[str], tally: Counters
) -> None:
    """Check that no completed step restarted since the last kill, and that repeated steps had been running."""
    starts = _read_starts(ledger)
    before = {step: attempt for step, attempt, _ in starts[:told]}
    keys = {step: key for step, _, key in starts[:told]}
    repeated = 0
    for step, attempt, key in starts[told:]:
        if int(step[1:]) in completed:
            raise InvariantViolation(f"{step} had completed and started again")
        if step in before:
            repeated += 1
            if step not in running:
                raise InvariantViolation(f"{step} was started again, but was not running when the program was killed")
            if int(attempt) <= int(before[step]) or key != keys[step]:
                raise InvariantViolation(f"{step} was started again as attempt {attempt} with the key {key}")
    tally.repeated.append(repeated)
    if repeated > CONCURRENT:
        raise InvariantViolation(f"{repeated} steps were started again; the limit is {CONCURRENT}")


def _check_store(folder: Path, completed: dict[int, bytes | None]) -> tuple[dict[int, bytes | None], set[str]]:
    """Check on a copy of the store that no completed result was lost or changed."""
    with tempfile.TemporaryDirectory(prefix="coterie-copy-") as copy:
        for file in folder.glob("engine.db*"):
            shutil.copy(file, copy)
        journal = SqliteJournal(Path(copy) / "engine.db")
        try:
            record = journal.by_key(KEY)
            if record is None:
                raise InvariantViolation("the execution is missing from the store")
            rows = list(journal.rows(record.id))
            now = {row.position: journal.result(record.id, row.position) for row in rows if row.state == "completed"}
            running = {f"s{row.position}" for row in rows if row.state == "running"}
        finally:
            journal.close()
    for position, result in completed.items():
        if now.get(position, b"gone") != result:
            raise InvariantViolation(f"s{position} had returned {result!r}, and now {now.get(position)!r}")
    return now, running


def main() -> None:
    """Run the kill loop and print its statistics."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=200)
    parser.add_argument("--seed", type=int, default=int.from_bytes(os.urandom(4)))
    options = parser.parse_args()
    print(f"seed {options.seed}, {STEPS} steps, {CONCURRENT} at a time", flush=True)
    print(kill_until(options.kills, options.seed))


if __name__ == "__main__":
    main()
