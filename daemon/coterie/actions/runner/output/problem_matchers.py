"""Finds errors and warnings in the output of compilers and test runners, using the patterns that actions register.

Source: actions/runner, src/Runner.Worker/IssueMatcher.cs and Handlers/OutputManager.cs; docs/adrs/0276.
"""

import re
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coterie.actions.runner.output.matcher_file import BadMatcher, MatcherFile
from coterie.actions.runner.output.step_records import parse_position
from coterie.system.symlinks import find_regular_file, path_exists
from coterie_protocols.scheduling.tasks.step_records import LEVELS, Annotation

MATCHERS_MAX: Final = 100
MATCH_S_MAX: Final = 0.1
"""The time budget for all matchers on one line.

When the budget expires, a failure is counted against the matcher that is running. No matcher starts after half of the
budget is used, so a matcher is not penalized for the time that other matchers used.
"""
_MATCH_S_MIN: Final = 0.001
FAILURES_MAX: Final = 3
_COLOR_CODES: Final = re.compile("\x1b\\[[0-9;]*m?")

Captures = Mapping[str, str]
"""The values that a matcher's patterns have captured so far, keyed by the names in GROUPS."""
_NO_CAPTURES: Final[Captures] = {}


class MatcherTooSlow(Exception):
    """A matcher timed out too often and has been removed."""


@dataclass(slots=True)
class ProblemMatcher:
    """An active matcher. `running` holds the captures of each pattern that is waiting for the next one to match."""

    file: MatcherFile
    running: list[Captures | None] = field(init=False)
    failures: int = 0

    def __post_init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Discard all partial matches."""
        self.running = [None] * (len(self.file.patterns) - 1)

    def match(self, line: str, until_s: float) -> Captures | None:
        """Return the captures of the problem that `line` completes, if any. Raise TimeoutError after `until_s`."""
        last = len(self.file.patterns) - 1
        for index in range(last, -1, -1):
            previous = self.running[index - 1] if index else _NO_CAPTURES
            if previous is None:
                continue
            pattern = self.file.patterns[index]
            matched = pattern.expression.search(line, timeout=max(until_s - time.monotonic(), _MATCH_S_MIN))
            if matched is None:
                if last:
                    self.running[min(index, last - 1)] = None
                continue
            captures = {**{name: matched[group] or "" for name, group in pattern.groups.items()}, **previous}
            if index < last:
                self.running[index] = captures
                continue
            self.reset()
            if pattern.loop:
                self.running[index - 1] = previous
            return captures
        return None


class ProblemMatchers:
    """The matchers of a job. A matcher that one step adds also applies to later steps."""

    def __init__(self) -> None:
        self._matchers: list[ProblemMatcher] = []

    def __len__(self) -> int:
        return len(self._matchers)

    def start_step(self) -> None:
        """Discard the partial matches of the previous step."""
        for matcher in self._matchers:
            matcher.reset()

    def add(self, files: Iterable[MatcherFile]) -> None:
        """Add matchers ahead of the existing ones. Raise BadMatcher if there would be too many."""
        added = [ProblemMatcher(file) for file in files]
        owners = {matcher.file.owner.lower() for matcher in added}
        matchers = [*added, *(existing for existing in self._matchers if existing.file.owner.lower() not in owners)]
        if len(matchers) > MATCHERS_MAX:
            raise BadMatcher(f"there are more than {MATCHERS_MAX} problem matchers")
        self._matchers = matchers

    def remove(self, owners: Iterable[str]) -> None:
        """Remove the matchers of `owners`."""
        removed_owners = {owner.lower() for owner in owners}
        self._matchers = [matcher for matcher in self._matchers if matcher.file.owner.lower() not in removed_owners]

    def match(self, line: str, workspace: Path, to_host: Callable[[str], str] = str) -> tuple[Annotation, str] | None:
        """Return the annotation for `line` and the line without color codes, or None if nothing matches.

        `workspace` must be free of symlinks. Raise MatcherTooSlow once for each matcher that is removed for timing out.
        """
        plain = _COLOR_CODES.sub("", line) if "\x1b[" in line else line
        until_s = time.monotonic() + MATCH_S_MAX
        for matcher in self._matchers:
            try:
                captures = matcher.match(plain, until_s)
            except TimeoutError:
                self._count_failure(matcher)
                return None
            if captures is None:
                if time.monotonic() > until_s - MATCH_S_MAX / 2:
                    return None
                continue
            for other in self._matchers:
                if other is not matcher:
                    other.reset()
            annotation = _build_annotation(matcher.file, captures, workspace, to_host)
            if annotation is not None:
                return annotation, plain
        return None

    def _count_failure(self, matcher: ProblemMatcher) -> None:
        matcher.failures += 1
        if matcher.failures == FAILURES_MAX:
            self.remove([matcher.file.owner])
            raise MatcherTooSlow(
                f"Removing issue matcher '{matcher.file.owner}'. Matcher failed {FAILURES_MAX} times: "
                f"a line took more than {MATCH_S_MAX:g} s"
            )


def _build_annotation(
    file: MatcherFile, captures: Captures, workspace: Path, to_host: Callable[[str], str]
) -> Annotation | None:
    level = (captures.get("severity") or file.severity or "error").lower()
    message = captures.get("message", "")
    if level not in LEVELS or not message.strip():
        return None
    return Annotation(
        level=level,
        message=message,
        title=captures.get("code", "").strip(),
        file=_resolve_file(
            to_host(captures.get("file", "")), to_host(captures.get("fromPath") or file.from_path), workspace
        ),
        line=parse_position(captures.get("line")),
        column=parse_position(captures.get("column")),
    )


def _resolve_file(file: str, from_path: str, root: Path) -> str:
    """Return `file` relative to its repository, or "" if it is not a file in the workspace.

    `from_path` is the project file that `file` is relative to. `root` is the workspace, without symlinks.
    """
    if not file.strip() or "\0" in file + from_path:
        return ""
    path = find_regular_file(root / Path(from_path).parent / file)
    if path is None or root not in path.parents:
        return ""
    # A repository that is checked out in a subdirectory of the workspace is its own root.
    repository_root = next(
        directory for directory in path.parents if directory == root or path_exists(directory / ".git" / "config")
    )
    return path.relative_to(repository_root).as_posix()
