"""Approval gates: tasks that wait for approval. Their labels name the deployment environments and the approvers.

A gate is a deferred task. No machine offers a gate's labels, so no machine claims a gate automatically, even if it runs
a release that does not support approvals. An approver approves by claiming the gate. The job then replaces the gate,
just as matrix combinations replace any other deferred task.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coterie_protocols.clock.people import Person, name_forge_approver
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.names import LABELS_MAX, PeerId
from coterie_protocols.scheduling.authority.vouching import get_vouched_person, may_vouch

if TYPE_CHECKING:  # standalone runs must not have to import the clock
    from coterie_protocols.clock.ops import TaskSpec
    from coterie_protocols.membership.authority import Authority
    from coterie_protocols.scheduling.runs.run import Run
    from coterie_protocols.scheduling.tasks.task import DoneRecord, TaskView
    from coterie_protocols.stimuli import ApprovalDecided

APPROVERS_MAX: Final = 16
GATE_ENVIRONMENTS_MAX: Final = LABELS_MAX - APPROVERS_MAX
"""The maximum number of environments that one gate can name."""
APPROVAL_FILE: Final = "fork-approval"
"""The workflow file of a run that only requests approval for a pull request from a fork."""
APPROVAL_JOB: Final = "approve"
NO_SELF_REVIEW: Final = PeerId("no-self-review")
"""In a list of approvers, excludes those that started the run.

Like users and teams, it takes the place of a peer ID. Older releases thus pass it on, and accept nobody for it.
"""
SELF_REVIEW_DENIED: Final = "the environment does not let anyone approve a deployment that they started"
KEPT_EXPANSION: Final = "kept from the previous attempt"
"""The reason of a placeholder's result that a rerun keeps. Any worker records it unasked, so it approves nothing."""
_ENVIRONMENT: Final = "approval:"
_APPROVER: Final = "approver:"


@dataclass(frozen=True, slots=True)
class Gate:
    """A required approval: one of `approvers` must allow the task to use `environments`.

    `approvers` has members, users and teams (see `clock.people`).
    A gate `awaits_expansion` if its job's environment or concurrency group is still unknown.
    """

    environments: tuple[str, ...]
    approvers: tuple[PeerId, ...]
    awaits_expansion: bool = False
    prevents_self_review: bool = False

    def to_labels(self) -> tuple[str, ...]:
        """Encode the gate as task labels."""
        approvers = join_approvers(self.approvers, self.prevents_self_review)
        return (*(_ENVIRONMENT + name for name in self.environments), *(_APPROVER + peer for peer in approvers))


def join_approvers(approvers: Iterable[PeerId], prevents_self_review: bool) -> tuple[PeerId, ...]:
    """Return a list of approvers as it is stored and transmitted."""
    return (*approvers, NO_SELF_REVIEW) if prevents_self_review else tuple(approvers)


def split_approvers(entries: Collection[PeerId]) -> tuple[tuple[PeerId, ...], bool]:
    """The inverse of `join_approvers`."""
    return tuple(entry for entry in entries if entry != NO_SELF_REVIEW), NO_SELF_REVIEW in entries


def is_listed(approver: PeerId | Person | None, approvers: Collection[PeerId]) -> bool:
    return any(map(approver.matches, approvers)) if isinstance(approver, Person) else approver in approvers


def is_initiator(approver: PeerId | Person | None, initiators: Collection[PeerId | Person]) -> bool:
    return any(map(approver.is_same, initiators)) if isinstance(approver, Person) else approver in initiators


def is_fork_request(run: "Run") -> bool:
    """Return whether a run is a poller's request to approve a fork's commit. Pollers ignore its reruns.

    Any submitter can imitate one, so this must never grant anything to the run's own jobs.
    """
    return run.origin is not None and run.origin.trigger_key is not None and run.origin.file[1] == APPROVAL_FILE


def may_decide(run: "Run", gate: Gate, approver: PeerId | Person | None) -> bool:
    """Return whether a gate names an approver. For a fork, the vouching member has checked for write access instead."""
    return is_listed(approver, gate.approvers) or (isinstance(approver, Person) and is_fork_request(run))


