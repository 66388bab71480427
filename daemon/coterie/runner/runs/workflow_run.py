"""Executes the jobs of a whole run, or of one of its tasks, on this machine in dependency order."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol, cast

import trio

from coterie.ports.tasks import ArtifactStore, LogWriter
from coterie.runner.jobs.cancellation import Cancellation
from coterie.runner.jobs.contexts import JobAttempt, Setting, condition_contexts, needs_context
from coterie.runner.jobs.job import JobOutcome
from coterie.runner.jobs.job_runner import JobRunner, JobWork, skipped
from coterie.runner.output.step_records import StepEnd
from coterie.runner.runs.run_machine import RunMachine
from coterie.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.deferred_jobs import call_arguments, expand_job, plan_call
from coterie_protocols.workflow.expressions import ExpressionError, interpolate
from coterie_protocols.workflow.known_contexts import strategy_context
from coterie_protocols.workflow.model import Json, PlannedJob


class Follower(Protocol):
    """Receives the events of a run in progress."""

    def log(self, job: MatrixJob) -> LogWriter:
        """Open the log of a job that is about to start."""
        ...

    def began(self, job: MatrixJob) -> None:
        """Handle the start of a job."""
        ...

    def step_began(self, job: MatrixJob, title: str, depth: int) -> None:
        """Handle the start of a step. `depth` is the number of enclosing composite actions."""
        ...

    def step_ended(self, job: MatrixJob, result: StepEnd) -> None:
        """Handle a step that finished or was skipped."""
        ...

    def settled(self, job: MatrixJob) -> None:
        """Handle a finished job, including one that never started. `job.outcome` is set."""
        ...


@dataclass(frozen=True, slots=True)
class RunWork:
    """The inputs of a `WorkflowRun`.

    `task` holds what all jobs share, and `source` is the tar file of the submitted tree. `preset_outcome` and
    `is_selected` are passed to `RunMachine`. `adapt` may modify a job before it runs.
    """

    task: JobAttempt
    workflow: WorkflowInstance
    source: Path | None
    store: ArtifactStore
    known: Callable[[MatrixJob], JobOutcome | None] = lambda _: None
    chosen: Callable[[PlannedJob], bool] = lambda _: True
    adapt: Callable[[PlannedJob], PlannedJob] = lambda job: job


class WorkflowRun:
    """Executes a run. Implements `run_machine.JobDriver`."""

    def __init__(self, request: RunWork, jobs: JobRunner, observer: Follower) -> None:
        self._work = request
        self._jobs = jobs
        self._follower = observer
        self._cancellations: dict[MatrixJob, Cancellation] = {}
        self._nursery: trio.Nursery | None = None
        self.machine = RunMachine(request.workflow, self, jobs.settings.jobs_max, request.known, request.chosen)

    async def run(self) -> None:
        """Run all jobs. On cancellation, kill running jobs before exiting. DiskFailed is raised in an exception
        group.
        """
        async with self._jobs.supervisors.held(), trio.open_nursery() as self._nursery:
            self.machine.begin()

    def cancel(self, reason: str) -> None:
        """Cancel the run. Running jobs are interrupted and get a grace period for their `always()` steps."""
        self.machine.cancel(reason)

    # --- JobDriver: execution ---

    def start(self, job: MatrixJob) -> None:
        assert self._nursery is not None
        self._cancellations[job] = Cancellation()
        self._follower.began(job)
        self._nursery.start_soon(self._run_job, job)

    async def _run_job(self, job: MatrixJob) -> None:
        log = self._follower.log(job)
        denial = self._why_closed(job)
        if denial:
            log.line(f"##[error]{denial}")
            outcome = JobOutcome("failure", denial)
        else:
            outcome = await self._jobs.run(self._work_of(job, self._setting(job.workflow, job.planned, job.id), log))
        del self._cancellations[job]
        self.machine.ended(job, outcome)

    def _why_closed(self, job: MatrixJob) -> str:
        """Return why this run may not use the job's environment, or "" if it may."""
        if not job.workflow.submission.environments:
            return ""
        from coterie_protocols.workflow.environments import why_closed

        return why_closed(job.workflow.submission, job.planned, self._work.task.approved)

    def _work_of(self, job: MatrixJob, config: Setting, log: LogWriter) -> JobWork:
        return JobWork(
            setting=config,
            job=self._work.adapt(job.planned),
            source=self._work.source,
            store=self._work.store,
            log=log,
            report=lambda title, depth: self._follower.step_began(job, title, depth),
            on_step=lambda end: self._follower.step_ended(job, end),
            cancellation=self._cancellations[job],
        )

    def interrupt(self, job: MatrixJob, reason: str) -> None:
        self._cancellations[job].request(reason)

    def settled(self, job: MatrixJob) -> None:
        self._follower.settled(job)

    # --- JobDriver: evaluation ---

    def decide(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        """Evaluate the job's `if`. Return None if the job should run, otherwise its outcome."""
        if job.if_ is None and workflow.cancelled is None and workflow.fully_succeeded.issuperset(job.needs_jobs):
            return None
        return skipped(self._setting(workflow, job, job.id), job, workflow.cancelled is not None)

    def expand(self, workflow: WorkflowInstance, key: str) -> Sequence[PlannedJob]:
        """Expand a deferred job's matrix. Raise UserError on failure."""
        needs = {need: workflow.results[need] for need in workflow.planned[key][0].needs_jobs}
        return expand_job(workflow.submission, key, needs_context(needs))

    def call(self, job: MatrixJob) -> WorkflowInstance:
        """Return the workflow that the job calls. Raise UserError on failure."""
        call, workflow = job.planned.call, job.workflow
        assert call is not None
        try:
            config = self._setting(workflow, job.planned, job.id)
            contexts = _call_contexts(config, job.planned)
            submission = plan_call(workflow.submission, job.planned, call_arguments(call, contexts))
            values = workflow.values
            if call.secrets is not None:
                secret_contexts = {**contexts, "secrets": cast(Json, dict(config.secrets))}
                passed_secrets = {
                    name.upper(): interpolate(template, secret_contexts) for name, template in call.secrets.items()
                }
                values = replace(values, secrets={**values.secrets, "": passed_secrets})
        except ExpressionError as error:
            raise UserError(f"{call.uses}: {error}") from None
        return WorkflowInstance(submission, values, job)

    def outputs(self, workflow: WorkflowInstance) -> dict[str, str]:
        """Evaluate the outputs of a called workflow. Raise UserError on failure."""
        templates = workflow.submission.plan.interface.outputs
        if not templates:
            return {}
        any_job = workflow.submission.plan.jobs[0]
        contexts = condition_contexts(self._setting(workflow, any_job, any_job.id), any_job.job)
        contexts["jobs"] = needs_context(workflow.results)
        try:
            return {name: interpolate(template, contexts) for name, template in templates.items()}
        except ExpressionError as error:
            raise UserError(str(error)) from None

    def _setting(self, workflow: WorkflowInstance, job: PlannedJob, id_: str) -> Setting:
        needs = {need: workflow.results[need] for need in job.needs_jobs}
        task = replace(self._work.task, task=id_, needs=needs, ancestors=workflow.ancestors_of(job))
        secrets, variables, masker = workflow.values.general()
        if workflow.caller is not None:
            masker = self._work.workflow.values.general()[2]
            for value in secrets.values():
                masker.add(value)
        config = self._jobs.setting(task, workflow.submission)
        config = replace(config, secrets=secrets, variables=variables, masker=masker)
        return workflow.values.in_environment(config, job)


def _call_contexts(config: Setting, job: PlannedJob) -> dict[str, Json]:
    contexts = condition_contexts(config, job.job)
    contexts["matrix"] = cast(Json, dict(job.matrix)) if job.matrix else None
    contexts["strategy"] = strategy_context(job.strategy)
    return contexts
