"""Adds up the times in JUnit reports for each test file.

A report names a file relative to its test runner's root, which is unknown, so names are matched to the ends of paths.
A wrong match costs only time: the real file stays unknown, and runs in every shard.
"""

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from coterie_protocols.scheduling.tasks.step_records import TEST_FILES_MAX, TEST_MS_MAX, TEST_TEXT_CHARS_MAX

SOURCE_SUFFIXES: Final = (".py", ".js", ".jsx", ".mjs", ".cjs", ".ts", ".tsx", ".mts", ".cts")
NAMESAKES_MAX: Final = 100
"""Files with the same directory name and file name that a report's name is compared with."""
_NOT_TESTS: Final = ("/__init__.py", "/conftest.py")
"""These can have doctests, but skipping them can affect their whole directory."""


class FileDurations:
    """The durations of the files in `workspace`. `paths` has the absolute paths of the files that may have tests."""

    def __init__(self, workspace: str, paths: Iterable[str]) -> None:
        self._prefix = f"{workspace}/"
        self._by_ending: dict[tuple[str, ...], list[str]] = {}
        for path in paths:
            if path.startswith(self._prefix) and not path.endswith(_NOT_TESTS):
                for ending in (parts := tuple(path.split("/")[-2:]), parts[1:]):
                    self._by_ending.setdefault(ending, []).append(path)
        self._totals, self._suite = Counter[str](), Counter[str]()
        self._report, self._suite_ms = "", 0
        self._found: dict[str, str] = {}

    def start_report(self, path: str) -> None:
        self._report, self._found, self._suite = path, {}, Counter()

    def start_element(self, tag: str, attributes: Mapping[str, str]) -> None:
        if tag == "testsuite":
            self.end_suite()
            self._suite_ms = _parse_ms(attributes)
        elif tag == "testcase":
            # pytest's `file` is where a test is defined, which can be a base class in another file.
            file = attributes.get("file", "")
            name = attributes.get("classname", "") if not file or file.endswith(".py") else file
            self._suite[self._find_file(name) if len(name) <= TEST_TEXT_CHARS_MAX else ""] += _parse_ms(attributes)

    def end_suite(self) -> None:
        """The time of a suite with a single file includes that file's setup."""
        for path, ms in self._suite.items():
            self._totals[path] += max(ms, self._suite_ms) if len(self._suite) == 1 else ms
        self._suite, self._suite_ms = Counter(), 0

    def build_results(self) -> dict[str, int]:
        """Return the milliseconds of the slowest files, by their paths in the workspace."""
        del self._totals[""]
        slowest = self._totals.most_common(TEST_FILES_MAX)
        return {path.removeprefix(self._prefix): min(ms, TEST_MS_MAX) for path, ms in slowest}

    def _find_file(self, name: str) -> str:
        """Return the match that is nearest to the report and then to the top, or "" unless there is exactly one."""
        for ending in _iter_endings(name):
            if ending in self._found:
                return self._found[ending]
            namesakes = self._by_ending.get(tuple(ending.split("/")[-2:]), [])[:NAMESAKES_MAX]
            ranked = sorted(
                (-os.path.commonpath((path, self._report)).count("/"), path.count("/"), path)
                for path in namesakes
                if path.endswith(f"/{ending}")
            )
            if ranked:
                is_ambiguous = len(ranked) > 1 and ranked[0][:2] == ranked[1][:2]
                return self._found.setdefault(ending, "" if is_ambiguous else ranked[0][2])
        return ""


def _iter_endings(name: str) -> Iterator[str]:
    """Yield the paths that a name can stand for. pytest joins directories, module and classes with dots."""
    if name.endswith(SOURCE_SUFFIXES):
        yield name
    parts = name.split(".")
    for count in range(len(parts), max(len(parts) - 4, 0), -1):
        yield "/".join(parts[:count]) + ".py"


def _parse_ms(attributes: Mapping[str, str]) -> int:
    with suppress(ValueError, OverflowError):
        return min(max(round(float(attributes.get("time", "")) * 1000), 0), TEST_MS_MAX)
    return 0
