"""Approval gates: tasks that wait for approval. Their labels name the deployment environments and the approvers.

A gate is a deferred task. No machine offers a gate's labels, so no machine claims a gate automatically, even if it runs
a release that does not support approvals. An approver approves by claiming the gate. The job then replaces the gate,
just as matrix combinations replace any other deferred task.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.names import LABELS_MAX, PeerId

if TYPE_CHECKING:  # standalone runs must not have to import the clock
    from coterie_protocols.clock.ops import TaskSpec
    from coterie_protocols.membership.authority import Authority
    from coterie_protocols.scheduling.run import Run
    from coterie_protocols.scheduling.task import DoneRecord, TaskView
    from coterie_protocols.stimuli import ApprovalDecided

APPROVERS_MAX: Final = 16
GATE_ENVIRONMENTS_MAX: Final = LABELS_MAX - APPROVERS_MAX
"""The maximum number of environments that one gate can name."""
APPROVAL_FILE: Final = "fork-approval"
"""The workflow file of a run that only requests approval for a pull request from a fork."""
APPROVAL_JOB: Final = "approve"
_ENVIRONMENT: Final = "approval:"
_APPROVER: Final = "approver:"


@dataclass(frozen=True, slots=True)
class Gate:
    """A required approval: one of `approvers` must allow the task to use `environments`.

    A gate `awaits_expansion` if its job's environment or concurrency group is still unknown.
    """

    environments: tuple[str, ...]
    approvers: tuple[PeerId, ...]
    awaits_expansion: bool = False

    def to_labels(self) -> tuple[str, ...]:
        """Encode the gate as task labels."""
        return (*(_ENVIRONMENT + name for name in self.environments), *(_APPROVER + peer for peer in self.approvers))


def get_gate(task: "TaskSpec") -> Gate | None:
    """Return the gate that a task represents, or None if it is not a gate."""
    if not task.deferred or not task.labels:
        return None
    environments = tuple(label.removeprefix(_ENVIRONMENT) for label in task.labels if label.startswith(_ENVIRONMENT))
    approvers = tuple(PeerId(label.removeprefix(_APPROVER)) for label in task.labels if label.startswith(_APPROVER))
    return Gate(environments, approvers) if environments else None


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
    return (gate, done) if done is not None and done.header.author in gate.approvers else None


def has_unevaluated_condition(task: "TaskView") -> bool:
    """Return whether a task is a gate whose job may still be skipped. The first attempt evaluates the job's `if`."""
    return task.spec.conditional and task.state.attempt == 1 and get_gate(task.spec) is not None


def must_evaluate_condition(run: "Run", task: "TaskView", me: PeerId, authority: "Authority") -> bool:
    """Return whether the local peer must evaluate the job's `if` before approval is requested.

    The submitter of the run evaluates the condition. If the submitter lacks the `work` role, each approver does so
    instead.
    """
    gate = get_gate(task.spec)
    if gate is None or run.submission is None or not has_unevaluated_condition(task):
        return False
    submitter = run.submission.header.author
    return submitter == me or (not authority.has_role(submitter, "work") and me in gate.approvers)


def check_decision(run: "Run | None", task: str, me: PeerId, authority: "Authority") -> None:
    """Raise UserError if the local peer cannot approve or reject the task."""
    if run is None or task not in run.specs:
        raise NotFound(f"no such task: {task!r}", "see: coterie workflow list")
    gate = get_gate(run.specs[task])
    if gate is None:
        raise UserError(f"{task} is not waiting for approval", f"see: coterie workflow status {run.id}")
    if me not in gate.approvers:
        message = (
            f"this machine may not approve {task}: it is not an approver of the environment "
            f"{', '.join(gate.environments)}"
        )
        raise NotAllowed(message, f"see: coterie workflow status {run.id}")
    if not authority.has_role(me, "work"):
        raise NotAllowed(
            "this peer cannot approve because it does not have the work role", "ask an admin for the work role"
        )
    if status := run.get_view(task, authority).status:
        raise UserError(f"{task} has already finished: {status}", f"run it again: coterie workflow rerun {run.id}")


def format_decision(request: "ApprovalDecided") -> str:
    """Format the decision and its comment for other members."""
    verdict = "rejected" if request.reject else "approved"
    return f"{verdict}: {request.comment}" if request.comment else verdict
