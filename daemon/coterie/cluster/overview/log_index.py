"""Knows where the lines, groups and errors of a log are. Made once, and continued while the log grows."""

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from coterie.cluster.views import StepView
from coterie_protocols.names import Status
from coterie_protocols.policy import fits

MARKS_KEPT_MAX: Final = 10_000
"""The groups that are kept of one log, and the errors."""
LINE_BYTES_MAX: Final = 512 * 1024
"""More of one line is not looked at."""
PLACES_APART_BYTES: Final = 64 * 1024
SKIPPED_MAX: Final = 20
"""The steps in a row that may have been skipped before one that is found by its title."""


class Mark(NamedTuple):
    """A line that the runner marked, with its time."""

    line: int
    time: str
    text: str


@dataclass(slots=True)
class Fold:
    """Lines under a heading; `end` is 0 while there is none."""

    heading: Mark
    end: int = 0


@dataclass(frozen=True, slots=True)
class LogGroup:
    """Lines that belong together, from a heading on: those of a step, or with `step` None a fold among them."""

    name: str
    start: int
    end: int
    step: int | None
    status: Status | None


class LogIndex:
    """Takes the bytes of a log in their order. Lines are numbered from 1.

    Where several jobs share a log, the marks are those of the one whose lines begin with `prefix`.
    """

    def __init__(self, prefix: str = "") -> None:
        marked = rb"^(.{10}T.{12}Z) %b##\[(group|endgroup|error)\](.*)$" % re.escape(prefix.encode())
        self._marked = re.compile(marked, re.MULTILINE)
        self.size_bytes = 0
        self.errors: list[Mark] = []
        self.folds: list[Fold] = []
        self._ended = 0
        """The lines that have ended, each with a line feed."""
        self._rest = b""
        """The beginning of the next one."""
        self._places = [(0, 0)]
        """Now and then, how many lines have ended at an offset."""

    @property
    def total(self) -> int:
        """The number of lines, the last of which may still grow."""
        return self._ended + bool(self._rest)

    def feed(self, chunk: bytes) -> None:
        """Takes the next bytes."""
        self.size_bytes += len(chunk)
        lines, newline, rest = chunk.rpartition(b"\n")
        if not newline:
            self._rest += chunk[: LINE_BYTES_MAX - len(self._rest)]
            return
        block = self._rest + lines
        if b"##[" in block:
            self._note_marks(block)
        self._ended += block.count(b"\n") + 1
        self._rest = rest
        if (offset := self.size_bytes - len(rest)) >= self._places[-1][1] + PLACES_APART_BYTES:
            self._places.append((self._ended, offset))

    def place_before(self, line: int) -> tuple[int, int]:
        """A line at or before that one, and the offset at which it begins."""
        ended, offset = self._places[max(bisect_right(self._places, line - 1, key=lambda place: place[0]) - 1, 0)]
        return ended + 1, offset

    def _note_marks(self, block: bytes) -> None:
        counted, line = 0, self._ended + 1
        for found in self._marked.finditer(block):
            line += block.count(b"\n", counted, found.start())
            counted = found.start()
            kind, text = found[2], found[3].decode(errors="replace")
            mark = Mark(line, found[1].decode(errors="replace"), text)
            if kind == b"error":
                if len(self.errors) < MARKS_KEPT_MAX:
                    self.errors.append(mark)
                continue
            if self.folds and not self.folds[-1].end:
                self.folds[-1].end = line - (kind == b"group")
            if kind == b"group" and len(self.folds) < MARKS_KEPT_MAX:
                self.folds.append(Fold(mark))


class Title(NamedTuple):
    """The heading that a step will have in the log, with `*` for each expression in it."""

    pattern: str

    def fits(self, heading: str) -> bool:
        """Is it the heading of this step? Of one that is an expression and nothing else nobody can tell."""
        return self.pattern.strip(" *") != "" and fits(self.pattern, heading)


class _Begun(NamedTuple):
    """A step that has printed its heading."""

    heading: Mark
    number: int
    status: Status | None


def groups_in(index: LogIndex, steps: Iterable[StepView], folds_max: int) -> tuple[LogGroup, ...]:
    """The steps of a log and the folds in them, by their first line; a step comes before its own fold."""
    found = ((step, _heading_of(step, index)) for step in steps)
    return _grouped(index, [_Begun(at, step.number, step.conclusion) for step, at in found if at], folds_max)


def groups_so_far(index: LogIndex, titles: Sequence[Title], folds_max: int) -> tuple[LogGroup, ...]:
    """The groups in the log of a job that goes on, of whose steps only the `titles` are known. Some may be skipped."""
    begun: list[_Begun] = []
    number = 0
    for fold in index.folds:
        ahead = range(number, min(number + SKIPPED_MAX, len(titles)))
        if (place := next((place for place in ahead if titles[place].fits(fold.heading.text)), None)) is not None:
            number = place + 1
            begun.append(_Begun(fold.heading, number, None))
    return _grouped(index, begun, folds_max)


def _grouped(index: LogIndex, begun: Sequence[_Begun], folds_max: int) -> tuple[LogGroup, ...]:
    ends = [step.heading.line - 1 for step in begun[1:]] + [index.total]
    groups = [
        LogGroup(step.heading.text, step.heading.line, end, step.number, step.status)
        for step, end in zip(begun, ends, strict=False)
    ]
    groups += [
        LogGroup(fold.heading.text, fold.heading.line, fold.end or index.total, None, None)
        for fold in index.folds[:folds_max]
    ]
    return tuple(sorted(groups, key=lambda group: (group.start, group.step is None)))


def _heading_of(step: StepView, index: LogIndex) -> Mark | None:
    """The runner writes it as the first line of the step."""
    began = bisect_right(index.folds, step.started_at, key=lambda fold: fold.heading.time)
    while began and index.folds[began - 1].heading.time == step.started_at:
        began -= 1
    later: Iterator[Fold] = iter(index.folds[began : began + 3])
    return next((fold.heading for fold in later if fold.heading.text == step.name), None)


def line_of_failure(index: LogIndex, step: StepView) -> int | None:
    """The first error that a step told, else its heading."""
    errors = (mark.line for mark in index.errors if step.started_at <= mark.time <= step.ended_at)
    heading = _heading_of(step, index)
    return next(errors, None if heading is None else heading.line)
