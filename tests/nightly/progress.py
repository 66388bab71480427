"""Records how far a part of `make nightly` got. The record is written as it goes, so it survives an interruption."""

import json
import os
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

PROGRESS_VARIABLE: Final = "NIGHTLY_PROGRESS"
NAMES_MAX: Final = 10
_FINAL_STATES: Final = ("passed", "failed", "skipped")


class Recorder:
    """Appends to the file that PROGRESS_VARIABLE names, if any. Child processes do not inherit the variable."""

    def __init__(self) -> None:
        self._path = os.environ.pop(PROGRESS_VARIABLE, "")

    def record(self, state: str, names: Iterable[str]) -> None:
        """Record that tests or seeds are `planned`, `started`, `passed`, `failed` or `skipped`."""
        if self._path:
            with open(self._path, "a") as file:
                file.writelines(json.dumps([name, state]) + "\n" for name in names)


@dataclass(frozen=True, slots=True)
class Progress:
    """The last state of each test or seed. A failure is never overwritten."""

    states: dict[str, str]

    @classmethod
    def load(cls, path: Path) -> "Progress":
        lines = path.read_text().split("\n")[:-1] if path.exists() else []  # the last line may be incomplete
        states: dict[str, str] = {}
        for name, state in map(json.loads, lines):
            if states.get(name) != "failed" and (state != "planned" or name not in states):
                states[name] = state
        return cls(states)

    @property
    def failed(self) -> list[str]:
        return self._select("failed")

    def _select(self, wanted: str) -> list[str]:
        return [name for name, state in self.states.items() if state == wanted]

    def __str__(self) -> str:
        if not self.states:
            return ""
        counts = Counter(self.states.values())
        unreached = Counter(name.partition("::")[0] for name in self._select("planned"))
        lines = [
            ", ".join(f"{counts[state]:,} {state}" for state in _FINAL_STATES)
            + f", {counts['started']:,} interrupted, {counts['planned']:,} not reached.",
            *(f"failed: {name}" for name in self.failed[:NAMES_MAX]),
            *(f"interrupted: {name}" for name in self._select("started")),
            *(f"not reached: {count:,} in {group}" for group, count in unreached.most_common(NAMES_MAX)),
        ]
        if len(unreached) > NAMES_MAX:
            lines.append(f"not reached: tests in {len(unreached) - NAMES_MAX} more files")
        return "\n    ".join(lines)
