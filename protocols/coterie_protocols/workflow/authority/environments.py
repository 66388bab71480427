"""Enforce the protection rules of deployment environments: allowed branches and tags, and required approvals.

Source: docs.github.com, "Deployments and environments".
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace

from coterie_protocols.clock.ops import Submit, TaskSpec
from coterie_protocols.clock.people import Person
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import InvalidWorkflow, UserError
from coterie_protocols.names import PeerId, Placement
from coterie_protocols.scheduling.authority.approval import (
    GATE_ENVIRONMENTS_MAX,
    NO_SELF_REVIEW,
    Gate,
    is_initiator,
    is_listed,
)
from coterie_protocols.workflow.authority.environment_rules import (
    Rules,
)
from coterie_protocols.workflow.authority.job_authority import JobAuthority, is_protected
from coterie_protocols.workflow.expressions.parser import parse_expression
from coterie_protocols.workflow.expressions.syntax import find_contexts
from coterie_protocols.workflow.expressions.template import OPEN, split_template
from coterie_protocols.workflow.model import Call, PlannedJob, Step, Submission
from coterie_protocols.workflow.planning.deferred_jobs import evaluate_call_arguments, plan_call
from coterie_protocols.workflow.planning.run_options import will_run
from coterie_protocols.workflow.planning.static_contexts import build_static_contexts, build_strategy_context
from coterie_protocols.workflow.planning.task_specs import format_environment
from coterie_protocols.workflow.secrets.secret_usage import ALL, find_secret_usage
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted


def restrict_environments(submission: Submission, authority: JobAuthority) -> Submission:
    """Return the submission with the environment restrictions that its workers must enforce.

    Workers on release 0.1.0 ignore these restrictions, so the steps of each denied job are also replaced with a step
    that fails.
    """
    restricted = {**authority.denied, **dict.fromkeys(authority.approvers, "")}
    if not restricted:
        return submission
    jobs = tuple(
        replace(job, steps=(_build_failing_step(job),))
        if job.steps and restricted.get(_get_environment_name(job))
        else job
        for job in submission.plan.jobs
    )
    plan = replace(submission.plan, jobs=jobs)
    return replace(submission, plan=plan, environments=restricted, approvers=authority.approvers)


def get_denial_reason(submission: Submission, job: PlannedJob, approved: Iterable[str]) -> str:
    """Return the reason why a job cannot use its environment, or an empty string if it can.

    `approved` lists the environments for which the job has been approved.
    """
    name = _get_environment_name(job)
    reason = submission.environments.get(name, submission.environments.get(ALL) if name else None)
    if reason == "" and name not in approved:
        return f"the environment {name} requires approval, and none of its approvers has approved this job"
    return reason or ""


def accepts_approval(approvers: Collection[PeerId], task: StartTask, submission: Submission) -> bool:
    """Return whether a task's approval satisfies an environment's stored list of approvers."""
    is_denied = NO_SELF_REVIEW in approvers and is_self_review(task.approver, task.initiators, submission)
    return is_listed(task.approver, approvers) and not is_denied


def is_self_review(
    approver: PeerId | Person | None, initiators: Collection[PeerId | Person], submission: Submission
) -> bool:
    """Return whether an approver started a run, or may have because the forge did not say who caused its event."""
    if isinstance(approver, Person):
        git = submission.git
        is_actor = approver.id == git.actor_id or approver.login.lower() == git.actor.lower()
        if is_actor or git.has_unknown_actor or is_listed(approver, tuple(map(PeerId, git.upstream_people))):
            return True
    return is_initiator(approver, initiators)


def _build_failing_step(job: PlannedJob) -> Step:
    return Step("__closed", job.position, name="This run cannot use the job's environment", run="exit 1")


def _get_environment_name(job: PlannedJob) -> str:
    return (job.environment or "").lower()


def build_gates(
    submission: Submission, approvers_by_environment: Mapping[str, tuple[PeerId, ...]], split_calls: bool = False
) -> dict[str, Gate]:
    """Return the approval gates by job id. `approvers_by_environment` lists the environments that need approval.

    With `split_calls`, a calling job needs no approval, because the jobs that it calls get their own gates, and a
    gate may be left to the expansion of its job. Raise InvalidWorkflow if no peer can approve all environments of a
    job.
    """
    gates: dict[str, Gate] = {}
    for job in submission.plan.jobs if approvers_by_environment else ():
        if job.call is not None and split_calls:
            continue
        used = find_environments(submission, job)
        names = tuple(name for name in sorted(approvers_by_environment) if name in used or ALL in used)
        if not names:
            continue
        if split_calls and (ALL in used or _has_unknown_group(submission, job)):
            gates[job.id] = Gate(names, (), awaits_expansion=True)
            continue
        approvers = tuple(
            peer
            for peer in approvers_by_environment[names[0]]
            if peer != NO_SELF_REVIEW and all(peer in approvers_by_environment[name] for name in names)
        )
        if not approvers or len(names) > GATE_ENVIRONMENTS_MAX:
            message = f"{submission.plan.file}: the job {job.job} may use the environments {', '.join(names)}"
            raise InvalidWorkflow(
                f"{message}, and no single machine can approve all of them", "specify a single environment for the job"
            )
        prevents_self_review = any(NO_SELF_REVIEW in approvers_by_environment[name] for name in names)
        gates[job.id] = Gate(names, approvers, prevents_self_review=prevents_self_review)
    return gates


def _has_unknown_group(submission: Submission, job: PlannedJob) -> bool:
    if not job.deferred or job.concurrency is not None:
        return False
    workflow, _ = parse_workflow_untrusted(submission.files.get(submission.plan.file, ""))
    return workflow is not None and any(item.key == job.job and "concurrency" in item.nodes for item in workflow.jobs)


def mark_protected_tasks(op: Submit, submission: Submission, rules: Rules) -> Submit:
    """Mark the tasks whose jobs may use a protected environment. A placeholder passes the mark on to its jobs.

    A debug or shadow run is denied those environments. It must not take a turn among the runs that may use them.
    """
    provenance = submission.git.provenance
    by_default = is_protected(None, provenance)
    marks = {name: is_protected(rule, provenance) for name, rule in rules.items()}
    marks[ALL] = by_default or any(marks.values())
    if not marks[ALL] or submission.git.is_debug or submission.git.is_shadow:
        return op
    used = _map_environments(submission, op.tasks, op.placement)

    def mark(task: TaskSpec) -> TaskSpec:
        unprotected = sorted(name for name in used[task.id] if not marks.get(name, by_default))
        if len(unprotected) == len(used[task.id]):
            return task
        name = _get_only_name(used[task.id].difference(unprotected))
        return replace(task, protected=True, environment=name, unprotected=tuple(unprotected) if task.role else ())

    return replace(op, tasks=tuple(map(mark, op.tasks)))


def list_protected_environments(op: Submit, submission: Submission) -> set[str]:
    """Return the environments because of which a run's tasks are protected."""
    used = _map_environments(submission, op.tasks, op.placement)
    return {name for task in op.tasks if task.protected for name in used[task.id] if name not in task.unprotected}


