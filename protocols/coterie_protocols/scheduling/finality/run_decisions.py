"""Evaluates the quorum decisions about one run: which claims may start, which outcomes are fixed, and the seal."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Final

from coterie_protocols.clock.decisions import (
    COTERIE_SEQUENCE,
    Abort,
    Ending,
    Grant,
    Outcomes,
    Result,
    RunValue,
    Seal,
    compute_task_key,
    get_event_prefix,
)
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import RULES_V3, RunId, Submit, TaskSpec
from coterie_protocols.consensus.certificates import DecisionRecord
from coterie_protocols.encoding import Cid
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.tasks.task import ClaimRecord, TaskAttemptState, TaskRecord

NOT_RETRIED: Final = "not retried because it may start at most once"
_NOT_IN_SEAL: Final = TaskAttemptState("open", 1, ending=Ending("cancelled", "the run had already ended"))


def find_sequence(id: RunId, op: Submit) -> str | None:
    """Return the sequence in which a run is decided, or None if the run follows the older rules.

    Runs with protected jobs share the coterie's sequence, because they compete for concurrency groups. Worker tasks
    have no groups, and there can be thousands of them.
    """
    if op.rules < RULES_V3:
        return None
    is_protected = op.guarantee == "at-most-once" or any(task.protected for task in op.tasks)
    return COTERIE_SEQUENCE if is_protected and op.event != "task" else id


def select_protected_tasks(op: Submit, tasks: Iterable[TaskSpec]) -> dict[str, TaskSpec]:
    """Return the tasks of a run that start only with a grant. Deferred and omitted tasks run no steps."""
    is_once = op.guarantee == "at-most-once"
    if not is_once and not any(task.protected for task in op.tasks):
        return {}
    return {task.id: task for task in tasks if (is_once or task.protected) and not (task.deferred or task.omitted)}


@dataclass(frozen=True, slots=True)
class GrantRecord:
    """A grant and the claim that it names. `position` is the fencing token."""

    position: int
    op: Grant
    claim: ClaimRecord


@dataclass(slots=True)
class RunDecisions:
    """The combined effect of a run's valid decisions. `fixed` has the states that can no longer change, by task key."""

    last: DecisionRecord | None = None
    fixed: dict[str, TaskAttemptState] = field(default_factory=dict[str, TaskAttemptState])
    fixed_at: dict[str, int] = field(default_factory=dict[str, int])
    """The position of the grant or abort that fixed each of these states."""
    grants: dict[str, list[GrantRecord]] = field(default_factory=dict[str, list[GrantRecord]])
    has_grants: bool = False
    aborted_ms: int = 0
    """The time of the last abort. An aborted task has no result that could say when it ended."""
    seal: Seal | None = None
    seal_epoch: int = 0
    is_incomplete: bool = False
    """Whether a decision names events that have not arrived yet. Nothing starts in the run until they do."""

    def get_fixed_state(self, task: str) -> TaskAttemptState | None:
        """Return the state of a task if a decision has fixed it."""
        if not self.fixed and self.seal is None:
            return None
        return self.fixed.get(compute_task_key(task), None if self.seal is None else _NOT_IN_SEAL)


NO_DECISIONS: Final = RunDecisions()


@dataclass(frozen=True)
class RunEvents:
    """The events of a run that decisions can name."""

    submission: Header
    tasks: Mapping[str, TaskRecord]
    cancels: Iterable[Cid]

    @cached_property
    def _tasks_by_key(self) -> Mapping[str, list[TaskRecord]]:
        """Keys are short, and any member can write an op about a task whose name has the key of another."""
        records: dict[str, list[TaskRecord]] = {}
        for task, record in sorted(self.tasks.items()):
            records.setdefault(compute_task_key(task), []).append(record)
        return records

    def has_all(self, value: RunValue) -> bool:
        """Return whether all events that a value names have arrived."""
        return self.resolve(value) is not None

    def resolve(self, value: RunValue) -> dict[str, TaskAttemptState] | None:
        """Return the task states that a value fixes, or None if it names an unknown event."""
        if isinstance(value, Grant) and value.claim not in self.tasks.get(value.task, TaskRecord()).claims:
            return None
        if isinstance(value, Seal) and value.cancel and value.cancel not in map(get_event_prefix, self.cancels):
            return None
        return self._resolve_outcomes(value.outcomes)

    def _resolve_outcomes(self, outcomes: Outcomes) -> dict[str, TaskAttemptState] | None:
        states: dict[str, TaskAttemptState] = {}
        for key, outcome in outcomes.items():
            candidates = (
                _resolve_result(record, outcome) if isinstance(outcome, Result) else _resolve_ending(record, outcome)
                for record in self._tasks_by_key.get(key) or [TaskRecord()]
            )
            if (state := next(filter(None, candidates), None)) is None:
                return None
            states[key] = state
        return states


