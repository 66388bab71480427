"""Approval of pull requests from forks. None of a fork's workflows is planned or run until its commit is approved.

The request is a run with one job that waits at an approval gate, so the commands, statuses and notifications for
approvals apply to it. One approval covers all workflows of one head commit. The requests of a pull request are recorded
like the states of a ref, so that the voters choose among those of several pollers, and none replaces a later one.

A newer commit or a closure withdraws a request, unless a workflow runs on `closed`, which is then all that it covers.
An approval of a commit that is no longer the head starts nothing. Approvals need no quorum, so a commit can run while
an approver who is cut off rejects it. If the rejection counts in the end, no further job starts.
"""

from dataclasses import replace

from coterie.cluster.runs.fork_requests import Decision, find_request_key, get_decision_to_act_on, list_withdrawn
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.generated_workflows import build_approval_workflow
from coterie.forge.repositories.recorder import ChangeRecorder
from coterie_protocols.clock.ops import Submit
from coterie_protocols.errors import NotAllowed
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE, APPROVAL_JOB, APPROVERS_MAX, Gate
from coterie_protocols.scheduling.authority.trust import FORK_GATE
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.planning.task_specs import format_placeholder_id


def find_request(workflows: CommitWorkflows, number: int, head: str) -> Run | None:
    """Return the run that requests approval for a head commit, unless it was withdrawn."""
    runs = workflows.starter.node.runs
    return runs.find_by_trigger(find_request_key(runs, workflows.repository.id, number, head))


async def request_approval(
    workflows: CommitWorkflows, recorder: ChangeRecorder, event: RepositoryEvent
) -> tuple[Decision, Run | None]:
    """Return the decision about an event's head commit and its request, asking if necessary. May raise UserError.

    There is no request if this poll may be outdated. The next poll then asks.
    """
    node, head = workflows.starter.node, get_string_at(event.payload, "pull_request", "head", "sha")
    if find_request(workflows, event.pull_request, head) is None:
        subject = f"approval/{event.pull_request}"
        if withdrawn := list_withdrawn(node.runs, workflows.repository.id, event.pull_request, head):
            recorder.note_withdrawal(subject, withdrawn[-1].id)
        if not recorder.may_record(subject, {}):
            return "pending", None
        if not await recorder.record(subject, {}, [await _build_request(workflows, event, head)]):
            return "pending", None
    run = find_request(workflows, event.pull_request, head)
    provenance = run and node.coterie.repositories.get_provenance(run)
    if run is None or not provenance or not provenance.is_fetched:  # its submitter chose the approvers
        raise NotAllowed(
            f"the approval of pull request #{event.pull_request} was not requested by an authorized poller",
            "push a new commit to the pull request",
        )
    return get_decision_to_act_on(run, node), run


async def _build_request(workflows: CommitWorkflows, event: RepositoryEvent, head: str) -> Submit:
    node, number = workflows.starter.node, event.pull_request
    members = node.members
    admins = [member for member in members.find_with_role("admin") if members.may(member, "work")]
    gate = Gate((FORK_GATE,), tuple(dict.fromkeys((node.me, *admins)))[:APPROVERS_MAX])
    # The run has no source tree and executes only a generated step, so it is trusted and needs no strict sandbox.
    # Its payload omits the head's repository, branch and author, which would mark it as untrusted.
    details: dict[str, Json] = {key: get_string_at(event.payload, "pull_request", key) for key in ("title", "html_url")}
    payload: dict[str, Json] = {"number": number, "pull_request": {**details, "head": {"sha": head}}}
    event = replace(event, name="pull_request", ref=f"refs/pull/{number}/merge", is_fork=False)
    author = get_string_at(event.payload, "pull_request", "user", "login")  # who asks, whoever has pushed
    event = event.caused_by({"login": author})
    text = build_approval_workflow(workflows.repository.id, number, head)
    request = workflows.build_request(APPROVAL_FILE, {APPROVAL_FILE: text}, event)
    request = replace(request, payload={"repository": request.payload["repository"], **payload})
    trigger_key = find_request_key(node.runs, workflows.repository.id, number, head)
    op = await workflows.starter.registry.submitter.build_op(
        request, None, trigger_key, workflows.build_provenance(event)
    )
    placeholder = replace(op.tasks[0], id=format_placeholder_id(APPROVAL_JOB), labels=gate.to_labels(), deferred=True)
    return replace(op, tasks=(placeholder,))
