"""Runs the daemon's tasks on this machine (ports.tasks.Runner)."""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import assert_never

from coterie.ports.blobs import Blobs
from coterie.ports.tasks import ArtifactStore, LogWriter
from coterie.runner.containers.engine import Engine, NoEngine
from coterie.runner.jobs.contexts import JobAttempt, build_needs_context
from coterie.runner.jobs.job import JobOutcome
from coterie.runner.jobs.job_runner import JobRunner, RunnerSettings, evaluate_job_condition
from coterie.runner.output.logs import PrefixedJobLog
from coterie.runner.output.step_records import StepRecords, StepResult
from coterie.runner.plans import CachedPlan, RunPlanCache, decrypt_run_values
from coterie.runner.runs.workflow_instance import MatrixJob, RunValues, WorkflowInstance
from coterie.runner.runs.workflow_run import RunExecutionRequest, WorkflowRun
from coterie.sandbox.isolation.isolation import Isolation
from coterie.sandbox.processes.tracking import kill_orphans
from coterie.system.disk import DiskFailed, translate_disk_errors
from coterie.system.exception_groups import find_user_error
from coterie_protocols.clock.ops import OUTPUTS_MAX, TASKS_MAX, JobReport, Status
from coterie_protocols.effects import NeedResult, StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import SigningKey
from coterie_protocols.policy import DeniedByPolicy, TaskFacts, find_policy_violation
from coterie_protocols.scheduling.long_outputs import resolve_long_outputs, split_outputs
from coterie_protocols.scheduling.step_records import JobSteps, decode_steps_untrusted
from coterie_protocols.scheduling.task_facts import get_job_tags
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.calls import get_declared_outputs
from coterie_protocols.workflow.deferred_jobs import expand_job
from coterie_protocols.workflow.model import Expr, PlannedJob, Submission
from coterie_protocols.workflow.secret_usage import ScopedValues
from coterie_protocols.workflow.task_specs import build_task_spec, format_placeholder_id

SharedValueResolver = Callable[[StartTask, Submission, ScopedValues], tuple[Submission, ScopedValues]]