def _resolve_result(record: TaskRecord, result: Result) -> TaskAttemptState | None:
    done = next((done for cid, done in record.dones.items() if get_event_prefix(cid) == result.event), None)
    claim = None if done is None else record.claims.get(done.op.claim)
    if done is None or claim is None:
        return None
    retried = {other.op.attempt for other in record.dones.values() if other.op.status == "failure"}
    return TaskAttemptState("ended", done.op.attempt, claim, done, sum(item < done.op.attempt for item in retried))


def _resolve_ending(record: TaskRecord, ending: Ending) -> TaskAttemptState | None:
    claim = next((claim for cid, claim in record.claims.items() if get_event_prefix(cid) == ending.claim), None)
    if ending.claim and claim is None:
        return None
    attempt = 1 if claim is None else claim.op.attempt + 1
    return TaskAttemptState("open", attempt, claim, lost=ending.status == "failure", ending=ending)


def resolve_decisions(valid: Iterable[DecisionRecord], events: RunEvents, authority: Authority) -> RunDecisions:
    """Combine the valid decisions of a run. The first seal ends the run's sequence.

    Two decisions for one slot differ only if the voters were replaced by force. The newer voters then prevail.
    """
    decisions = RunDecisions()

    def get_precedence(record: DecisionRecord) -> tuple[bool, int, int, Cid]:
        op = record.op
        is_late_seal = isinstance(op.value, Seal) and authority.is_after_removal(record.header)
        return is_late_seal, op.slot.position, -op.epoch, record.header.cid

    for record in sorted(valid, key=get_precedence):
        value = record.op.value
        assert isinstance(value, RunValue), "other values belong to no run"
        if decisions.last is None or record.op.slot > decisions.last.op.slot:
            decisions.last = record
        decisions.has_grants |= isinstance(value, Grant)
        states = events.resolve(value)
        if states is None:
            decisions.is_incomplete = True
            if isinstance(value, Seal):
                break
        elif isinstance(value, Seal):
            headers = (
                record.header,
                events.submission,
                *(state.done.header for state in states.values() if state.done),
            )
            if not any(map(authority.is_retracted, headers)):
                return replace(decisions, fixed=states, seal=value, seal_epoch=record.op.epoch, is_incomplete=False)
        else:
            _apply_task_decision(decisions, record.op.slot.position, value, states, events, authority)
            if isinstance(value, Abort):
                decisions.aborted_ms = max(decisions.aborted_ms, record.header.time_ms)
    return decisions


def _apply_task_decision(
    decisions: RunDecisions,
    position: int,
    value: Grant | Abort,
    states: Mapping[str, TaskAttemptState],
    events: RunEvents,
    authority: Authority,
) -> None:
    for key, state in states.items():
        if state.done is None or not authority.is_retracted(state.done.header):
            decisions.fixed.setdefault(key, state)
            decisions.fixed_at.setdefault(key, position)
    if isinstance(value, Grant):
        claim = events.tasks[value.task].claims[value.claim]
        decisions.grants.setdefault(value.task, []).append(GrantRecord(position, value, claim))


def is_returned_unstarted(record: TaskRecord, claim: ClaimRecord) -> bool:
    """Return whether the holder has released a claim with the assurance that the task did not start."""
    releases = record.releases.values()
    return any(op.unstarted and op.claim == claim.cid and header.author == claim.author for header, op in releases)


def resolve_granted(record: TaskRecord, claim: ClaimRecord, authority: Authority) -> TaskAttemptState:
    """Derive the state of a task whose claim was granted. No other claim counts, and there is no next attempt."""

    def is_by_holder(header: Header, about: Cid) -> bool:
        return about == claim.cid and header.author == claim.author and not authority.is_after_removal(header)

    if dones := [cid for cid, done in record.dones.items() if is_by_holder(done.header, done.op.claim)]:
        return TaskAttemptState("ended", claim.op.attempt, claim, record.dones[min(dones)])
    if releases := [cid for cid, (header, op) in record.releases.items() if is_by_holder(header, op.claim)]:
        ending = Ending("failure", f"{record.releases[min(releases)][1].reason}; {NOT_RETRIED}")
        return TaskAttemptState("open", claim.op.attempt + 1, claim, lost=True, ending=ending)
    return TaskAttemptState("claimed", claim.op.attempt, claim)
