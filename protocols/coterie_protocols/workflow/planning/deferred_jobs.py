"""Plan deferred jobs during a run: expand their matrices and plan the workflows that they call."""

from collections.abc import Mapping
from dataclasses import replace
from typing import cast

from coterie_protocols.errors import InvalidWorkflow, UserError
from coterie_protocols.names import LABELS_MAX
from coterie_protocols.workflow.diagnostics import UnplannableWorkflow
from coterie_protocols.workflow.expressions.template import evaluate_template
from coterie_protocols.workflow.model import Call, Json, PlannedJob, Submission
from coterie_protocols.workflow.planning.calls import format_workflow_ref, resolve_call
from coterie_protocols.workflow.planning.inputs import resolve_call_inputs
from coterie_protocols.workflow.planning.matrix_jobs import Dependencies, plan_matrix_jobs
from coterie_protocols.workflow.planning.pending_values import hide_pending
from coterie_protocols.workflow.planning.plan import plan_jobs, read_workflow
from coterie_protocols.workflow.planning.run_options import lacks_platform
from coterie_protocols.workflow.planning.static_contexts import build_static_contexts, build_strategy_context
from coterie_protocols.workflow.run_metadata import RunMetadata


def expand_job(submission: Submission, job_key: str, needs: Mapping[str, Json]) -> tuple[PlannedJob, ...]:
    """Expand a deferred job into its matrix jobs, given its `needs` context. Every peer gets the same result.

    Raise UnplannableWorkflow if `needs` leads to an invalid matrix, label or name.
    """
    plan = submission.plan
    deferred_job = next(job for job in plan.jobs if job.job == job_key)
    workflow, diagnostics, _ = read_workflow(plan.file, submission.files[plan.file])
    job = next(job for job in workflow.jobs if job.key == job_key)
    dependencies = Dependencies(deferred_job.needs, deferred_job.needs_jobs, deferred_job.stage)
    matrix_jobs = plan_matrix_jobs(
        diagnostics, job, dependencies, {**build_static_contexts(submission), "needs": dict(needs)}
    )
    if diagnostics.failed:
        raise UnplannableWorkflow(plan.file, diagnostics.problems)
    return tuple(add_called_labels(submission, matrix_job) for matrix_job in matrix_jobs)


def evaluate_call_arguments(call: Call, contexts: Mapping[str, Json]) -> dict[str, Json]:
    """Evaluate the inputs that a job passes to a called workflow, in the job's `contexts`.

    Raise ExpressionError if an input cannot be evaluated.
    """
    return {
        name: evaluate_template(hide_pending(value, contexts), contexts) if isinstance(value, str) else value
        for name, value in call.with_.items()
    }


def plan_call(submission: Submission, job: PlannedJob, arguments: Mapping[str, Json]) -> Submission:
    """Plan a reusable workflow call. Return a copy of the submission with the called workflow's plan and inputs.

    The event, payload, variables, files and the workflow fields of the `github` context remain those of the caller.
    Raise UnplannableWorkflow if the called workflow has errors, and InvalidWorkflow if the arguments do not match its
    declared inputs.
    """
    assert job.call is not None
    name = resolve_call(job.call.uses, submission.plan.file)
    if name not in submission.files:
        raise InvalidWorkflow(f"the reusable workflow {name} was not submitted with the run")
    workflow, diagnostics, needs = read_workflow(name, submission.files[name], submission.files)
    contexts = build_static_contexts(submission)
    inputs = resolve_call_inputs(workflow.interface.inputs, arguments, contexts)
    plan = plan_jobs(name, workflow, diagnostics, needs, {**contexts, "inputs": cast(Json, inputs)})
    caller_metadata = RunMetadata(workflow=submission.plan.name, workflow_ref=format_workflow_ref(submission))
    return replace(submission, plan=plan, inputs=inputs, git=caller_metadata | submission.git)


def add_called_labels(submission: Submission, job: PlannedJob) -> PlannedJob:
    """Give a calling job the labels of all jobs in the called workflow, for runs in which one peer runs them all.

    Labels that depend on results that are not available yet are omitted. Raise InvalidWorkflow if there are too many
    labels.
    """
    if job.call is None or job.deferred:
        return job
    contexts = {
        **build_static_contexts(submission),
        "matrix": dict(job.matrix),
        "strategy": build_strategy_context(job.strategy),
    }
    try:
        called = plan_call(submission, job, evaluate_call_arguments(job.call, contexts))
    except UserError:  # the error is reported when the job runs
        return job
    called_jobs = (
        add_called_labels(called, called_job)
        for called_job in called.plan.jobs
        if not lacks_platform(called_job, called.options)
    )
    labels = tuple(dict.fromkeys(label for called_job in called_jobs for label in called_job.labels))
    if len(labels) > LABELS_MAX:
        message = f"{called.plan.file}: its jobs require {len(labels)} labels in total; the limit for one peer is"
        raise InvalidWorkflow(f"{message} {LABELS_MAX}", "call a workflow whose jobs require fewer distinct labels")
    return replace(job, labels=labels)
