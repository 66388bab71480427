"""Builds the ops that record task results, and finds results that are determined without executing the task.

A job can take down every machine that runs it, by exhausting memory or starving the daemon's heartbeats. A killed
daemon cannot report that it was killed, so the next daemon on the same machine releases the claim with `stopped` set.
Once two members have released a claim in this way, the next peer to claim the task records a failure instead of
executing the task. Older releases understand that failure too.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import REASON_CHARS_MAX, Done, Expand, Op, Release, RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.claims.open_tasks import TaskKey
from coterie_protocols.scheduling.claims.workers import is_for_workers
from coterie_protocols.scheduling.finality.run_decisions import NOT_RETRIED
from coterie_protocols.scheduling.lists.jobs import find_dispatcher
from coterie_protocols.scheduling.runs.reruns import get_reused_results
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.tasks.task import ClaimRecord
from coterie_protocols.scheduling.tasks.task_inputs import UNCHECKED, StartInputs
from coterie_protocols.stimuli import TaskResult

KILLED_MEMBERS_MAX: Final = 2


def build_kill_report(claim: ClaimRecord) -> Release:
    """Build the release of a claim whose task was running when the previous daemon was killed."""
    reason = "the daemon was killed while running this job"
    return Release(claim.op.run, claim.op.task, claim.op.attempt, claim.cid, reason, stopped=True)


def build_kill_failure(
    run: Run, task: str, authority: Authority, get_name: Callable[[PeerId], str]
) -> TaskResult | None:
    """Return the failure of a task that has killed too many daemons, or None if it may run again."""
    first_reports: dict[PeerId, Header] = {}
    for header in run.get_kill_reports(task, authority):
        first_reports.setdefault(header.author, header)
    if len(first_reports) < KILLED_MEMBERS_MAX:
        return None
    first_peer, second_peer = list(first_reports)[:KILLED_MEMBERS_MAX]
    reason = (
        f"not retried: the daemons on {get_name(first_peer)} and {get_name(second_peer)} were killed while "
        f"running this job. If the job was not the cause, run it again: coterie rerun {run.id} --failed"
    )
    at_ms = max(header.time_ms for header in first_reports.values())
    return TaskResult("failure", started_ms=at_ms, ended_ms=at_ms, reason=reason)


def build_result_ops(
    claim: ClaimRecord, result: TaskResult, inputs: StartInputs = UNCHECKED, *, after_cancel: bool = False
) -> list[Op]:
    """Return the ops that record the result of an attempt.

    The `expand` of a deferred task comes first, so that no peer sees the result without its matrix combinations.
    """
    if not result.combinations:
        return [replace(_build_done(claim, result, inputs), after_cancel=after_cancel)]
    op = claim.op
    expand = Expand(op.run, op.task, op.attempt, claim.cid, result.combinations)
    if problem := find_op_error(expand):
        reason = f"cannot record its {len(result.combinations)} jobs: {problem}; submit the run with --placement run"
        return [_build_done(claim, TaskResult("failure", log=result.log, reason=reason), inputs)]
    return [expand, _build_done(claim, result, inputs)]


def abandon_claim(
    run: Run, claim: ClaimRecord, reason: str, authority: Authority, partial: TaskResult | None = None
) -> list[Op]:
    """Release the claim of a started task, so that other peers can retry it.

    A granted task fails instead, because it is unknown how much of it was executed. `partial` provides its log. Under
    the older rules, the same applies to an at-most-once worker task.
    """
    grant = run.get_grant(claim.op.task, authority)
    if grant is not None and grant.claim.cid == claim.cid:
        failure = replace(partial or TaskResult("failure"), status="failure", reason=f"{reason}; {NOT_RETRIED}")
        return build_result_ops(claim, failure)
    once = run.submission is not None and run.submission.op.guarantee == "at-most-once" and run.sequence is None
    if once and is_for_workers(run):
        return build_result_ops(
            claim, TaskResult("failure", reason=f"{reason}; not retried because the task is at-most-once")
        )
    return [Release(claim.op.run, claim.op.task, claim.op.attempt, claim.cid, reason)]


def _build_done(claim: ClaimRecord, result: TaskResult, inputs: StartInputs) -> Done:
    return Done(
        run=claim.op.run,
        task=claim.op.task,
        attempt=claim.op.attempt,
        claim=claim.cid,
        status=result.status,
        outputs=result.outputs,
        log=result.log,
        started_ms=result.started_ms,
        ended_ms=result.ended_ms,
        reason=result.reason[:REASON_CHARS_MAX],
        jobs=result.jobs,
        artifacts=result.artifacts,
        caches=result.caches,
        steps=result.steps,
        inputs=inputs.digest,
        without_needs=inputs.without_needs,
        reuse=result.reuse,
        person=result.person,
    )


class PredeterminedResults:
    """Results that need no execution: those that a rerun reuses, and those of tasks that need not or must not start."""

    def __init__(self, state: State, get_name: Callable[[PeerId], str]) -> None:
        self._state = state
        self._get_name = get_name
        self._rerun: tuple[RunId, Mapping[str, TaskResult]] | None = None  # cache for the most recently queried rerun

    def get(self, key: TaskKey) -> TaskResult | None:
        """Return the predetermined result of a task, or None if the task must be executed."""
        run = self._state.run(key[0])
        if run is None or run.submission is None:
            return None
        if not self._state.authority.had_role(run.submission.header, "submit"):
            # Only a decision keeps the run valid, and voters need no `submit` role.
            return TaskResult("cancelled", reason="its submitter did not have the submit role")
        if run.submission.op.rerun is not None:
            if self._rerun is None or self._rerun[0] != run.id:
                self._rerun = (run.id, get_reused_results(run, self._state))
            if (reused := self._rerun[1].get(key[1])) is not None:
                return reused
        return self.get_from_dispatcher(key) or build_kill_failure(run, key[1], self._state.authority, self._get_name)

    def get_from_dispatcher(self, key: TaskKey) -> TaskResult | None:
        """Return the result that a pilot takes from its dispatcher, if that has ended. None for any other task."""
        run = self._state.run(key[0])
        dispatcher = None if run is None else find_dispatcher(run, key[1])
        if run is None or dispatcher is None:
            return None
        view = run.get_view(dispatcher.id, self._state.authority)
        if view.status is None:
            return None
        at_ms = 0 if view.done is None else view.done.op.ended_ms
        return TaskResult(view.status, started_ms=at_ms, ended_ms=at_ms)
