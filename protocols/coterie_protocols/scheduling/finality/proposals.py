"""Determines what the voters should decide next about a run: a grant, an abort or the seal.

A proposer knows all earlier decisions of its sequence, so each value is consistent with them.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final, TypeVar

from coterie_protocols.clock.decision_encoding import LEASE_MS_MAX, decided_to_value, parse_decided_untrusted
from coterie_protocols.clock.decisions import (
    COTERIE_SEQUENCE,
    Abort,
    DecisionValue,
    Discard,
    Ending,
    Grant,
    Outcome,
    Result,
    RunValue,
    Seal,
    compute_task_key,
    get_event_prefix,
)
from coterie_protocols.clock.op_limits import OP_BYTES_MAX, truncate_reason
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.encoding import encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.membership.authority import Authority
from coterie_protocols.results import format_overtaken
from coterie_protocols.scheduling.claims.leases import OBSERVER_LEASE_FACTOR
from coterie_protocols.scheduling.finality.deployment_order import is_later_state, list_ref_groups
from coterie_protocols.scheduling.finality.run_decisions import NOT_RETRIED
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.tasks.task import ClaimRecord, TaskView
from coterie_protocols.scheduling.tasks.task_inputs import find_stale_results, iterate_with_placeholders

VALUE_BYTES_MAX: Final = OP_BYTES_MAX - 2048
"""The rest of the op is reserved for the ballot and the signatures."""
_V = TypeVar("_V", Grant, Seal)


@dataclass(slots=True)
class Proposals:
    """Builds values from the local state. Times are monotonic seconds."""

    scheduler: Scheduler
    get_abort_time: Callable[[], float]
    """Return a time that is no earlier than the latest abort that this peer knows."""

    def build(self, run: Run, now: float, *, may_expire: bool) -> RunValue | list[Discard] | None:
        """Return the next value, or the results to discard first, or None if there is nothing to decide yet.

        Without `may_expire`, no holder is considered lost.
        """
        state = self.scheduler.state
        if run.get_decisions(state.authority).is_incomplete:
            return None
        if run.has_ended(state.authority) and run.is_over(state.authority):
            return self._build_seal(run)
        proposal: RunValue | list[Discard] | None
        for view in self.find_claimed_tasks(run):
            assert view.state.claim is not None
            if run.get_grant(view.spec.id, state.authority) is not None:
                proposal = self._build_abort(run, view, view.state.claim) if may_expire else None
            else:
                proposal = self._build_grant(run, view, view.state.claim, now)
            if proposal is not None:
                return proposal
        return None

    def find_claimed_tasks(self, run: Run) -> list[TaskView]:
        """Return the protected tasks of a run that are claimed."""
        views = (run.get_view(task, self.scheduler.state.authority) for task in run.protected_tasks)
        return [view for view in views if view.state.phase == "claimed"]

    def _build_seal(self, run: Run) -> Seal | list[Discard] | None:
        state = self.scheduler.state
        authority = state.authority
        is_abandoned = state.get_confirmation(run) == "unobserved" and run.get_cancel_op(authority) is not None
        if self.scheduler.confirmations.is_unconfirmed(run) and not is_abandoned:
            return None  # it can still turn out to be a duplicate
        if run.invalidation and run.origin is not None and run.origin.trigger_key is not None:
            winner = state.get_run_for_trigger(run.origin.trigger_key)
            if winner is not None and winner.awaits_seal(authority):
                return None  # until then, this run can still turn out to be the winner
        if discards := find_stale_results(run, run.specs, authority):
            return discards
        status, ended_ms = run.get_status(authority), run.get_ended_ms(authority)
        assert status != "queued" and status != "running" and ended_ms is not None  # noqa: PT018
        cancellation = run.get_cancellation(authority)
        cancel = b"" if cancellation is None else get_event_prefix(cancellation[0].cid)
        outcomes = self._collect_outcomes(run, run.specs)
        return _shrink_to_fit(Seal(run.id, status, ended_ms, outcomes, cancel, run.invalidation))

    def _build_abort(self, run: Run, view: TaskView, claim: ClaimRecord) -> Abort | None:
        lease = self.scheduler.leases.get((run.id, view.spec.id))
        if lease is None or not lease.expired:
            return None
        reason = f"lost contact with {self.scheduler.get_name(claim.author)}, which was running it; {NOT_RETRIED}"
        ending = Ending(view.status or "failure", truncate_reason(view.reason or reason), get_event_prefix(claim.cid))
        return Abort(run.id, view.spec.id, ending)

    def _build_grant(self, run: Run, view: TaskView, claim: ClaimRecord, now: float) -> RunValue | list[Discard] | None:
        scheduler, task = self.scheduler, view.spec.id
        authority, lease = scheduler.state.authority, scheduler.leases.get((run.id, task))
        is_holder_offline = claim.author != scheduler.me and not scheduler.presence.is_alive(claim.author)
        if scheduler.confirmations.is_unconfirmed(run):
            return None
        if authority.lacks_privilege(claim.author, "protected"):
            return None
        if view.status is not None or is_holder_offline or (lease is not None and lease.expired):
            return None
        if scheduler.claimer.results.get((run.id, task)) is not None or not run.has_settled_needs(task, authority):
            return None
        ancestors = self._find_determining_tasks(run, task)
        if discards := find_stale_results(run, [*ancestors, task], authority):
            return discards
        assert run.submission is not None, "only submitted runs have tasks"
        submit = run.submission.op
        enclosing = run.get_enclosing_groups(view.spec)
        groups, ref_groups = _list_groups(run, view.spec, authority)
        for group in (*groups, *ref_groups):
            grants = [grant for _, grant in scheduler.state.find_current_grants(group)]
            # The group of a workflow excludes other runs, but not the workflow's own jobs.
            is_shared = group in enclosing or group in ref_groups
            if not all((grant.run == run.id and is_shared) or self._has_ended(grant, now) for grant in grants):
                return None
            if group in ref_groups and scheduler.state.is_partial and grants:
                return None  # the positions of their runs may be unknown
            newer = next(
                (item for item in grants if _supersedes(scheduler.state, item, run, group in ref_groups)), None
            )
            if newer is not None:
                reason = format_overtaken(newer.run, newer.task, group if group in groups else None)
                return Abort(run.id, task, Ending("cancelled", truncate_reason(reason), get_event_prefix(claim.cid)))
        outcomes = self._collect_outcomes(run, [*ancestors, task])
        lease_ms = min(LEASE_MS_MAX, max(1, round(1000 * scheduler.settings.lease_s)))
        return _shrink_to_fit(Grant(run.id, task, claim.cid, outcomes, (*groups, *ref_groups), submit.order, lease_ms))

    def _find_determining_tasks(self, run: Run, task: str) -> list[str]:
        """Return the tasks on which a task's inputs depend: its ancestors, and those that won an artifact from them."""
        authority, tasks = self.scheduler.state.authority, run.get_ancestor_tasks(task)
        seen = set(tasks)
        for item in tasks:  # the list grows during the loop
            for owner in run.get_task_state(item, authority).lost_to:
                added = [other for other in (owner, *run.get_ancestor_tasks(owner)) if other not in seen]
                seen.update(added)
                tasks += added
        return tasks

    def _has_ended(self, earlier: Grant, now: float) -> bool:
        """Return whether a granted task has stopped. After an abort, its holder's lease must have run out."""
        state = self.scheduler.state
        has_waited = now >= self.get_abort_time() + OBSERVER_LEASE_FACTOR * earlier.lease_ms / 1000
        other = state.run(earlier.run)
        if other is None:  # pruned, or invalid because its submitter was removed
            return has_waited
        if other.get_decisions(state.authority).is_incomplete:
            return False
        task_state = other.get_task_state(earlier.task, state.authority)
        if task_state.claim is None or task_state.claim.cid != earlier.claim:
            return True  # the holder returned the grant unused
        is_aborted = task_state.done is None and other.get_decisions(state.authority).get_fixed_state(earlier.task)
        return has_waited if is_aborted else task_state.phase != "claimed"

    def _collect_outcomes(self, run: Run, tasks: Iterable[str]) -> dict[str, Outcome]:
        """Return the outcomes of those tasks that have ended, and of the deferred tasks that they replace."""
        authority, outcomes = self.scheduler.state.authority, dict[str, Outcome]()
        for task in (source for item in tasks for source in iterate_with_placeholders(run, item)):
            task_state = run.get_task_state(task, authority)
            if task_state.done is not None:
                outcomes[compute_task_key(task)] = Result(get_event_prefix(task_state.done.header.cid))
            elif (view := run.get_view(task, authority)).status is not None:
                claim = b"" if task_state.claim is None else get_event_prefix(task_state.claim.cid)
                outcomes[compute_task_key(task)] = Ending(view.status, truncate_reason(view.reason), claim)
        return outcomes


