"""Runs the daemon's tasks on this machine (ports.tasks.Runner)."""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import assert_never

from coterie.ports.blobs import Blobs
from coterie.ports.tasks import ArtifactStore, LogWriter
from coterie.runner.containers.engine import Engine, NoEngine
from coterie.runner.jobs.contexts import JobAttempt, needs_context
from coterie.runner.jobs.job import JobOutcome
from coterie.runner.jobs.job_runner import JobRunner, RunnerSettings, skipped
from coterie.runner.output.logs import JobLog
from coterie.runner.output.step_records import StepEnd, StepRecords
from coterie.runner.plans import KnownPlan, Plans, open_values
from coterie.runner.runs.workflow_instance import MatrixJob, RunValues, WorkflowInstance
from coterie.runner.runs.workflow_run import RunWork, WorkflowRun
from coterie.sandbox.isolation.isolation import Isolation
from coterie.sandbox.processes.tracking import kill_orphans
from coterie.system.blame import user_error_in
from coterie.system.disk import DiskFailed, disk_errors
from coterie_protocols.clock.ops import OUTPUTS_MAX, TASKS_MAX, JobReport, Status
from coterie_protocols.effects import NeedResult, StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import SigningKey
from coterie_protocols.policy import NotServed, TaskFacts, refusal
from coterie_protocols.scheduling.long_outputs import shortened, with_long_outputs
from coterie_protocols.scheduling.step_records import JobSteps, decode_steps_untrusted
from coterie_protocols.scheduling.task_facts import tags_of
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.calls import declared_outputs
from coterie_protocols.workflow.deferred_jobs import expand_job
from coterie_protocols.workflow.model import Expr, PlannedJob
from coterie_protocols.workflow.task_specs import stand_in_id, task_spec


