"""An incremental index of the lines, groups and errors in a log."""

import re
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final, NamedTuple

from coterie.cluster.views import StepView
from coterie.formats.log_lines import StepHeadings
from coterie_protocols.names import Status
from coterie_protocols.policy import matches_pattern

MARKS_MAX: Final = 10_000
"""The maximum number of groups, and separately of errors, that are indexed per log."""
HEADINGS_BYTES_MAX: Final = 1024 * 1024
"""The limit for all group headings of a log, which stay in memory and are part of every page. A group whose heading
does not fit is shown as plain lines."""
LINE_BYTES_MAX: Final = 512 * 1024
"""Longer lines are truncated."""
CHECKPOINT_INTERVAL_BYTES: Final = 64 * 1024
SKIPPED_MAX: Final = 20
"""The maximum number of consecutive skipped steps that title matching looks past."""


class Mark(NamedTuple):
    """A log line with a runner marker such as `##[group]` or `##[error]`, and its timestamp. Only groups have text."""

    line: int
    time: str
    text: str = ""


@dataclass(slots=True)
class Fold:
    """A collapsible range of lines under a heading. `end` is 0 while the fold is still open."""

    heading: Mark
    end: int = 0


@dataclass(frozen=True, slots=True)
class LogGroup:
    """A range of lines that starts at a heading: a step's output or, if `step` is None, a fold within it."""

    name: str
    start: int
    end: int
    step: int | None
    status: Status | None


class LogIndex:
    """Indexes a log from its bytes, which must be fed in order. Line numbers start at 1.

    If several jobs share the log, only the markers on lines that start with `prefix` are indexed.
    """

    def __init__(self, prefix: str = "") -> None:
        pattern = rb"^(.{10}T.{12}Z) %b##\[(group|endgroup|error)\](.*)$" % re.escape(prefix.encode())
        self._marker_pattern = re.compile(pattern, re.MULTILINE)
        self.is_shared = bool(prefix)
        self.size_bytes = 0
        self.errors: list[Mark] = []
        self.folds: list[Fold] = []
        self._headings_bytes = 0
        self._complete_lines = 0
        """The number of newline-terminated lines."""
        self._partial_line = b""
        """The start of the next, unterminated line."""
        self._checkpoints = [(0, 0)]
        """Periodic (number of complete lines, byte offset) pairs, used for seeking."""

    @property
    def total(self) -> int:
        """The number of lines, including an unterminated last line."""
        return self._complete_lines + bool(self._partial_line)

    def feed(self, chunk: bytes) -> None:
        """Index the next chunk of the log."""
        self.size_bytes += len(chunk)
        lines, newline, tail = chunk.rpartition(b"\n")
        if not newline:
            self._partial_line += chunk[: LINE_BYTES_MAX - len(self._partial_line)]
            return
        block = self._partial_line + lines
        if b"##[" in block:
            self._index_marks(block)
        self._complete_lines += block.count(b"\n") + 1
        self._partial_line = tail
        if (offset := self.size_bytes - len(tail)) >= self._checkpoints[-1][1] + CHECKPOINT_INTERVAL_BYTES:
            self._checkpoints.append((self._complete_lines, offset))

    def find_checkpoint(self, line: int) -> tuple[int, int]:
        """Return the number and byte offset of a line at or before `line`."""
        complete_lines, offset = self._checkpoints[
            max(bisect_right(self._checkpoints, line - 1, key=lambda checkpoint: checkpoint[0]) - 1, 0)
        ]
        return complete_lines + 1, offset

    def _index_marks(self, block: bytes) -> None:
        scanned_offset, line = 0, self._complete_lines + 1
        for match in self._marker_pattern.finditer(block):
            line += block.count(b"\n", scanned_offset, match.start())
            scanned_offset = match.start()
            time, kind, text = match[1].decode(errors="replace"), match[2], match[3]
            if kind == b"error":
                if len(self.errors) < MARKS_MAX:
                    self.errors.append(Mark(line, time))
                continue
            if self.folds and not self.folds[-1].end:
                self.folds[-1].end = line - (kind == b"group")
            has_room = len(self.folds) < MARKS_MAX and self._headings_bytes + len(text) <= HEADINGS_BYTES_MAX
            if kind == b"group" and has_room:
                self._headings_bytes += len(text)
                self.folds.append(Fold(Mark(line, time, text.decode(errors="replace"))))


class TitlePattern(NamedTuple):
    """The expected log heading of a step, with `*` in place of each expression."""

    pattern: str

    def matches(self, heading: str) -> bool:
        """Return whether `heading` matches. A title that consists only of expressions never matches."""
        return self.pattern.strip(" *") != "" and matches_pattern(self.pattern, heading)


class _StartedStep(NamedTuple):
    """A step that has printed its heading."""

    heading: Mark
    number: int
    status: Status | None


def build_groups(index: LogIndex, steps: Iterable[StepView], folds_max: int) -> tuple[LogGroup, ...]:
    """Return the steps and folds of a log, ordered by first line. A step precedes the fold that starts with it."""
    steps, fold_lines = tuple(steps), {fold.heading.line for fold in index.folds}
    # Concurrent steps can have the same heading and start time.
    by_line = {
        step.line_ranges[0].first: step
        for step in steps
        if step.line_ranges and not index.is_shared and step.line_ranges[0].first in fold_lines
    }
    located = {step.number for step in by_line.values()}
    headings = StepHeadings(step for step in steps if step.number not in located)
    started = [
        _StartedStep(fold.heading, step.number, step.conclusion)
        for fold in index.folds
        if (step := by_line.get(fold.heading.line) or headings.claim(fold.heading.text, fold.heading.time))
    ]
    return _merge_groups(index, started, folds_max)


def build_groups_from_titles(index: LogIndex, titles: Sequence[TitlePattern], folds_max: int) -> tuple[LogGroup, ...]:
    """Return the groups of a running job's log by matching headings to step `titles`, allowing for skipped steps."""
    started: list[_StartedStep] = []
    number = 0
    for fold in index.folds:
        candidates = range(number, min(number + SKIPPED_MAX, len(titles)))
        if (
            position := next((position for position in candidates if titles[position].matches(fold.heading.text)), None)
        ) is not None:
            number = position + 1
            started.append(_StartedStep(fold.heading, number, None))
    return _merge_groups(index, started, folds_max)


def _merge_groups(index: LogIndex, started: Sequence[_StartedStep], folds_max: int) -> tuple[LogGroup, ...]:
    ends = [step.heading.line - 1 for step in started[1:]] + [index.total]
    groups = [
        LogGroup(step.heading.text, step.heading.line, end, step.number, step.status)
        for step, end in zip(started, ends, strict=False)
    ]
    groups += [
        LogGroup(fold.heading.text, fold.heading.line, fold.end or index.total, None, None)
        for fold in index.folds[:folds_max]
    ]
    return tuple(sorted(groups, key=lambda group: (group.start, group.step is None)))


def find_failure_line(index: LogIndex, step: StepView) -> int | None:
    """Return the line of the step's first error, or else of its heading."""
    errors = (mark.line for mark in index.errors if step.started_at <= mark.time <= step.ended_at)
    if step.line_ranges and not index.is_shared:
        errors = (line for line in errors if any(lines.first <= line <= lines.last for lines in step.line_ranges))
    heading_lines = (group.start for group in build_groups(index, [step], 0))
    return next(chain(errors, heading_lines), None)