def iterate_newer_grants(state: State, run: Run, spec: TaskSpec) -> Iterator[Grant]:
    """Yield the grants of newer runs because of which the voters would cancel a protected task."""
    groups, ref_groups = _list_groups(run, spec, state.authority)
    for group in (*groups, *ref_groups):
        for _, grant in state.find_current_grants(group):
            if _supersedes(state, grant, run, group in ref_groups):
                yield grant


def _list_groups(run: Run, spec: TaskSpec, authority: Authority) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the concurrency groups and the ref groups that a protected task occupies."""
    if run.sequence != COTERIE_SEQUENCE:
        return (), ()
    groups = tuple(dict.fromkeys([*run.get_enclosing_groups(spec), *([spec.group.name] if spec.group else [])]))
    return groups, list_ref_groups(run, spec, groups, authority)


def _supersedes(state: State, grant: Grant, run: Run, is_ref_group: bool) -> bool:
    """Compare two runs by the states of their ref, and otherwise by their times of submission."""
    assert run.submission is not None, "only submitted runs have tasks"
    other, authority = state.run(grant.run), state.authority
    if other is not None and (is_ref_group or is_later_state(run, other, authority)):
        is_newer = is_later_state(other, run, authority)
    else:
        is_newer = (grant.order, grant.run) > (run.submission.op.order, run.id)
    return is_newer and state.was_used(grant)


def _shrink_to_fit(value: _V) -> _V | None:
    """Drop the reasons and claims of tasks without a result if the value is too large. None if that is not enough."""
    brief = {key: Ending(item.status) if isinstance(item, Ending) else item for key, item in value.outcomes.items()}
    candidates = (value, replace(value, outcomes=brief))
    return next((item for item in candidates if is_recordable(item)), None)


def is_recordable(value: DecisionValue) -> bool:
    """Return whether other peers would accept an event with a decision for this value."""
    encodable = decided_to_value(value)
    try:
        parse_decided_untrusted(encodable)
    except BadMessage:
        return False
    return len(encode(encodable)) <= VALUE_BYTES_MAX