class LocalRunner:
    """Runs tasks below `work_dir`; `wall_ms` gives Unix milliseconds, `key` opens the secrets of runs."""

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
        self._plans = Plans(blobs)
        self._jobs = JobRunner(work_dir, settings)
        self._wall_ms = wall_ms
        self._key = key
        self._running: dict[Cid, WorkflowRun] = {}

    def ready(self) -> AbstractAsyncContextManager[Isolation]:
        """While it is open, tasks start a Python start sooner. Raises IsolationFailed."""
        return self._jobs.ready()

    async def engine(self) -> Engine | None:
        """The container engine of this machine, if there is one."""
        try:
            return await self._jobs.engines.find()
        except NoEngine:
            return None

    async def clean(self) -> int:
        """Kills and removes what an earlier daemon left; returns how many processes that were. Call before `run`."""
        with disk_errors(self._work_dir):
            self._work_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        killed = await kill_orphans(self._jobs.tracking)
        await self._jobs.clean()
        self._jobs.settings.actions.clean(self._wall_ms() / 1000)
        return killed

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        """Runs all steps and returns the result; on cancellation kills the whole process tree before it ends.

        What is wrong with the workflow is a failure with a reason. Raises DiskFailed, and where another peer has to run
        the task NotSealedForUs or NotServed.
        """
        started_ms = self._wall_ms()
        try:
            plan = self._plans.read(task.plan)
            workflow = WorkflowInstance(plan.submission, self._values_for(task, plan))
        except BadMessage as error:
            result = TaskResult("failure", reason=f"the plan cannot be read: {error}")
        else:
            follower = _TaskFollower(log, report, self._wall_ms, alone=task.placement == "job")
            match task.placement:
                case "job":
                    result = await self._run_one(task, workflow, follower, store)
                case "run":
                    result = await self._run_all(task, workflow, follower, store)
                case _:
                    assert_never(task.placement)
            result = replace(result, steps=self._keep(follower.records, log))
        return replace(result, started_ms=started_ms, ended_ms=self._wall_ms())

    def _values_for(self, task: StartTask, plan: KnownPlan) -> RunValues:
        """The secrets and variables of a task that this machine serves. A gate needs neither secrets nor a policy."""
        if task.gate:
            return RunValues(variables=plan.submission.variables)
        self._require_served(task, plan)
        return open_values(plan.submission, task.submitter, self._key)

    def _require_served(self, task: StartTask, plan: KnownPlan) -> None:
        """Judges by its plan what was claimed by the word of its submitter: who that is, the clock proves. Raises
        NotServed."""
        told = plan.facts(task.placement)
        actions = (told.actions or {}).get(task.job, ())
        tags = tags_of(told, task.job)
        facts = TaskFacts(
            (), plan.submission.event, frozenset(), told.repository, told.ref, actions, steps=False, tags=tags
        )
        if why := refusal(self._jobs.settings.policy, facts):
            raise NotServed(why)

    async def _run_one(
        self, task: StartTask, workflow: WorkflowInstance, follower: "_TaskFollower", store: ArtifactStore
    ) -> TaskResult:
        """Runs a single job: of its run the others have ended, as the task says."""
        waiting = workflow.planned.get(task.job)
        if waiting is None:
            return TaskResult("failure", reason=f"the plan has no job {task.job!r}")
        needs = {need: with_long_outputs(result, self._steps_in) for need, result in task.needs.items()}
        task = replace(task, needs={need: _in_order(workflow, need, result) for need, result in needs.items()})
        workflow.leave_only(task.job, task.needs, task.ancestors)
        if places := _jobs_of(task, waiting):
            return self._expand(task, workflow, places, follower)
        work = RunWork(JobAttempt.of(task), workflow, self._source(task), store, chosen=lambda job: job.id == task.task)
        await self._follow(work, follower)
        [job] = workflow.jobs
        status, reason = job.outcome.status, job.outcome.reason
        if job.outcome.tolerated and isinstance(job.planned.continue_on_error, Expr):
            # The coterie knows only what the file fixes; what an expression allows is decided here.
            status, reason = "success", f"failed, but may (continue-on-error): {reason}"
        if len(job.outcome.outputs) > OUTPUTS_MAX:
            problem = f"{len(job.outcome.outputs)} outputs; a job may hand on {OUTPUTS_MAX} to other machines"
            follower.say(f"##[error]{problem}")
            return TaskResult("failure", reason=problem, jobs=follower.told())
        outputs, follower.records.long_outputs[job.id] = shortened(job.outcome.outputs)
        return TaskResult(status, outputs, reason=reason, jobs=follower.told())

    def _expand(
        self, task: StartTask, workflow: WorkflowInstance, planned: Sequence[PlannedJob], follower: "_TaskFollower"
    ) -> TaskResult:
        """Evaluates the matrix of a deferred task: the cells that take its place, or the reason why there are none."""
        waiting, cells = planned[0], tuple(planned)
        outcome = skipped(self._jobs.setting(JobAttempt.of(task), workflow.submission), waiting)
        if outcome is None:
            try:
                if waiting.deferred:
                    cells = expand_job(workflow.submission, waiting.job, needs_context(task.needs))
            except UserError as error:
                outcome = JobOutcome("failure", error.message)
            else:
                names = ", ".join(cell.id for cell in cells)
                follower.say(f"{names}: runs once it is approved" if task.gate else f"{waiting.job} has become {names}")
                return TaskResult("success", cells=tuple(task_spec(cell) for cell in cells))
        follower.say(f"{outcome.status}: {outcome.reason}")
        return TaskResult(outcome.status, reason=outcome.reason)

    async def _run_all(
        self, task: StartTask, workflow: WorkflowInstance, follower: "_TaskFollower", store: ArtifactStore
    ) -> TaskResult:
        run = await self._follow(RunWork(JobAttempt.of(task), workflow, self._source(task), store), follower)
        status = run.machine.status()
        return TaskResult(status, reason=follower.reason(status), jobs=follower.told())

    async def _follow(self, work: RunWork, follower: "_TaskFollower") -> WorkflowRun:
        run = self._running[work.task.claim] = WorkflowRun(work, self._jobs, follower)
        try:
            await run.run()
        except BaseExceptionGroup as group:
            raise user_error_in(group) or group from None
        finally:
            del self._running[work.task.claim]
        return run

    def interrupt(self, claim: Cid, reason: str) -> bool:
        """Has a task end as GitHub cancels jobs: what asks for always() or cancelled() still runs, for a while.

        False where there is no such task yet, or no more.
        """
        run = self._running.get(claim)
        if run is not None:
            run.cancel(reason)
        return run is not None

    def _keep(self, records: StepRecords, log: LogWriter) -> Cid | None:
        """The blob that tells of the steps. A disk that is full does not change what they came to."""
        document = records.document()
        try:
            return None if document is None else self._blobs.put(document)
        except DiskFailed as error:
            if any(records.long_outputs.values()):
                raise  # other jobs need them
            log.line(f"##[warning]What the steps came to is not kept: {error.message}")
            return None

    def _steps_in(self, blob: Cid) -> tuple[JobSteps, ...]:
        """The records of steps in a blob of another peer; none in one that cannot be read."""
        try:
            return decode_steps_untrusted(self._blobs.content(blob))
        except BadMessage:
            return ()

    def _source(self, task: StartTask) -> Path | None:
        return None if task.source is None else self._blobs.path(task.source)


