"""Describes an attempt at a task from the clock alone, so that any member can evaluate it as its holder does."""

from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.scheduling.authority.approval import get_approval, get_approver, get_gate, is_fork_request
from coterie_protocols.scheduling.authority.requesters import get_person, list_all_initiators
from coterie_protocols.scheduling.claims.task_facts import list_requesters
from coterie_protocols.scheduling.runs.reruns import get_run_attempt
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.tasks.task import ClaimRecord


def describe_attempt(state: State, run: Run, claim: ClaimRecord) -> StartTask:
    """Return the inputs of a claim's attempt, without `account` and `worker`, which only its holder knows."""
    return describe_task(state, run, claim.op.task, claim.op.attempt, claim.cid)


def describe_task(state: State, run: Run, task: str, attempt: int, claim: Cid) -> StartTask:
    """Like `describe_attempt`, but the attempt need not have been claimed."""
    authority = state.authority
    assert run.submission is not None, "a known run has a submission"
    op, spec = run.submission.op, run.specs[task]
    approval, grant = get_approval(run, task, authority), run.get_grant(task, authority)
    cancel = run.get_workflow_cancel(spec, authority)
    return StartTask(
        run=run.id,
        task=task,
        job=spec.job,
        attempt=attempt,
        claim=claim,
        placement=op.placement,
        workflow=op.workflow,
        event=op.event,
        submitter=run.submission.header.author,
        plan=op.plan,
        source=op.source,
        inputs=op.inputs,
        needs=run.get_need_results(spec, authority),
        ancestors=run.get_ancestor_results(spec, authority),
        run_attempt=get_run_attempt(run),
        approved=() if approval is None or is_fork_request(run) else approval[0].environments,
        deferred=spec.deferred,
        gate=get_gate(spec) is not None,
        owners=tuple(dict.fromkeys((*state.get_owners(run), *list_requesters(op)))),
        fencing_token=None if grant is None else grant.position,
        approver=get_approver(run, task, authority),
        person=get_person(run, state),
        initiators=() if approval is None else list_all_initiators(run, state),
        first_run=get_first_run(run),
        role=spec.role,
        callers=run.get_callers(spec),
        cancellation=None if cancel is None else cancel.reason,
        omissions=run.get_omissions(spec, authority),
        called_outcomes=run.get_called_outcomes(spec, authority),
    )
