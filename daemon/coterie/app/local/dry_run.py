"""Predicts which jobs a run would start, by simulating it as if every job succeeded."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from coterie.actions.runner.jobs.contexts import build_needs_context
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.actions.runner.output.step_records import StepResult
from coterie.actions.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie.actions.runner.runs.workflow_run import WorkflowRun
from coterie.app.local.execute import build_run_work
from coterie.app.local.obstacle import Obstacle
from coterie.app.local.preparation import PreparedRun
from coterie.app.local.resume import ReusableOutcomes
from coterie.app.local.standalone_settings import LocalLabels, load_standalone_settings
from coterie.app.local.store.run_file import SavedRun
from coterie.features import load_entries
from coterie.node.ports.tasks import LogWriter
from coterie_protocols.workflow.expressions import has_status_function, parse_expression, to_condition_source
from coterie_protocols.workflow.model import Json, PlannedJob
from coterie_protocols.workflow.planning.deferred_jobs import expand_job
from coterie_protocols.workflow.planning.pending_values import PENDING, hide_pending, reads_pending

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
    dry_run = DryRun(prepared, run)
    jobs, inspectors = dry_run.forecast(), load_entries(lambda feature: feature.obstacles)
    return jobs, [obstacle for inspect in inspectors for obstacle in inspect(dry_run)]


class _NullObserver:
    """A run observer that ignores all events."""

    def open_log(self, job: MatrixJob) -> LogWriter:
        raise AssertionError(f"{job.id} must not start in a dry run")

    def on_job_started(self, job: MatrixJob) -> None: ...
    def on_step_started(self, job: MatrixJob, title: str, depth: int) -> None: ...
    def on_step_finished(self, job: MatrixJob, end: StepResult) -> None: ...
    def on_job_finished(self, job: MatrixJob) -> None: ...


class DryRun(WorkflowRun):
    """A run whose jobs succeed without starting."""

    def __init__(self, prepared: PreparedRun, run: SavedRun) -> None:
        jobs = JobRunner(run.directory, RunnerSettings(jobs_max=1))
        self.request, self.settings = run.request, load_standalone_settings()
        self.labels = LocalLabels(
            run.request.labels, self.settings.containers, run.request.as_act, self.settings.volumes
        )
        work = replace(build_run_work(prepared, run, None, self.labels), competes=self._is_certain)
        super().__init__(work, jobs, _NullObserver())
        self._pending: set[str] = set()
        """The keys of the jobs whose outputs are unknown."""
        self._undecided: set[str] = set()
        """The keys of the jobs whose `if` reads an unknown value. They are assumed to run."""
        self._conditional: set[str] = set()
        """The undecided jobs and their dependents."""
        self._started: list[MatrixJob] = []
        self._reusable = ReusableOutcomes(run)

    def forecast(self) -> list[JobForecast]:
        self.machine.start()
        while self._started:
            self.machine.finish_job(self._started.pop(0), JobOutcome("success"))
        return [self._forecast_job(job) for job in self.machine.iter_jobs()]

    def start(self, job: MatrixJob) -> None:
        self._started.append(job)
        self._pending.add(job.key)

    def decide(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        source, key = to_condition_source(job.if_ or ""), workflow.prefix + job.job
        if any(workflow.prefix + need in self._conditional for need in job.needs_jobs):
            self._conditional.add(key)
        if source and reads_pending(source, self._build_contexts(workflow, job)):
            self._undecided.add(key)
            self._conditional.add(key)
            job = replace(job, if_="always()" if has_status_function(parse_expression(source)) else None)
        return super().decide(workflow, job)

    def expand(self, workflow: WorkflowInstance, key: str) -> Sequence[PlannedJob]:
        """The job remains deferred if it needs a pending value."""
        return expand_job(workflow.submission, key, self._build_needs(workflow, workflow.planned[key][0]))

    def open_call(self, workflow: WorkflowInstance, job: PlannedJob, id_: str) -> WorkflowInstance:
        call, contexts = job.call, self._build_contexts(workflow, job)
        assert call is not None
        with_ = {name: hide_pending(it, contexts) if isinstance(it, str) else it for name, it in call.with_.items()}
        secrets = call.secrets and {name: hide_pending(text, contexts) for name, text in call.secrets.items()}
        return super().open_call(workflow, replace(job, call=replace(call, with_=with_, secrets=secrets)), id_)

    def evaluate_outputs(self, workflow: WorkflowInstance) -> dict[str, str]:
        if PENDING in workflow.submission.inputs.values() or any(job.key in self._pending for job in workflow.jobs):
            assert workflow.caller is not None
            self._pending.add(workflow.caller.key)
            return {}
        return super().evaluate_outputs(workflow)

    def _build_needs(self, workflow: WorkflowInstance, job: PlannedJob) -> dict[str, Json]:
        needs = build_needs_context({need: workflow.get_step_result(need) for need in job.needs_jobs})
        return {need: PENDING if workflow.prefix + need in self._pending else value for need, value in needs.items()}

    def _build_contexts(self, workflow: WorkflowInstance, job: PlannedJob) -> dict[str, Json]:
        """Return the contexts that can have pending values."""
        matrix = dict.fromkeys(("matrix", "strategy"), PENDING) if job.deferred else {}
        return {"needs": self._build_needs(workflow, job), "inputs": dict(workflow.submission.inputs), **matrix}

    def _is_certain(self, job: MatrixJob) -> bool:
        """Jobs that may exclude each other by their conditions must not cancel each other in a concurrency group."""
        return self._conditional.isdisjoint(other.key for other in (job, *job.list_callers()))

    def _forecast_job(self, job: MatrixJob) -> JobForecast:
        planned, outcome = job.planned, job.outcome
        is_reused = self._reusable.find_outcome(job) is not None
        if is_reused:
            reason = "already succeeded"
        elif outcome.status != "success":
            reason = outcome.reason
        elif job.key in self._undecided:
            reason = f"if {planned.if_}: evaluated after {', '.join(job.list_needs())}"
        elif planned.deferred:
            reason = f"its matrix or labels are evaluated after {', '.join(job.list_needs())}"
        elif planned.call is not None:
            reason = f"calls {planned.call.uses}"
        else:
            reason = self._explain_labels(planned)
        runs = outcome.status == "success" and not is_reused
        steps = tuple(step.name or step.uses or (step.run or "").strip().split("\n")[0] for step in planned.steps)
        return JobForecast(job.id, runs, reason, planned.labels, planned.needs_jobs, steps)

    def _explain_labels(self, job: PlannedJob) -> str:
        return ", ".join(f"{label}: {self.labels.explain_match(label)}" for label in job.labels)


def build_forecast_document(
    run: SavedRun, jobs: Sequence[JobForecast], obstacles: Sequence[Obstacle]
) -> dict[str, Any]:
    """Return the forecast as a JSON document with stable keys."""
    entries = [
        {"id": job.job, "runs": job.runs, "why": job.why, "labels": job.labels, "needs": job.needs, "steps": job.steps}
        for job in jobs
    ]
    return {"schema": SCHEMA, "file": run.request.file, "jobs": entries, "obstacles": [*map(asdict, obstacles)]}