class _TaskFollower:
    """Tells the daemon of a run (`workflow_run.Follower`). With several jobs each line names its own."""

    def __init__(self, log: LogWriter, report: Callable[[str], None], wall_ms: Callable[[], int], alone: bool) -> None:
        self.reports: list[JobReport] = []
        self.records = StepRecords(wall_ms)
        self._log = log
        self._report = report
        self._wall_ms = wall_ms
        self._alone = alone
        self._began_ms: dict[str, int] = {}
        self._blamed: dict[Status, str] = {}

    def say(self, text: str) -> None:
        """Adds a line to the log of the task."""
        self._log.line(text)

    def log(self, job: MatrixJob) -> LogWriter:
        """The one log of the task."""
        return self._log if self._is_task(job) else JobLog(self._log, job.id)

    def began(self, job: MatrixJob) -> None:
        """Notes the time."""
        self._began_ms[job.id] = self._wall_ms()
        if not self._is_task(job):
            self._report(job.id)

    def step_began(self, job: MatrixJob, title: str, depth: int) -> None:
        """Reports the steps of a task that is a single job."""
        if self._is_task(job) and not depth:
            self._report(title)

    def step_ended(self, job: MatrixJob, end: StepEnd) -> None:
        """Keeps what it came to."""
        self.records.take(job.id, end)

    def settled(self, job: MatrixJob) -> None:
        """Keeps what the clock is to know of the job."""
        outcome, now_ms = job.outcome, self._wall_ms()
        if outcome.status == "skipped":
            self.log(job).line(f"Skipped: {outcome.reason}")
        elif job.id not in self._began_ms and outcome.reason:
            self.log(job).line(f"##[error]{outcome.reason}")
        if outcome.status != "success" and not outcome.tolerated:
            self._blamed.setdefault(outcome.status, f"{job.id}: {outcome.reason}")
        if not self._is_task(job):
            self.reports.append(JobReport(job.id, outcome.status, self._began_ms.get(job.id, now_ms), now_ms))

    def told(self) -> tuple[JobReport, ...]:
        """The jobs that the clock has room for: of very many, the failed ones come first."""
        if len(self.reports) <= TASKS_MAX:
            return tuple(self.reports)
        return tuple(sorted(self.reports, key=lambda report: report.status in ("success", "skipped"))[:TASKS_MAX])

    def reason(self, status: Status) -> str:
        """The first thing that went wrong."""
        return self._blamed.get(status, "")

    def _is_task(self, job: MatrixJob) -> bool:
        return self._alone and job.workflow.caller is None


def _jobs_of(task: StartTask, planned: Sequence[PlannedJob]) -> Sequence[PlannedJob]:
    """The cells that a task stands for, of those of its job: all, or the one that waits for an approval."""
    if task.task == (planned[0].id if planned[0].deferred else stand_in_id(task.job)):
        return planned
    return [job for job in planned if task.task == stand_in_id(job.id)]


def _in_order(workflow: WorkflowInstance, need: str, result: NeedResult) -> NeedResult:
    """The clock sorts the names of outputs; expressions show them as the file has them."""
    if len(result.outputs) < 2 or need not in workflow.planned:
        return result
    names = dict.fromkeys((*declared_outputs(workflow.submission, workflow.planned[need][0]), *result.outputs))
    return replace(result, outputs={name: result.outputs[name] for name in names if name in result.outputs})
