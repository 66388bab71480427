"""Detection of result changes: a workflow fails after succeeding, or succeeds after failing. A job that starts
to wait for approval is also a change, and so is the cancellation of a run whose result has already been reported.

The last notified run of each workflow is stored as a note in the clock, so a member that takes over neither repeats nor
misses a change.
"""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from coterie.cluster.diagnosis.run_results import get_reported_status
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import RunId
from coterie_protocols.policy import matches_pattern
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.claims.workers import is_for_workers
from coterie_protocols.scheduling.notes import NoteValue
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_records import RunOrigin

DAY_MS: Final = 24 * 3600 * 1000
KEY_CHARS: Final = 32
APPROVAL_KEYS_MAX: Final = 4096
"""The number of note keys among which approvals are spread, because the clock keeps the newest note of every key."""

Result = Literal["failed", "fixed", "cancelled", "approval"]
RESULTS: Final[Mapping[str, Result]] = {"failure": "failed", "success": "fixed", "cancelled": "cancelled"}
RunOrder = tuple[int, str]
"""A sort key that orders runs by submission."""
_BEFORE_ALL: Final[RunOrder] = (-1, "")


class WorkflowSubject(NamedTuple):
    """A workflow, ref and event type whose consecutive results are compared."""

    repository: str
    workflow: str
    ref: str
    event: str

    @property
    def key(self) -> str:
        """A short hash that identifies the subject in notes, whose keys are limited in length."""
        return _hash(json.dumps(self))


def build_subject(origin: RunOrigin) -> WorkflowSubject:
    """Return the subject of a run. It uses the workflow's file, because the title may differ between runs."""
    repository, file = origin.file
    return WorkflowSubject(repository, file or origin.workflow, origin.ref, origin.event)


class NotificationFilter(NamedTuple):
    """Patterns that select the workflows to notify about.

    `*` matches any text. An empty tuple of patterns matches everything.
    """

    repositories: tuple[str, ...] = ()
    refs: tuple[str, ...] = ()
    events: tuple[str, ...] = ()

    def matches(self, subject: WorkflowSubject) -> bool:
        pairs = zip(self, (subject.repository, subject.ref, subject.event), strict=True)
        return all(
            not patterns or any(matches_pattern(pattern, text) for pattern in patterns) for patterns, text in pairs
        )


MATCH_ALL: Final = NotificationFilter()


@dataclass(frozen=True, slots=True)
class ResultChange:
    """A run whose result differs from that of the previous run, or whose `job` waits for approval."""

    subject: WorkflowSubject
    run: RunId
    result: Result
    job: str = ""
    is_revision: bool = field(default=False, compare=False)
    """Whether this result replaces a different, provisional result of the same run."""

    @property
    def key(self) -> str:
        """The key of the note that records this change as sent."""
        if self.result != "approval":
            return self.subject.key
        return f"approval {int(_hash(self.note), 16) % APPROVAL_KEYS_MAX}"

    @property
    def note(self) -> str:
        """The text of the note that records this change as sent."""
        return f"{self.result} {self.run}" + (f" {_hash(self.job)}" if self.job else "")


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:KEY_CHARS]