def get_gate(task: "TaskSpec") -> Gate | None:
    """Return the gate that a task represents, or None if it is not a gate."""
    if not task.deferred or not task.labels:
        return None
    environments = tuple(label.removeprefix(_ENVIRONMENT) for label in task.labels if label.startswith(_ENVIRONMENT))
    entries = [PeerId(label.removeprefix(_APPROVER)) for label in task.labels if label.startswith(_APPROVER)]
    approvers, prevents_self_review = split_approvers(entries)
    return Gate(environments, approvers, prevents_self_review=prevents_self_review) if environments else None


def get_pending_approvals(run: "Run", authority: "Authority") -> "tuple[tuple[TaskSpec, Gate], ...]":
    """Return the tasks of a run that are waiting only for an approval."""
    gates = [(spec, gate) for spec in run.specs.values() if (gate := get_gate(spec)) is not None]
    return tuple((spec, gate) for spec, gate in gates if run.get_view(spec.id, authority).ready)


def get_approval(run: "Run", task: str, authority: "Authority") -> "tuple[Gate, DoneRecord] | None":
    """Return the gate that a task replaced, and the result with which an approver approved the gate."""
    gate_spec = run.replaced_tasks.get(task)
    gate = None if gate_spec is None else get_gate(gate_spec)
    if gate_spec is None or gate is None:
        return None
    done = run.get_task_state(gate_spec.id, authority).done
    if done is None or done.op.reason == KEPT_EXPANSION:
        return None
    return (gate, done) if may_decide(run, gate, get_decider(done, authority)) else None


def get_approver(run: "Run", task: str, authority: "Authority") -> PeerId | Person | None:
    """Return the member or person that approved a task."""
    approval = get_approval(run, task, authority)
    return None if approval is None else get_decider(approval[1], authority)


def get_decider(done: "DoneRecord", authority: "Authority") -> PeerId | Person | None:
    """Return who decided a gate. A decision in a person's name never counts as that of the member that wrote it."""
    return done.header.author if done.op.person is None else get_vouched_person(done.header, done.op, authority)


def has_unevaluated_condition(task: "TaskView") -> bool:
    """Return whether a task is a gate whose job may still be skipped. The first attempt evaluates the job's `if`."""
    return task.spec.conditional and task.state.attempt == 1 and get_gate(task.spec) is not None


def must_evaluate_condition(run: "Run", task: "TaskView", me: PeerId, authority: "Authority") -> bool:
    """Return whether the local peer must evaluate the job's `if` before approval is requested.

    The submitter of the run evaluates the condition. If the submitter lacks the `work` role, each approver does so
    instead, and so does each member that could vouch for a person among them.
    """
    gate = get_gate(task.spec)
    if gate is None or run.submission is None or not has_unevaluated_condition(task):
        return False
    submitter = run.submission.header.author
    is_approver = me in gate.approvers or (any(map(name_forge_approver, gate.approvers)) and may_vouch(me, authority))
    return submitter == me or (not authority.has_role(submitter, "work") and is_approver)


def check_decision(
    run: "Run | None",
    request: "ApprovalDecided",
    me: PeerId,
    authority: "Authority",
    initiators: Collection[PeerId | Person],
) -> None:
    """Raise UserError if the local peer, or the request's person, cannot approve or reject the task."""
    task, approver = request.task, request.person or me
    if run is None or task not in run.specs:
        raise NotFound(f"no such task: {task!r}", "see: coterie list")
    gate = get_gate(run.specs[task])
    if gate is None:
        raise UserError(f"{task} is not waiting for approval", f"see: coterie status {run.id}")
    if not may_decide(run, gate, approver):
        name = request.person.login if request.person else "this machine"
        message = f"{name} may not approve {task}: it is not an approver of the environment "
        raise NotAllowed(message + ", ".join(gate.environments), f"see: coterie status {run.id}")
    if gate.prevents_self_review and not request.reject and is_initiator(approver, initiators):
        raise NotAllowed(SELF_REVIEW_DENIED, "ask another approver")
    if not authority.has_role(me, "work"):
        raise NotAllowed(
            "this machine cannot approve because it does not have the work role", "ask an admin for the work role"
        )
    if status := run.get_view(task, authority).status:
        raise UserError(f"{task} has already finished: {status}", f"run it again: coterie rerun {run.id}")


def format_decision(request: "ApprovalDecided") -> str:
    """Format the decision and its comment for other members."""
    verdict = "rejected" if request.reject else "approved"
    verdict += f" by {request.person.login}" if request.person and request.reject else ""
    return f"{verdict}: {request.comment}" if request.comment else verdict
