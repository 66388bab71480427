"""Predicts which jobs a run would start, by simulating it as if every job succeeded."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final

from coterie.local.execute import build_run_work
from coterie.local.prediction.machine import Machine, get_search_path
from coterie.local.prediction.obstacle import Obstacle
from coterie.local.preflight import Capabilities, InspectedJob, find_obstacles, find_undelivered_events
from coterie.local.preparation import PreparedRun
from coterie.local.request import RunRequest
from coterie.local.resume import ReusableOutcomes
from coterie.local.standalone_settings import LocalLabels, load_standalone_settings
from coterie.local.store.run_file import SavedRun
from coterie.ports.tasks import LogWriter
from coterie.runner.jobs.job_outcome import JobOutcome
from coterie.runner.jobs.job_runner import JobRunner
from coterie.runner.jobs.runner_settings import RunnerSettings
from coterie.runner.output.step_records import StepResult
from coterie.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie.runner.runs.workflow_run import WorkflowRun
from coterie_protocols.workflow.expressions import find_contexts, parse_expression, to_condition_source
from coterie_protocols.workflow.model import PlannedJob
from coterie_protocols.workflow.secret_validation import TOKEN_NAME

SCHEMA: Final = "coterie.dry-run/1"


@dataclass(frozen=True, slots=True)
class JobForecast:
    """The prediction for one job: whether it runs, and the reason."""

    job: str
    runs: bool
    why: str
    labels: tuple[str, ...]
    needs: tuple[str, ...]
    steps: tuple[str, ...]


def forecast_run(prepared: PreparedRun, run: SavedRun) -> tuple[list[JobForecast], list[Obstacle]]:
    """Return a forecast for each job in start order, and what will not work on this machine.

    Jobs of a called workflow follow their caller.
    """
    dry_run = _DryRun(prepared, run)
    return dry_run.forecast(), dry_run.find_obstacles(run.request)


def _needs_rejected_job(job: MatrixJob) -> bool:
    """Return whether a dependency holds back a job. In a dry run, only a job that lacks a label is cancelled."""
    ancestors = job.workflow.get_ancestor_results(job.planned).values()
    return not job.planned.if_ and any(ancestor.result == "cancelled" for ancestor in ancestors)


class _NullObserver:
    """A run observer that ignores all events."""

    def open_log(self, job: MatrixJob) -> LogWriter:
        raise AssertionError(f"{job.id} must not start in a dry run")

    def on_job_started(self, job: MatrixJob) -> None: ...
    def on_step_started(self, job: MatrixJob, title: str, depth: int) -> None: ...
    def on_step_finished(self, job: MatrixJob, end: StepResult) -> None: ...
    def on_job_finished(self, job: MatrixJob) -> None: ...


class _DryRun(WorkflowRun):
    def __init__(self, prepared: PreparedRun, run: SavedRun) -> None:
        jobs = JobRunner(run.directory, RunnerSettings(jobs_max=1))
        self._settings = load_standalone_settings()
        self._labels = LocalLabels(run.request.labels, self._settings.containers, run.request.as_act)
        super().__init__(build_run_work(prepared, run, None, self._labels), jobs, _NullObserver())
        self._undecided: dict[int, str] = {}
        """Reasons why a job cannot be evaluated yet, by `id()` of the job."""
        self._started: list[MatrixJob] = []
        self._reusable = ReusableOutcomes(run)

    def forecast(self) -> list[JobForecast]:
        self.machine.start()
        while self._started:
            self.machine.finish_job(self._started.pop(0), JobOutcome("success"))
        return [self._forecast_job(job) for job in self.machine.iter_jobs()]

    def find_obstacles(self, request: RunRequest) -> list[Obstacle]:
        """Inspect the jobs that the forecast did not skip, and those that only a missing label holds back."""
        isolation = replace(self._settings.isolation, level=request.isolation or self._settings.isolation.level)
        settings = replace(self._settings, isolation=isolation)
        capabilities = Capabilities(
            find_missing_labels=self._labels.find_missing,
            skips_other_platforms=request.skips_other_platforms,
            skipped_actions=self._settings.actions.skipped,
            machine=Machine(settings, request.env.get("PATH") or get_search_path(settings)),
            label_fix="if this machine is suitable, add --label {}",
            token_fix="" if TOKEN_NAME in request.secrets else f"add --secret {TOKEN_NAME}",
        )
        jobs = [
            InspectedJob(
                job.id, job.planned, job.workflow.submission, permissions=job.workflow.get_permissions(job.planned)
            )
            for job in self.machine.iter_jobs()
            if job.outcome.status != "skipped" or _needs_rejected_job(job)
        ]
        return [
            *find_obstacles(jobs, capabilities, Path(request.tree)),
            *find_undelivered_events([self.machine.top.submission.plan]),
        ]

    def start(self, job: MatrixJob) -> None:
        self._started.append(job)

    def decide(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        if (
            job.if_
            and "needs" in find_contexts(parse_expression(to_condition_source(job.if_)))
            and not self._has_needed_outputs(workflow, job)
        ):
            self._undecided[id(job)] = f"if {job.if_}: evaluated after {', '.join(job.needs_jobs)}"
            return None
        return super().decide(workflow, job)

    def expand(self, workflow: WorkflowInstance, key: str) -> Sequence[PlannedJob]:
        waiting = workflow.planned[key][0]
        if self._has_needed_outputs(workflow, waiting):
            return super().expand(workflow, key)
        job = replace(waiting, deferred=False)
        self._undecided[id(job)] = f"its matrix or labels are evaluated after {', '.join(waiting.needs_jobs)}"
        return [job]

    def _has_needed_outputs(self, workflow: WorkflowInstance, job: PlannedJob) -> bool:
        """Return whether an earlier attempt provides the outputs of all the job's dependencies."""
        return all(self._reusable.is_fully_reusable(workflow, need) for need in job.needs_jobs)

    def _forecast_job(self, job: MatrixJob) -> JobForecast:
        planned, outcome = job.planned, job.outcome
        is_reused = self._reusable.find_outcome(job) is not None
        if is_reused:
            reason = "already succeeded"
        elif outcome.status != "success":
            reason = outcome.reason
        elif planned.call is not None:
            reason = f"calls {planned.call.uses}"
        else:
            reason = self._undecided.get(id(planned)) or self._explain_labels(planned)
        runs = outcome.status == "success" and not is_reused
        steps = tuple(step.name or step.uses or (step.run or "").strip().split("\n")[0] for step in planned.steps)
        return JobForecast(job.id, runs, reason, planned.labels, planned.needs_jobs, steps)

    def _explain_labels(self, job: PlannedJob) -> str:
        return ", ".join(f"{label}: {self._labels.explain_match(label)}" for label in job.labels)


def build_forecast_document(
    run: SavedRun, jobs: Sequence[JobForecast], obstacles: Sequence[Obstacle]
) -> dict[str, Any]:
    """Return the forecast as a JSON document with stable keys."""
    entries = [
        {"id": job.job, "runs": job.runs, "why": job.why, "labels": job.labels, "needs": job.needs, "steps": job.steps}
        for job in jobs
    ]
    return {"schema": SCHEMA, "file": run.request.file, "jobs": entries, "obstacles": [*map(asdict, obstacles)]}
