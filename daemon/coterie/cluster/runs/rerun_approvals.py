"""Makes a rerun ask the current approvers of its environments, so that an earlier run can be deployed again."""

from collections.abc import Collection
from dataclasses import replace

from coterie_protocols.clock.ops import Submit, TaskSpec
from coterie_protocols.scheduling.approval import NO_SELF_REVIEW, get_gate, join_approvers
from coterie_protocols.scheduling.run import Run
from coterie_protocols.workflow.environment_rules import Rules
from coterie_protocols.workflow.environments import build_gates
from coterie_protocols.workflow.job_authority import derive_authority
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.repository_scope import scope_tasks
from coterie_protocols.workflow.secret_usage import ALL
from coterie_protocols.workflow.task_specs import build_task_specs, format_placeholder_id


def renew_approvers(
    op: Submit, submission: Submission, shared: Rules, previous: Run, repeated: Collection[str]
) -> tuple[Submit, Submission]:
    """Return the op and the plan with the approvers of the `shared` rules, which the job's machine will enforce.

    Only the `repeated` tasks of the `previous` run get new gates, because the others must match their reused results.
    """
    specs = (previous.specs[task] for task in repeated)
    if op.placement != "job" or not any(spec.environment or spec.protected or get_gate(spec) for spec in specs):
        return op, submission
    approvers = dict(submission.approvers)
    for name in derive_authority(submission.event, submission.payload, submission.git, shared).approvers:
        if not submission.environments.get(name, submission.environments.get(ALL)):  # a denial stays
            prevents_self_review = shared[name].prevent_self_review or NO_SELF_REVIEW in approvers.get(name, ())
            approvers[name] = join_approvers(shared[name].approvers, prevents_self_review)
    if not approvers:
        return op, submission
    environments = {**dict.fromkeys(approvers, ""), **submission.environments}
    submission = replace(submission, approvers=approvers, environments=environments)
    gates = _plan_gates(submission)

    def renew(task: TaskSpec) -> TaskSpec:
        # A gate must not take the ID of another kind of placeholder, whose reused result would skip the approval.
        gate = gates.get(task.id if get_gate(task) else "" if task.deferred else format_placeholder_id(task.id))
        replacements = previous.get_replacements(task.id) if task.deferred else ()
        if gate is None or not any(name in repeated for name in (task.id, *replacements)):
            return task
        return replace(gate, protected=task.protected, environment=task.environment, unprotected=task.unprotected)

    return replace(op, tasks=tuple(map(renew, op.tasks))), submission


def _plan_gates(submission: Submission) -> dict[str, TaskSpec]:
    """Return the gates that a new run would have, by ID. May raise InvalidWorkflow, as that run would."""
    gates = build_gates(submission, submission.approvers, submission.options.has_rules_v3)
    tasks = scope_tasks(build_task_specs(submission.plan, "job", gates, submission.options), submission)
    return {task.id: task for task in tasks if get_gate(task)}
