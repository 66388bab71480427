"""Makes a rerun ask the current approvers of its environments, so that an earlier run can be deployed again."""

from collections.abc import Collection
from dataclasses import replace

from coterie_protocols.clock.ops import Submit, TaskSpec
from coterie_protocols.scheduling.authority.approval import NO_SELF_REVIEW, get_gate, join_approvers
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.authority.environment_rules import Rules
from coterie_protocols.workflow.authority.environments import build_gates
from coterie_protocols.workflow.authority.job_authority import derive_authority
from coterie_protocols.workflow.authority.repository_scope import scope_tasks
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.task_specs import build_task_specs, format_placeholder_id
from coterie_protocols.workflow.secrets.secret_usage import ALL


def renew_approvers(
    op: Submit, submission: Submission, shared: Rules, previous: Run, repeated: Collection[str]
) -> tuple[Submit, Submission]:
    """Return the op and the plan with the approvers of the `shared` rules, which the job's machine will enforce.

    Only the `repeated` tasks of the `previous` run get new gates, because the others must match their reused results.
    May raise InvalidWorkflow, as a new run would.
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
    required = build_gates(submission, submission.approvers, submission.options.has_rules_v3)
    gated_jobs = {job.job for job in submission.plan.jobs if job.id in required}
    planned = scope_tasks(build_task_specs(submission.plan, "job", required, submission.options), submission)
    gates = {task.id: task for task in planned if get_gate(task)}

    def renew(task: TaskSpec) -> TaskSpec:
        replacements = previous.get_replacements(task.id) if task.deferred else ()
        if not any(name in repeated for name in (task.id, *replacements)):
            return task
        if task.deferred and not get_gate(task):
            # The gate must not take this placeholder's ID, because a reused result would skip the approval.
            expands_to_gates = task.job in gated_jobs and not task.role and submission.options.has_rules_v3
            return replace(task, role="nested") if expands_to_gates else task
        if (gate := gates.get(task.id if task.deferred else format_placeholder_id(task.id))) is None:
            return task
        return replace(gate, protected=task.protected, environment=task.environment, unprotected=task.unprotected)

    return replace(op, tasks=tuple(map(renew, op.tasks))), submission
