"""Evaluates the conditions, matrices and calls of a run's jobs, without running anything."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import cast

from coterie.actions.runner.jobs.contexts import (
    PENDING_TOKEN,
    JobAttempt,
    JobConfig,
    build_condition_contexts,
    build_needs_context,
)
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.runs.run_machine import NOT_SELECTED
from coterie.actions.runner.runs.workflow_instance import WorkflowInstance
from coterie.actions.runner.steps.conditions import build_needs_functions, decide_step
from coterie_protocols.errors import UserError
from coterie_protocols.names import CALL_SEPARATOR, Status, qualify_name
from coterie_protocols.results import NO_MACHINE, WITHHELD, format_unmet_need
from coterie_protocols.workflow.authority.job_authority import SHADOW_CONDITION, SHADOW_REASON
from coterie_protocols.workflow.expressions import ExpressionError, interpolate
from coterie_protocols.workflow.model import Json, PlannedJob
from coterie_protocols.workflow.planning.cleanup_jobs import may_run_after_cancellation
from coterie_protocols.workflow.planning.deferred_jobs import evaluate_call_arguments, expand_job, plan_call
from coterie_protocols.workflow.planning.run_options import lacks_platform, matches_matrix
from coterie_protocols.workflow.planning.static_contexts import build_strategy_context
from coterie_protocols.workflow.secrets.secret_validation import TOKEN_NAME


class JobEvaluator:
    """The evaluating half of `run_machine.JobDriver`. `task` holds the attempt data that all jobs share."""

    def __init__(self, task: JobAttempt, jobs: JobRunner) -> None:
        self._task = task
        self._jobs = jobs

    def decide(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        """Evaluate the job's `if`. Return None if the job should run, otherwise its outcome."""
        if job.if_ or workflow.cancelled is not None or not workflow.fully_succeeded.issuperset(job.needs_jobs):
            config, results = self._build_config(workflow, job, job.id), workflow.get_condition_results(job)
            needs = {need: results[need] for need in job.needs_jobs}
            task = replace(config.task, needs=needs, ancestors={key: need.result for key, need in results.items()})
            evaluate = partial(_evaluate_job_condition, replace(config, task=task), job, workflow.prefix)
            if outcome := evaluate(workflow.cancelled is not None):
                has_failure = any(need.result == "failure" for need in results.values())
                # A job that would have run without the cancellation counts as cancelled, as one that was queued does.
                if workflow.cancelled is None or (may_run_after_cancellation(job.if_, has_failure) and evaluate(False)):
                    return outcome
                return JobOutcome("cancelled", workflow.cancelled)
        is_withheld = workflow.is_incomplete(job) and workflow.may_publish(job)
        return JobOutcome("skipped", WITHHELD) if is_withheld else None

    def find_exclusion(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        """Return the outcome of a matrix combination that the run's options leave out, or None."""
        options = workflow.submission.options
        if not matches_matrix(job, options):
            return JobOutcome("skipped", NOT_SELECTED)
        return JobOutcome("skipped", NO_MACHINE) if lacks_platform(job, options) else None

    def expand(self, workflow: WorkflowInstance, key: str) -> Sequence[PlannedJob]:
        """Expand a deferred job's matrix. Raise UserError on failure."""
        needs = {need: workflow.get_step_result(need) for need in workflow.planned[key][0].needs_jobs}
        return expand_job(workflow.submission, key, build_needs_context(needs))

    def open_call(self, workflow: WorkflowInstance, job: PlannedJob, id_: str) -> WorkflowInstance:
        """Evaluate the inputs and secrets of a call, and plan the called workflow. Raise UserError on failure."""
        call = job.call
        assert call is not None
        config = self._build_config(workflow, job, id_)
        try:
            contexts = _build_call_contexts(config, job)
            submission = plan_call(workflow.submission, job, evaluate_call_arguments(call, contexts))
            values = workflow.values
            if call.secrets is not None:
                values = values.replace_secrets(*_pass_secrets(config, job, call.secrets))
        except ExpressionError as error:
            raise UserError(config.masker.mask(f"{call.uses}: {error}")) from None
        return WorkflowInstance(submission, values, (workflow, job), id_ + CALL_SEPARATOR)

    def evaluate_outputs(self, workflow: WorkflowInstance) -> dict[str, str]:
        """Evaluate the outputs of a called workflow. Raise UserError on failure."""
        templates = workflow.submission.plan.interface.outputs
        if not templates:
            return {}
        any_job = workflow.submission.plan.jobs[0]
        contexts = build_condition_contexts(self._build_config(workflow, any_job, any_job.id), any_job.job)
        contexts["jobs"] = build_needs_context(workflow.results)
        try:
            return {name: interpolate(template, contexts) for name, template in templates.items()}
        except ExpressionError as error:
            raise UserError(str(error)) from None

    def _build_config(self, workflow: WorkflowInstance, job: PlannedJob, id_: str) -> JobConfig:
        needs = {need: workflow.get_step_result(need) for need in job.needs_jobs}
        task = replace(self._task, task=id_, needs=needs)
        secrets, variables, masker = workflow.values.get_defaults()
        config = self._jobs.build_config(task, workflow.submission)
        config = replace(
            config, secrets=secrets, variables=variables, masker=masker, token_secrets=workflow.values.token_secrets
        )
        return workflow.values.apply_environment(config, job)


def _pass_secrets(
    config: JobConfig, job: PlannedJob, templates: Mapping[str, str]
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the secrets of a called workflow, and those that change when one of its jobs gets a token."""

    def evaluate(caller: JobConfig) -> dict[str, str]:
        contexts = {**_build_call_contexts(caller, job), "secrets": cast(Json, dict(caller.secrets))}
        return {name.upper(): interpolate(template, contexts) for name, template in templates.items()}

    secrets = evaluate(config)
    if token := config.secrets.get(TOKEN_NAME):
        # In a coterie, called jobs get tokens of their own, which `permissions` can limit.
        return secrets if config.task.owners else {TOKEN_NAME: token, **secrets}, {}
    pending = evaluate(config.with_token(PENDING_TOKEN))
    return secrets, {name: text for name, text in pending.items() if PENDING_TOKEN in text}


def _build_call_contexts(config: JobConfig, job: PlannedJob) -> dict[str, Json]:
    contexts = build_condition_contexts(config, job.job)
    contexts["matrix"] = cast(Json, dict(job.matrix)) if job.matrix else None
    contexts["strategy"] = build_strategy_context(job.strategy)
    return contexts


def _evaluate_job_condition(config: JobConfig, job: PlannedJob, prefix: str, cancelled: bool) -> JobOutcome | None:
    """Evaluate a job's `if`. Return None if the job should run, otherwise its outcome.

    `prefix` starts the job IDs of the job's workflow, and `cancelled` indicates whether the run has been cancelled.
    """
    if job.if_ == SHADOW_CONDITION:
        return JobOutcome("skipped", SHADOW_REASON)
    needs = config.task.needs
    results: dict[str, Status] = {**config.task.ancestors, **{key: need.result for key, need in needs.items()}}
    try:
        decision = decide_step(
            job.if_, build_condition_contexts(config, job.job), build_needs_functions(results, cancelled)
        )
    except ExpressionError as error:
        return JobOutcome("failure", f"if: {error}")
    if decision.holds:
        return None
    unmet = None if job.if_ else next((key for key in (*needs, *results) if results[key] != "success"), None)
    return JobOutcome("skipped", decision.reason if unmet is None else format_unmet_need(qualify_name(prefix, unmet)))
