"""Decides in which order test files start. New tests need no entry here."""

from pathlib import Path
from random import Random
from typing import Final

import pytest

TESTS: Final = Path(__file__).parents[1]
SYSTEM_DIRS: Final = ("compat", "interop", "namespaces", "testnet")
"""The directories whose tests start real daemons and servers, and spend much of their time waiting for them."""
SLOW_DIRS: Final = (*SYSTEM_DIRS, "fuzz", "packaging", "simulation", "soak")
_SLOW_FILES_END: Final = 0.7
"""The fraction of the other files that start before the last slow file does."""


def is_in(path: Path, directories: tuple[str, ...]) -> bool:
    return any(path.is_relative_to(TESTS / directory) for directory in directories)


def order_tests(items: list[pytest.Item], seed: int | None) -> None:
    """Sort the files. With a seed, shuffle them and their tests, to find tests that depend on another.

    Files that wait for daemons are spread among those that compute, so that the CPUs stay busy. No slow file starts
    near the end, where it would keep one worker busy while the others are idle.
    """
    paths = list(dict.fromkeys(item.path for item in items))
    if seed is not None:
        random = Random(seed)
        random.shuffle(items)
        positions = {path: random.random() for path in paths}
    else:
        slow = [path for path in paths if is_in(path, SLOW_DIRS)]
        positions = {
            **_spread([path for path in paths if path not in slow], 1.0),
            **_spread([path for path in slow if is_in(path, SYSTEM_DIRS)], _SLOW_FILES_END),
            **_spread([path for path in slow if not is_in(path, SYSTEM_DIRS)], _SLOW_FILES_END),
        }
    items.sort(key=lambda item: (positions[item.path], item.path))


def _spread(paths: list[Path], end: float) -> dict[Path, float]:
    return {path: end * index / len(paths) for index, path in enumerate(paths)}