class LocalRunner:
    """Runs tasks under `work_dir`. `wall_ms` returns Unix milliseconds, and `key` decrypts the secrets of runs."""

    def __init__(
        self,
        work_dir: Path,
        blobs: Blobs,
        settings: RunnerSettings,
        wall_ms: Callable[[], int],
        key: SigningKey | None = None,
    ) -> None:
        self._work_dir = work_dir
        self._blobs = blobs
        self._plans = RunPlanCache(blobs)
        self._jobs = JobRunner(work_dir, settings)
        self._wall_ms = wall_ms
        self._key = key
        self.resolve_shared_values: SharedValueResolver = lambda _, submission, secrets: (submission, secrets)
        """Applies the shared secrets and environment rules. The daemon sets it once its replica exists."""
        self._running: dict[Cid, WorkflowRun] = {}

    def ready(self) -> AbstractAsyncContextManager[Isolation]:
        """Return a context that keeps supervisors ready, which saves each task a Python startup.

        Entering it raises IsolationFailed if the required isolation is unavailable.
        """
        return self._jobs.prepare()

    async def find_engine(self) -> Engine | None:
        """Return this machine's container engine, or None if there is none."""
        try:
            return await self._jobs.engines.find()
        except NoEngine:
            return None

    async def clean(self) -> int:
        """Kill the processes and remove the files that an earlier daemon left behind. Call this before `run`.

        Return the number of processes that were killed.
        """
        with translate_disk_errors(self._work_dir):
            self._work_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        killed = await kill_orphans(self._jobs.tracking)
        await self._jobs.clean()
        self._jobs.settings.actions.clean(self._wall_ms() / 1000)
        return killed

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        """Run a task and return its result. On cancellation, kill the whole process tree before exiting.

        Errors in the workflow become a failed result with a reason. Raise DiskFailed on disk errors, and NotARecipient
        or DeniedByPolicy if another peer must run the task.
        """
        started_ms = self._wall_ms()
        try:
            plan = self._plans.read(task.plan)
            workflow = self._load_workflow(task, plan)
        except BadMessage as error:
            result = TaskResult("failure", reason=f"cannot read the plan: {error}")
        else:
            observer = _TaskObserver(log, report, self._wall_ms, is_single_job=task.placement == "job")
            match task.placement:
                case "job":
                    result = await self._run_job(task, workflow, observer, store)
                case "run":
                    result = await self._run_workflow(task, workflow, observer, store)
                case _:
                    assert_never(task.placement)
            result = replace(result, steps=self._store_records(observer.records, log))
        return replace(result, started_ms=started_ms, ended_ms=self._wall_ms())

    def _load_workflow(self, task: StartTask, plan: CachedPlan) -> WorkflowInstance:
        """Check the policy and return the workflow with the task's secrets and variables.

        A gate task, which represents a job that is waiting for approval, skips the policy check and gets no secrets.
        """
        if task.gate:
            return WorkflowInstance(plan.submission, RunValues(variables=plan.submission.variables))
        self._enforce_policy(task, plan)
        values = decrypt_run_values(plan.submission, task.submitter, self._key)
        submission, secrets = self.resolve_shared_values(task, plan.submission, values.secrets)
        return WorkflowInstance(submission, replace(values, secrets=secrets))

    def _enforce_policy(self, task: StartTask, plan: CachedPlan) -> None:
        """Check the policy against the plan, and raise DeniedByPolicy if the policy denies the task.

        This second check is needed because the claim relied on facts that the submitter declared. The submitter is not
        rechecked, because the clock proves its identity.
        """
        plan_facts = plan.get_facts(task.placement)
        actions = (plan_facts.actions or {}).get(task.job, ())
        tags = get_job_tags(plan_facts, task.job)
        facts = TaskFacts(
            (),
            plan.submission.event,
            frozenset(),
            plan_facts.repository,
            plan_facts.ref,
            actions,
            steps=False,
            tags=tags,
        )
        if reason := find_policy_violation(self._jobs.settings.policy, facts):
            raise DeniedByPolicy(reason)

    async def _run_job(
        self, task: StartTask, workflow: WorkflowInstance, observer: "_TaskObserver", store: ArtifactStore
    ) -> TaskResult:
        """Run a single job. The task supplies the results of the run's other jobs."""
        planned = workflow.planned.get(task.job)
        if planned is None:
            return TaskResult("failure", reason=f"the plan has no job {task.job!r}")
        needs = {need: resolve_long_outputs(result, self._read_step_records) for need, result in task.needs.items()}
        task = replace(task, needs={need: _order_outputs(workflow, need, result) for need, result in needs.items()})
        workflow.restrict_to_job(task.job, task.needs, task.ancestors)
        if represented := _select_represented_jobs(task, planned):
            return self._expand(task, workflow, represented, observer)
        request = RunExecutionRequest(
            JobAttempt.from_task(task),
            workflow,
            self._get_source_path(task),
            store,
            is_selected=lambda job: job.id == task.task,
        )
        await self._execute(request, observer)
        [job] = workflow.jobs
        status, reason = job.outcome.status, job.outcome.reason
        if job.outcome.tolerated and isinstance(job.planned.continue_on_error, Expr):
            # Other peers only see a literal `continue-on-error`, so an expression must be applied here.
            status, reason = "success", f"failure allowed by continue-on-error: {reason}"
        if len(job.outcome.outputs) > OUTPUTS_MAX:
            problem = (
                f"the job has {len(job.outcome.outputs)} outputs; at most {OUTPUTS_MAX} can be passed to other machines"
            )
            observer.write_line(f"##[error]{problem}")
            return TaskResult("failure", reason=problem, jobs=observer.get_reports())
        outputs, observer.records.long_outputs[job.id] = split_outputs(job.outcome.outputs)
        return TaskResult(status, outputs, reason=reason, jobs=observer.get_reports())

    def _expand(
        self, task: StartTask, workflow: WorkflowInstance, planned: Sequence[PlannedJob], observer: "_TaskObserver"
    ) -> TaskResult:
        """Expand a deferred task's matrix.

        The result holds the matrix jobs that replace the task, or the reason why there are none.
        """
        placeholder, matrix_jobs = planned[0], tuple(planned)
        outcome = evaluate_job_condition(
            self._jobs.build_config(JobAttempt.from_task(task), workflow.submission), placeholder
        )
        if outcome is None:
            try:
                if placeholder.deferred:
                    matrix_jobs = expand_job(workflow.submission, placeholder.job, build_needs_context(task.needs))
            except UserError as error:
                outcome = JobOutcome("failure", error.message)
            else:
                names = ", ".join(matrix_job.id for matrix_job in matrix_jobs)
                observer.write_line(
                    f"{names}: waiting for approval" if task.gate else f"{placeholder.job} expanded to {names}"
                )
                return TaskResult(
                    "success", combinations=tuple(build_task_spec(matrix_job) for matrix_job in matrix_jobs)
                )
        observer.write_line(f"{outcome.status}: {outcome.reason}")
        return TaskResult(outcome.status, reason=outcome.reason)

    async def _run_workflow(
        self, task: StartTask, workflow: WorkflowInstance, observer: "_TaskObserver", store: ArtifactStore
    ) -> TaskResult:
        run = await self._execute(
            RunExecutionRequest(JobAttempt.from_task(task), workflow, self._get_source_path(task), store), observer
        )
        status = run.machine.get_status()
        return TaskResult(status, reason=observer.get_reason(status), jobs=observer.get_reports())

    async def _execute(self, request: RunExecutionRequest, observer: "_TaskObserver") -> WorkflowRun:
        run = self._running[request.task.claim] = WorkflowRun(request, self._jobs, observer)
        try:
            await run.run()
        except BaseExceptionGroup as group:
            raise find_user_error(group) or group from None
        finally:
            del self._running[request.task.claim]
        return run

    def interrupt(self, claim: Cid, reason: str) -> bool:
        """Cancel a task gracefully, as GitHub does: `always()` and `cancelled()` steps run for a grace period.

        Return False if the task is not running.
        """
        run = self._running.get(claim)
        if run is not None:
            run.cancel(reason)
        return run is not None

    def _store_records(self, records: StepRecords, log: LogWriter) -> Cid | None:
        """Store the step records and return their CID. A full disk does not change the task's result."""
        document = records.serialize()
        try:
            return None if document is None else self._blobs.put(document)
        except DiskFailed as error:
            if any(records.long_outputs.values()):
                raise  # dependent jobs need these outputs
            log.handle_line(f"##[warning]cannot store the step results: {error.message}")
            return None

    def _read_step_records(self, blob: Cid) -> tuple[JobSteps, ...]:
        """Return the step records in another peer's blob, or no records if the blob is invalid."""
        try:
            return decode_steps_untrusted(self._blobs.read_bytes(blob))
        except BadMessage:
            return ()

    def _get_source_path(self, task: StartTask) -> Path | None:
        return None if task.source is None else self._blobs.get_path(task.source)