@dataclass(slots=True)
class ResultChangeTracker:
    """A tracker of the workflows in `scope` that finished since `since_ms`. `notes` records what has been sent.

    A workflow without history counts as successful. A run's result is ignored if a newer run has already finished.
    Trial runs are ignored.
    """

    runs: RunQueries
    notes: Mapping[str, NoteValue]
    since_ms: int
    scope: NotificationFilter = MATCH_ALL
    _last: dict[WorkflowSubject, tuple[RunOrder, Result]] = field(
        default_factory=dict[WorkflowSubject, tuple[RunOrder, Result]]
    )
    _last_changed: dict[WorkflowSubject, RunOrder] = field(default_factory=dict[WorkflowSubject, RunOrder])
    _approvals: BoundedCache[ResultChange, None] = field(default_factory=lambda: BoundedCache(APPROVAL_KEYS_MAX))

    def find_missed(self) -> list[ResultChange]:
        """Return the changes that no member has sent, in the order in which the runs finished."""
        oldest_ms = self.since_ms - DAY_MS
        recent = [run for run in self.runs.all if run.origin is not None and run.origin.submitted_ms >= oldest_ms]
        finished = [(ended_ms, run.id) for run in recent if (ended_ms := self.runs.get_ended_ms(run)) is not None]
        changes = (self.process_run(id_) for _, id_ in sorted(finished))
        approvals = (change for run in recent for change in self.find_new_approvals(run.id))
        return [*filter(None, changes), *approvals]

    def find_new_approvals(self, id_: RunId) -> list[ResultChange]:
        """Return the jobs of a run that have started to wait for approval since the previous call."""
        run = self.runs.get(id_)
        if run is None or run.origin is None or not self.scope.matches(subject := build_subject(run.origin)):
            return []
        changes = [ResultChange(subject, id_, "approval", job) for job in _list_waiting_jobs(run, self.runs)]
        changes = [change for change in changes if change not in self._approvals]
        for change in changes:
            self._approvals.put(change, None)
        return changes

    def process_run(self, id_: RunId) -> ResultChange | None:
        """Process a run that has new events. Return the change of result that it causes, if any."""
        run = self.runs.get(id_)
        if run is None or run.origin is None or run.origin.is_trial or is_for_workers(run):
            return None
        result = RESULTS.get("cancelled" if run.invalidation else get_reported_status(run, self.runs))
        if result is None or (self.runs.get_ended_ms(run) or 0) < self.since_ms:
            return None
        subject, order = build_subject(run.origin), _get_order(run)
        if not self.scope.matches(subject) or (result == "fixed" and _precedes_failure(run, subject, self.runs)):
            return None
        notified = get_notified_result(subject, self.notes, self.runs)
        last_order, previous_result = self._last.get(subject) or notified
        was_reported = order in (self._last_changed.get(subject), notified[0])
        if order < last_order or (result == "cancelled" and not was_reported):
            return None
        self._last[subject] = order, result
        if result == previous_result:
            return None
        self._last_changed[subject] = order
        return ResultChange(subject, id_, result, is_revision=order == last_order or result == "cancelled")


def _precedes_failure(run: Run, subject: WorkflowSubject, runs: RunQueries) -> bool:
    """Return whether a run repeats an old commit, as a rollback does, while the newest one still fails."""
    if run.origin is None or run.origin.rerun is None:
        return False
    first_order = _get_order(runs.get_original(run))
    results: dict[tuple[RunOrder, RunOrder], str] = {}
    for other in reversed(runs.all):
        if other.id == first_order[1]:
            break
        if other.origin and not other.origin.is_trial and build_subject(other.origin) == subject:
            status = get_reported_status(other, runs)
            order = _get_order(runs.get_original(other))
            if status in ("success", "failure") and first_order < order < _get_order(run):
                results[order, _get_order(other)] = status
    return bool(results) and results[max(results)] == "failure"


def get_notified_result(
    subject: WorkflowSubject, notes: Mapping[str, NoteValue], runs: RunQueries
) -> tuple[RunOrder, Result]:
    """Return the sort key and result of the subject's last run for which a notification was sent."""
    note = notes.get(subject.key)
    if note is None:
        return _BEFORE_ALL, "fixed"
    result, _, id_ = note.text.partition(" ")
    run = runs.get(RunId(id_))
    notified_result: Result = next((known for known in RESULTS.values() if known == result), "fixed")
    return _BEFORE_ALL if run is None else _get_order(run), notified_result


def is_already_notified(change: ResultChange, notes: Mapping[str, NoteValue], runs: RunQueries) -> bool:
    """Return whether the notes show that a member has already sent a notification for this run or a newer one.

    No notification is needed either for an approval that is no longer pending, or for the cancellation of a run whose
    result was never sent.
    """
    run = runs.get(change.run)
    if run is not None and change.result == "approval":
        is_sent = change.key in notes and notes[change.key].text == change.note
        return is_sent or change.job not in _list_waiting_jobs(run, runs)
    order, result = get_notified_result(change.subject, notes, runs)
    if run is not None and change.result == "cancelled" and _get_order(run) != order:
        return True
    return run is None or _get_order(run) < order or (_get_order(run), change.result) == (order, result)


def _list_waiting_jobs(run: Run, runs: RunQueries) -> list[str]:
    """Return the keys of the jobs that wait for approval. All combinations of a matrix have the same key."""
    pending = () if runs.has_ended(run) else runs.get_pending_approvals(run)
    return list(dict.fromkeys(spec.job for spec, _ in pending))


def _get_order(run: Run) -> RunOrder:
    assert run.submission is not None, "only submitted runs are ordered"
    return run.submission.header.lamport, run.id
