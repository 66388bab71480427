"""Detection of result changes: a workflow fails after succeeding, or succeeds after failing.

The last notified run of each workflow is stored as a note in the clock, so a member that takes over neither repeats nor
misses a change.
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
"""A sort key that orders runs by submission."""
_BEFORE_ALL: Final[Order] = (-1, "")


class Subject(NamedTuple):
    """A workflow, ref and event type whose consecutive results are compared."""

    repository: str
    workflow: str
    ref: str
    event: str

    @property
    def key(self) -> str:
        """A short hash that identifies the subject in notes, whose keys are limited in length."""
        return hashlib.sha256(json.dumps(self).encode()).hexdigest()[:KEY_CHARS]


def subject_of(origin: Origin) -> Subject:
    """Return the subject of a run. It uses the workflow's file, because the title may differ between runs."""
    repository, file = origin.file
    return Subject(repository, file or origin.workflow, origin.ref, origin.event)


class Scope(NamedTuple):
    """Patterns that select the workflows to notify about. `*` matches any text, and no patterns match everything."""

    repositories: tuple[str, ...] = ()
    refs: tuple[str, ...] = ()
    events: tuple[str, ...] = ()

    def has(self, subject: Subject) -> bool:
        pairs = zip(self, (subject.repository, subject.ref, subject.event), strict=True)
        return all(not patterns or any(fits(pattern, text) for pattern in patterns) for patterns, text in pairs)


EVERYTHING: Final = Scope()


@dataclass(frozen=True, slots=True)
class ResultChange:
    """A run whose result differs from that of the previous run."""

    subject: Subject
    run: RunId
    result: Result

    @property
    def note(self) -> str:
        """The text of the note that records this change as sent."""
        return f"{self.result} {self.run}"


@dataclass(slots=True)
class ResultChanges:
    """A tracker of the workflows in `scope` that finished since `since_ms`. `notes` records what has been sent.

    A workflow without history counts as successful. A run's result is ignored if a newer run has already finished.
    """

    runs: RunQueries
    noted: Mapping[str, Noted]
    since_ms: int
    scope: Scope = EVERYTHING
    _last: dict[Subject, tuple[Order, Result]] = field(default_factory=dict[Subject, tuple[Order, Result]])

    def missed(self) -> list[ResultChange]:
        """Return the changes that no member has sent, in the order in which the runs finished."""
        oldest_ms = self.since_ms - DAY_MS
        recent = (run for run in self.runs.all if run.origin is not None and run.origin.submitted_ms >= oldest_ms)
        finished = [(ended_ms, run.id) for run in recent if (ended_ms := self.runs.ended_ms(run)) is not None]
        changes = (self.take(id_) for _, id_ in sorted(finished))
        return [change for change in changes if change is not None]

    def take(self, id_: RunId) -> ResultChange | None:
        """Process a run that has new events. Return the change of result that it causes, if any."""
        run = self.runs.get(id_)
        if run is None or run.origin is None or run.void or is_for_workers(run):
            return None
        result = RESULTS.get(self.runs.status(run))
        if result is None or (self.runs.ended_ms(run) or 0) < self.since_ms:
            return None
        subject, order = subject_of(run.origin), _order(run)
        if not self.scope.has(subject):
            return None
        last_order, previous_result = self._last.get(subject) or noted_result(subject, self.noted, self.runs)
        if order <= last_order:
            return None
        self._last[subject] = order, result
        return ResultChange(subject, id_, result) if result != previous_result else None


def noted_result(subject: Subject, notes: Mapping[str, Noted], runs: RunQueries) -> tuple[Order, Result]:
    """Return the position and result of the last run of a subject that was notified."""
    note = notes.get(subject.key)
    if note is None:
        return _BEFORE_ALL, "fixed"
    result, _, id_ = note.text.partition(" ")
    run = runs.get(RunId(id_))
    notified_result: Result = "failed" if result == "failed" else "fixed"
    return _BEFORE_ALL if run is None else _order(run), notified_result


def is_told(change: ResultChange, notes: Mapping[str, Noted], runs: RunQueries) -> bool:
    """Return whether the notes show that a member has already notified this run or a newer one."""
    run = runs.get(change.run)
    return run is None or _order(run) <= noted_result(change.subject, notes, runs)[0]


def _order(run: Run) -> Order:
    assert run.submission is not None, "only submitted runs are ordered"
    return run.submission.header.lamport, run.id