def mark_called_tasks(tasks: Sequence[TaskSpec], called: Submission) -> tuple[TaskSpec, ...]:
    """Mark the tasks of a called workflow that may use an environment. The marks count only in a protected call."""
    used = _map_environments(called, tasks, "job")
    return tuple(
        replace(task, protected=True, environment=_get_only_name(names)) if (names := used[task.id]) else task
        for task in tasks
    )


def _get_only_name(names: set[str]) -> str:
    """Return the `environment` of a task that may use these environments, or "" if it is not known."""
    return format_environment(min(names)) if len(names) == 1 and ALL not in names else ""


def _map_environments(submission: Submission, tasks: Sequence[TaskSpec], placement: Placement) -> dict[str, set[str]]:
    """Return the environments that each task, or the tasks that will replace it, may use."""
    by_id: dict[str, set[str]] = {}
    by_key: dict[str, set[str]] = {}
    for job in submission.plan.jobs:
        if job.deferred or will_run(job, submission.options):
            by_id[job.id] = find_environments(submission, job)
            by_key.setdefault(job.job, set()).update(by_id[job.id])
    if placement == "run":
        return {task.id: set[str]().union(*by_id.values()) for task in tasks}
    return {task.id: by_id.get(task.id, by_key.get(task.job, set()) if task.deferred else set()) for task in tasks}


def find_environments(submission: Submission, job: PlannedJob) -> set[str]:
    """Return the environments used by a job or by the workflows that it calls.

    The result contains ALL if an environment can only be determined at run time.
    """
    if job.call is not None:
        return _find_called_environments(submission, job, job.call)
    if not job.deferred:
        return {job.environment.lower()} if job.environment else set()
    workflow, _ = parse_workflow_untrusted(submission.files.get(submission.plan.file, ""))
    names = [job_file.environment for job_file in workflow.jobs if job_file.key == job.job] if workflow else [OPEN]
    return {ALL if OPEN in name else name.lower() for name in names if name}


def _find_called_environments(submission: Submission, job: PlannedJob, call: Call) -> set[str]:
    contexts = {
        **build_static_contexts(submission),
        "matrix": dict(job.matrix),
        "strategy": build_strategy_context(job.strategy),
    }
    try:
        if not job.deferred and not any(map(_reads_needs, call.with_.values())):
            called = plan_call(submission, job, evaluate_call_arguments(call, contexts))
            return set[str]().union(*(find_environments(called, called_job) for called_job in called.plan.jobs))
    except UserError:
        pass  # the error is reported when the job runs; assume that it can use any environment
    other_sources = (text for name, text in submission.files.items() if name != submission.plan.file)
    return find_secret_usage(other_sources).environments - {""}


def _reads_needs(value: bool | float | str) -> bool:
    """Return whether an argument depends on the `needs` context."""
    if not isinstance(value, str) or OPEN not in value:
        return False
    return any(
        "needs" in find_contexts(parse_expression(part.text)) for part in split_template(value) if part.is_expression
    )
