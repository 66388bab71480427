"""Decides which tests `make quick` runs, and in which order test files start. New tests need no entry here."""

import re
from functools import cache
from pathlib import Path
from random import Random
from typing import Final

import pytest

TESTS: Final = Path(__file__).parents[1]
SYSTEM_DIRS: Final = ("compat", "interop", "namespaces", "testnet")
"""The directories whose tests start real daemons and servers, and spend much of their time waiting for them."""
SLOW_DIRS: Final = (*SYSTEM_DIRS, "fuzz", "packaging", "simulation", "soak")
SLOW_MARKERS: Final = frozenset(("daemons", "libp2p", "needs_tool"))
PROCESS_MODULES: Final = ("subprocess", "support.runner_harness", "support.differential_run")
"""Tests that start processes or run jobs take several times as long as the others."""
_IMPORT: Final = re.compile(r"^(?:from|import) ([\w.]+)", re.MULTILINE)
_SLOW_FILES_END: Final = 0.7
"""The fraction of the other files that start before the last slow file does."""


def _is_in(path: Path, directories: tuple[str, ...]) -> bool:
    return any(path.is_relative_to(TESTS / directory) for directory in directories)


def is_quick_path(path: Path) -> bool:
    """Return whether `make quick` collects this file or directory."""
    return not _is_in(path, SLOW_DIRS) and not (path.match("test_*.py") and _starts_processes(path))


def _starts_processes(file: Path) -> bool:
    """Return whether the file imports one of PROCESS_MODULES, directly or through other modules of the tests."""
    seen: set[str] = set()
    pending = set(_read_imports(file))
    while pending:
        seen.add(name := pending.pop())
        pending |= _read_imports(TESTS / f"{name.replace('.', '/')}.py") - seen
    return not seen.isdisjoint(PROCESS_MODULES)


@cache
def _read_imports(file: Path) -> frozenset[str]:
    return frozenset(_IMPORT.findall(file.read_text(encoding="utf-8")) if file.is_file() else ())


def is_quick_test(item: pytest.Item) -> bool:
    return not any(marker.name in SLOW_MARKERS for marker in item.iter_markers())


def order_tests(items: list[pytest.Item], seed: int | None) -> None:
    """Sort the files, at random if there is a seed. The tests of a file keep their order.

    Files that wait for daemons are spread among those that compute, so that the CPUs stay busy. No slow file starts
    near the end, where it would keep one worker busy while the others are idle.
    """
    paths = list(dict.fromkeys(item.path for item in items))
    if seed is not None:
        random = Random(seed)
        positions = {path: random.random() for path in paths}
    else:
        slow = [path for path in paths if _is_in(path, SLOW_DIRS)]
        positions = {
            **_spread([path for path in paths if path not in slow], 1.0),
            **_spread([path for path in slow if _is_in(path, SYSTEM_DIRS)], _SLOW_FILES_END),
            **_spread([path for path in slow if not _is_in(path, SYSTEM_DIRS)], _SLOW_FILES_END),
        }
    items.sort(key=lambda item: (positions[item.path], item.path))


def _spread(paths: list[Path], end: float) -> dict[Path, float]:
    return {path: end * index / len(paths) for index, path in enumerate(paths)}
