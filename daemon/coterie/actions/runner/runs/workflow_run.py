"""Executes the jobs of a whole run, or of one of its tasks, on this machine in dependency order."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import trio

from coterie.actions.runner.jobs.cancellation import Cancellation
from coterie.actions.runner.jobs.contexts import JobAttempt, JobConfig
from coterie.actions.runner.jobs.feature_actions import FindFeatureAction, find_no_action
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.output.step_records import StepResult
from coterie.actions.runner.runs.job_evaluator import JobEvaluator
from coterie.actions.runner.runs.reservation import Reservation
from coterie.actions.runner.runs.run_machine import RunMachine
from coterie.actions.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie.sandbox.kill_switch import KillSwitch
from coterie_protocols.workflow.model import PlannedJob
from coterie_protocols.workflow.planning.run_options import add_environment
from coterie_protocols.workflow.planning.splits import find_shard

if TYPE_CHECKING:
    from coterie.actions.runner.reuse.job_reuse import JobReuse
    from coterie.node.ports.debugger import Debugger
    from coterie.node.ports.job_api import JobApi
    from coterie.node.ports.relay import TokenIssuer


class RunObserver(Protocol):
    """Receives the events of a run in progress."""

    def open_log(self, job: MatrixJob) -> LogWriter:
        """Open the log of a job that is about to start."""
        ...

    def on_job_started(self, job: MatrixJob) -> None:
        """Handle the start of a job."""
        ...

    def on_step_started(self, job: MatrixJob, title: str, depth: int) -> None:
        """Handle the start of a step. `depth` is the number of enclosing composite actions."""
        ...

    def on_step_finished(self, job: MatrixJob, result: StepResult) -> None:
        """Handle a step that finished or was skipped."""
        ...

    def on_job_finished(self, job: MatrixJob) -> None:
        """Handle a finished job, including one that never started. `job.outcome` is set."""
        ...


@dataclass(frozen=True, slots=True)
class RunExecutionRequest:
    """The inputs of a `WorkflowRun`.

    `task` holds the attempt data that all jobs share, and `source` is the tar file of the submitted tree.
    `preset_outcome`, `is_selected`, `reservation` and `competes` are passed to `RunMachine`. `adapt` may modify a job
    before it runs. With a `debugger`, jobs can pause, and a failed job does not cancel the rest of its matrix.
    """

    task: JobAttempt
    workflow: WorkflowInstance
    source: Path | None
    store: ArtifactStore
    preset_outcome: Callable[[MatrixJob], JobOutcome | None] = lambda _: None
    is_selected: Callable[[PlannedJob], bool] = lambda _: True
    adapt: Callable[[PlannedJob], PlannedJob] = lambda job: job
    debugger: "Debugger | None" = None
    reservation: Reservation | None = None
    api: "JobApi | None" = None
    tokens: "TokenIssuer | None" = None
    reuse: "JobReuse | None" = None
    competes: Callable[[MatrixJob], bool] = lambda _: True
    is_single_job: bool = False
    find_feature_action: FindFeatureAction = find_no_action


class WorkflowRun(JobEvaluator):
    """Executes a run. Implements `run_machine.JobDriver`."""

    def __init__(self, request: RunExecutionRequest, jobs: JobRunner, observer: RunObserver) -> None:
        super().__init__(request.task, jobs)
        self._request = request
        self._observer = observer
        self._cancellations: dict[MatrixJob, Cancellation] = {}
        self._nursery: trio.Nursery | None = None
        self.kill_switch = KillSwitch()
        self.machine = RunMachine(
            request.workflow,
            self,
            jobs.settings.jobs_max,
            lambda job: None if self.find_exclusion(job.workflow, job.planned) else request.preset_outcome(job),
            request.is_selected,
            request.reservation,
            allows_fail_fast=request.debugger is None,
            competes=request.competes,
        )

    async def run(self) -> None:
        """Run all jobs. On cancellation, kill the running jobs before exiting.

        Disk errors raise DiskFailed, wrapped in an exception group.
        """
        async with self._jobs.supervisors.hold(), trio.open_nursery() as self._nursery:
            self.machine.start()

    def cancel(self, reason: str) -> None:
        """Cancel the run. Running jobs are interrupted and get a grace period for their `always()` steps."""
        self.machine.cancel(reason)

    def interrupt_jobs(self, reason: str) -> None:
        """Interrupt the running jobs, even those whose `if` holds after a cancellation."""
        for cancellation in self._cancellations.values():
            cancellation.request(reason)

    def start(self, job: MatrixJob) -> None:
        assert self._nursery is not None
        self._cancellations[job] = Cancellation()
        self._observer.on_job_started(job)
        self._nursery.start_soon(self._run_job, job)

    async def _run_job(self, job: MatrixJob) -> None:
        log = self._observer.open_log(job)
        denial = self._check_environment_access(job)
        if denial:
            log.handle_line(f"##[error]{denial}")
            outcome = JobOutcome("failure", denial)
        else:
            request = self._build_job_request(job, self._build_config(job.workflow, job.planned, job.id), log)
            reuse = self._request.reuse
            outcome = await (reuse.run(request, job.workflow) if reuse else self._jobs.run(request))
        del self._cancellations[job]
        self.machine.finish_job(job, outcome)

    def _check_environment_access(self, job: MatrixJob) -> str:
        """Return why this run may not use the job's environment, or "" if it may."""
        if not job.workflow.submission.environments:
            return ""
        from coterie_protocols.workflow.authority.environments import get_denial_reason

        return get_denial_reason(job.workflow.submission, job.planned, self._request.task.approved)

    def _build_job_request(self, job: MatrixJob, config: JobConfig, log: LogWriter) -> JobRequest:
        if splits := job.workflow.submission.splits:
            matrix = [job.workflow.prefix + other.id for other in job.workflow.planned[job.planned.job]]
            shard = find_shard(splits, job.id, matrix, job.workflow.submission.known_skips)
            is_whole_task = self._request.is_single_job and job.workflow.caller is None
            config = replace(config, shard=shard, is_whole_task=is_whole_task)
        return JobRequest(
            config=config,
            job=self._request.adapt(add_environment(job.planned, job.workflow.submission.options)),
            source=self._request.source,
            store=self._request.store,
            log=log,
            report=lambda title, depth: self._observer.on_step_started(job, title, depth),
            on_step=lambda end: self._observer.on_step_finished(job, end),
            cancellation=self._cancellations[job],
            kill_switch=self.kill_switch,
            get_permissions=partial(job.workflow.get_permissions, job.planned),
            cache_access=job.workflow.get_cache_access(job.planned),
            debugger=self._request.debugger,
            api=self._request.api,
            tokens=self._request.tokens,
            find_feature_action=self._request.find_feature_action,
        )

    def interrupt(self, job: MatrixJob, reason: str) -> None:
        self._cancellations[job].request(reason)

    def on_job_finished(self, job: MatrixJob) -> None:
        self._observer.on_job_finished(job)

    def call(self, job: MatrixJob) -> WorkflowInstance:
        """Return the workflow that the job calls. Raise UserError on failure."""
        called = self.open_call(job.workflow, job.planned, job.id)
        called.caller = job
        return called