class _TaskObserver:
    """Reports a run's progress to the daemon (`workflow_run.RunObserver`).

    If the task has several jobs, each log line is prefixed with its job.
    """

    def __init__(
        self, log: LogWriter, report: Callable[[str], None], wall_ms: Callable[[], int], is_single_job: bool
    ) -> None:
        self.reports: list[JobReport] = []
        self.records = StepRecords(wall_ms)
        self._log = log
        self._report = report
        self._wall_ms = wall_ms
        self._is_single_job = is_single_job
        self._started_ms: dict[str, int] = {}
        self._first_reasons: dict[Status, str] = {}

    def write_line(self, text: str) -> None:
        """Write a line to the task's log."""
        self._log.handle_line(text)

    def open_log(self, job: MatrixJob) -> LogWriter:
        """Return the writer through which `job` writes to the task's log."""
        return self._log if self._is_task(job) else PrefixedJobLog(self._log, job.id)

    def on_job_started(self, job: MatrixJob) -> None:
        """Record the job's start time."""
        self._started_ms[job.id] = self._wall_ms()
        if not self._is_task(job):
            self._report(job.id)

    def on_step_started(self, job: MatrixJob, title: str, depth: int) -> None:
        """Report the top-level steps of a single-job task."""
        if self._is_task(job) and not depth:
            self._report(title)

    def on_step_finished(self, job: MatrixJob, result: StepResult) -> None:
        self.records.record(job.id, result)

    def on_job_finished(self, job: MatrixJob) -> None:
        """Record the job's outcome, to be published in the Merkle clock."""
        outcome, now_ms = job.outcome, self._wall_ms()
        if outcome.status == "skipped":
            self.open_log(job).handle_line(f"Skipped: {outcome.reason}")
        elif job.id not in self._started_ms and outcome.reason:
            self.open_log(job).handle_line(f"##[error]{outcome.reason}")
        if outcome.status != "success" and not outcome.tolerated:
            self._first_reasons.setdefault(outcome.status, f"{job.id}: {outcome.reason}")
        if not self._is_task(job):
            self.reports.append(JobReport(job.id, outcome.status, self._started_ms.get(job.id, now_ms), now_ms))

    def get_reports(self) -> tuple[JobReport, ...]:
        """Return as many job reports as fit in the clock. If there are too many, unsuccessful jobs take priority."""
        if len(self.reports) <= TASKS_MAX:
            return tuple(self.reports)
        return tuple(sorted(self.reports, key=lambda report: report.status in ("success", "skipped"))[:TASKS_MAX])

    def get_reason(self, status: Status) -> str:
        """Return the reason of the first job that finished with `status`."""
        return self._first_reasons.get(status, "")

    def _is_task(self, job: MatrixJob) -> bool:
        return self._is_single_job and job.workflow.caller is None


def _select_represented_jobs(task: StartTask, planned: Sequence[PlannedJob]) -> Sequence[PlannedJob]:
    """Return the matrix jobs that a placeholder task represents: the whole matrix, or the job awaiting approval."""
    if task.task == (planned[0].id if planned[0].deferred else format_placeholder_id(task.job)):
        return planned
    return [job for job in planned if task.task == format_placeholder_id(job.id)]


def _order_outputs(workflow: WorkflowInstance, need: str, result: NeedResult) -> NeedResult:
    """Restore the declared order of a job's outputs for expressions, since the clock sorts them by name."""
    if len(result.outputs) < 2 or need not in workflow.planned:
        return result
    names = dict.fromkeys((*get_declared_outputs(workflow.submission, workflow.planned[need][0]), *result.outputs))
    return replace(result, outputs={name: result.outputs[name] for name in names if name in result.outputs})
