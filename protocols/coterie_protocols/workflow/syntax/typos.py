"""Distinguish a mistyped key from a key that GitHub may have added after this release."""

import re
from collections.abc import Iterable
from typing import Final

_KEY: Final = re.compile(r"[a-z][a-z0-9-]{0,63}")
_SHORT_KEY_CHARS: Final = 4
_SYNONYMS: Final = {
    **dict.fromkeys(("depends", "depends-on", "dependencies", "requires", "after"), "needs"),
    **dict.fromkeys(("when", "condition", "only", "unless"), "if"),
    **dict.fromkeys(("script", "command"), "run"),
    **dict.fromkeys(("cwd", "workdir", "working-dir"), "working-directory"),
    "variables": "env",
}
"""The keys that other CI systems use. Ignoring one of them could run a job that its author meant to prevent."""


def is_plausible_key(name: str) -> bool:
    """Return whether a name is written like GitHub's keys."""
    return _KEY.fullmatch(_normalize(name)) is not None


def find_intended_key(name: str, keys: Iterable[str]) -> str | None:
    """Return the key that `name` probably stands for: a misspelling, an abbreviation or a synonym."""
    name = _normalize(name)
    distances = {key: _count_edits(name, _normalize(key)) for key in keys}
    matches = [
        key
        for key, distance in distances.items()
        if distance <= (1 if len(key) <= _SHORT_KEY_CHARS else 2)
        or key.startswith(f"{name}-")
        or key == _SYNONYMS.get(name)
    ]
    return min(matches, key=distances.__getitem__, default=None)


def _normalize(name: str) -> str:
    return name.lower().replace("_", "-").replace(" ", "-")


def _count_edits(first: str, second: str) -> int:
    """Return the number of insertions, deletions, substitutions and adjacent swaps that turn one text into another."""
    rows = [list(range(len(second) + 1))]
    for i, character in enumerate(first, 1):
        row = [i]
        for j, other in enumerate(second, 1):
            edits = min(rows[-1][j] + 1, row[-1] + 1, rows[-1][j - 1] + (character != other))
            is_swap = i > 1 and j > 1 and (character, first[i - 2]) == (second[j - 2], other)
            row.append(min(edits, rows[-2][j - 2] + 1) if is_swap else edits)
        rows.append(row)
    return rows[-1][-1]
