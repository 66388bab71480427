"""Predicts which jobs a run would start, by simulating it as if every job succeeded."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from coterie.local.performing import run_work
from coterie.local.preparation import Prepared
from coterie.local.resume import KeptOutcomes
from coterie.local.standalone_settings import Labels, standalone_settings
from coterie.local.store.run_file import KeptRun
from coterie.ports.tasks import LogWriter
from coterie.runner.jobs.job import JobOutcome
from coterie.runner.jobs.job_runner import JobRunner, RunnerSettings
from coterie.runner.output.step_records import StepEnd
from coterie.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie.runner.runs.workflow_run import WorkflowRun
from coterie_protocols.workflow.expressions import condition_source, contexts_used, parse_expression
from coterie_protocols.workflow.model import PlannedJob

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


def forecast(prepared: Prepared, run: KeptRun) -> list[JobForecast]:
    """Return a forecast for each job in start order. Jobs of a called workflow follow their caller."""
    return _DryRun(prepared, run).forecast()


class _SilentFollower:
    """A run observer that ignores all events."""

    def log(self, job: MatrixJob) -> LogWriter:
        raise AssertionError(f"{job.id} must not start in a dry run")

    def began(self, job: MatrixJob) -> None: ...
    def step_began(self, job: MatrixJob, title: str, depth: int) -> None: ...
    def step_ended(self, job: MatrixJob, end: StepEnd) -> None: ...
    def settled(self, job: MatrixJob) -> None: ...


class _DryRun(WorkflowRun):
    def __init__(self, prepared: Prepared, run: KeptRun) -> None:
        jobs = JobRunner(run.folder, RunnerSettings(jobs_max=1))
        self._labels = Labels(run.request.labels, standalone_settings().containers, run.request.as_act)
        super().__init__(run_work(prepared, run, None, self._labels), jobs, _SilentFollower())
        self._open: dict[int, str] = {}
        """Reasons why a job cannot be evaluated yet, by `id()` of the job."""
        self._started: list[MatrixJob] = []
        self._kept = KeptOutcomes(run)

    def forecast(self) -> list[JobForecast]:
        self.machine.begin()
        while self._started:
            self.machine.ended(self._started.pop(0), JobOutcome("success"))
        return [self._forecast_of(job) for job in self.machine.jobs()]

    def start(self, job: MatrixJob) -> None:
        self._started.append(job)

    def decide(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        if (
            job.if_
            and "needs" in contexts_used(parse_expression(condition_source(job.if_)))
            and not self._known(workflow, job)
        ):
            self._open[id(job)] = f"if {job.if_}: evaluated after {', '.join(job.needs_jobs)}"
            return None
        return super().decide(workflow, job)

    def expand(self, workflow: WorkflowInstance, key: str) -> Sequence[PlannedJob]:
        waiting = workflow.planned[key][0]
        if self._known(workflow, waiting):
            return super().expand(workflow, key)
        job = replace(waiting, deferred=False)
        self._open[id(job)] = f"its matrix or labels are evaluated after {', '.join(waiting.needs_jobs)}"
        return [job]

    def _known(self, workflow: WorkflowInstance, job: PlannedJob) -> bool:
        """Return whether an earlier attempt provides the outputs of all the job's dependencies."""
        return all(self._kept.has_all_of(workflow, need) for need in job.needs_jobs)

    def _forecast_of(self, job: MatrixJob) -> JobForecast:
        planned, outcome = job.planned, job.outcome
        is_reused = self._kept.of(job) is not None
        if is_reused:
            reason = "already succeeded"
        elif outcome.status != "success":
            reason = outcome.reason
        elif planned.call is not None:
            reason = f"calls {planned.call.uses}"
        else:
            reason = self._open.get(id(planned)) or self._served(planned)
        runs = outcome.status == "success" and not is_reused
        steps = tuple(step.name or step.uses or (step.run or "").strip().split("\n")[0] for step in planned.steps)
        return JobForecast(job.id, runs, reason, planned.labels, planned.needs_jobs, steps)

    def _served(self, job: PlannedJob) -> str:
        return ", ".join(f"{label}: {self._labels.why(label)}" for label in job.labels)


def forecast_document(run: KeptRun, jobs: Sequence[JobForecast]) -> dict[str, Any]:
    """Return the forecast as a JSON document with stable keys."""
    entries = [
        {"id": job.job, "runs": job.runs, "why": job.why, "labels": job.labels, "needs": job.needs, "steps": job.steps}
        for job in jobs
    ]
    return {"schema": SCHEMA, "file": run.request.file, "jobs": entries}
