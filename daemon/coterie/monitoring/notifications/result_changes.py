"""Finds the runs that people want to hear of: a workflow failed after it had succeeded, or is fixed again.

What was told of last is noted in the clock, for each workflow and by its run: so a member that goes on with this work
tells nothing again, and misses nothing.
"""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from coterie_protocols.clock.ops import RunId
from coterie_protocols.policy import fits
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.notes import Noted
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.run_records import Origin
from coterie_protocols.scheduling.workers import is_for_workers

DAY_MS: Final = 24 * 3600 * 1000
KEY_CHARS: Final = 32

Result = Literal["failed", "fixed"]
RESULTS: Final[Mapping[str, Result]] = {"failure": "failed", "success": "fixed"}
Order = tuple[int, str]
"""Runs in the order of their submission."""
_BEFORE_ALL: Final[Order] = (-1, "")


class Subject(NamedTuple):
    """A workflow on a branch, started by one kind of event: it succeeds or fails again and again."""

    repository: str
    workflow: str
    ref: str
    event: str

    @property
    def key(self) -> str:
        """Names it in notes, which have little room."""
        return hashlib.sha256(json.dumps(self).encode()).hexdigest()[:KEY_CHARS]


def subject_of(origin: Origin) -> Subject:
    """The subject of a run, by the file of its workflow: the title may be another for each run."""
    repository, file = origin.file
    return Subject(repository, file or origin.workflow, origin.ref, origin.event)


class Scope(NamedTuple):
    """The workflows that somebody wants to hear of, by patterns in which `*` is any text; without any, all."""

    repositories: tuple[str, ...] = ()
    refs: tuple[str, ...] = ()
    events: tuple[str, ...] = ()

    def has(self, subject: Subject) -> bool:
        """Is it about this workflow?"""
        told = zip(self, (subject.repository, subject.ref, subject.event), strict=True)
        return all(not patterns or any(fits(each, text) for each in patterns) for patterns, text in told)


EVERYTHING: Final = Scope()


@dataclass(frozen=True, slots=True)
class ResultChange:
    """A run that ended otherwise than the one before it."""

    subject: Subject
    run: RunId
    result: Result

    @property
    def note(self) -> str:
        """The text of its note."""
        return f"{self.result} {self.run}"


@dataclass(slots=True)
class ResultChanges:
    """Follows the results of the workflows in `scope` that ended since `since_ms`. `noted` says what was told.

    A workflow of which nothing is known counts as one that succeeded. Results of runs that a newer one has overtaken
    are no news.
    """

    runs: RunQueries
    noted: Mapping[str, Noted]
    since_ms: int
    scope: Scope = EVERYTHING
    _last: dict[Subject, tuple[Order, Result]] = field(default_factory=dict[Subject, tuple[Order, Result]])

    def missed(self) -> list[ResultChange]:
        """The changes that nobody has told of, in the order in which they came about."""
        oldest_ms = self.since_ms - DAY_MS
        recent = (run for run in self.runs.all if run.origin is not None and run.origin.submitted_ms >= oldest_ms)
        ended = [(ended_ms, run.id) for run in recent if (ended_ms := self.runs.ended_ms(run)) is not None]
        changes = (self.take(id_) for _, id_ in sorted(ended))
        return [change for change in changes if change is not None]

    def take(self, id_: RunId) -> ResultChange | None:
        """Looks at a run of which there are new events; returns the change if it brought one."""
        run = self.runs.get(id_)
        if run is None or run.origin is None or run.void or is_for_workers(run):
            return None
        result = RESULTS.get(self.runs.status(run))
        if result is None or (self.runs.ended_ms(run) or 0) < self.since_ms:
            return None
        subject, order = subject_of(run.origin), _order(run)
        if not self.scope.has(subject):
            return None
        last, before = self._last.get(subject) or noted_result(subject, self.noted, self.runs)
        if order <= last:
            return None
        self._last[subject] = order, result
        return ResultChange(subject, id_, result) if result != before else None


def noted_result(subject: Subject, noted: Mapping[str, Noted], runs: RunQueries) -> tuple[Order, Result]:
    """The last run of a workflow that was told of, and how it ended."""
    note = noted.get(subject.key)
    if note is None:
        return _BEFORE_ALL, "fixed"
    result, _, id_ = note.text.partition(" ")
    run = runs.get(RunId(id_))
    known: Result = "failed" if result == "failed" else "fixed"
    return _BEFORE_ALL if run is None else _order(run), known


def is_told(change: ResultChange, noted: Mapping[str, Noted], runs: RunQueries) -> bool:
    """Has another member told of this run, or of a newer one, as notes say that came meanwhile?"""
    run = runs.get(change.run)
    return run is None or _order(run) <= noted_result(change.subject, noted, runs)[0]


def _order(run: Run) -> Order:
    assert run.submission is not None, "only submitted runs are looked at"
    return run.submission.header.lamport, run.id
