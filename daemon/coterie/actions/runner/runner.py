"""Runs the daemon's tasks on this machine (ports.tasks.Runner)."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, assert_never

from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.jobs.feature_actions import FindFeatureAction, find_no_action
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.output.logs import PrefixedJobLog
from coterie.actions.runner.output.step_records import StepRecords, StepResult
from coterie.actions.runner.plans import CachedPlan, RunPlanCache, decrypt_run_values
from coterie.actions.runner.reuse.job_reuse import JobReuse
from coterie.actions.runner.runs.job_evaluator import JobEvaluator
from coterie.actions.runner.runs.job_task import JobTask
from coterie.actions.runner.runs.reservation import Reservation
from coterie.actions.runner.runs.workflow_instance import MatrixJob, RunValues, WorkflowInstance
from coterie.actions.runner.runs.workflow_run import RunExecutionRequest, WorkflowRun
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.debugger import Debugger
from coterie.node.ports.job_api import JobApi
from coterie.node.ports.relay import TokenIssuer
from coterie.node.ports.reuse import EarlierResults
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie.system.disk import DiskFailed
from coterie.system.exception_groups import find_user_error
from coterie_protocols.clock.op_limits import truncate_reason
from coterie_protocols.clock.ops import OUTPUTS_MAX, TASKS_MAX, JobReport, Status
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, TryLater, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.policy import DeniedByPolicy, TaskFacts, find_policy_violation
from coterie_protocols.scheduling.claims.task_facts import get_job_tags
from coterie_protocols.scheduling.tasks.long_outputs import resolve_long_outputs, split_outputs
from coterie_protocols.scheduling.tasks.step_records import JobSteps, decode_steps_untrusted
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.authority.environments import accepts_approval
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.authority.repository_scope import scope_tasks
from coterie_protocols.workflow.model import Expr, Submission
from coterie_protocols.workflow.planning.task_specs import format_environment
from coterie_protocols.workflow.secrets.secret_usage import ScopedValues

_FALSE_PLACEHOLDER: Final = TaskResult("failure", reason="the task is a placeholder, but the plan has steps for it")
"""A submitter can mark any task as one. Placeholders are exempt from parts of the policy, and gates from all of it."""

SharedValueResolver = Callable[[StartTask, Submission, ScopedValues], Awaitable[tuple[Submission, ScopedValues]]]
FindDaemonTask = Callable[[StartTask], Callable[[LogWriter, ArtifactStore], Awaitable[TaskResult]] | None]
"""Returns what runs in place of a task that has no slot. Its steps must not run, or any job could evade the slots."""


@dataclass(frozen=True, slots=True)
class TaskServices:
    """What the rest of the daemon provides to the tasks that run on this machine."""

    resolve_shared_values: SharedValueResolver
    """Applies the shared secrets and environment rules."""
    create_debugger: Callable[[StartTask, int], Debugger | None]
    """Returns the debugger of a task, given the pause that its plan asks for."""
    api: JobApi | None
    tokens: TokenIssuer | None
    name_requesters: Callable[[StartTask], str]
    """Returns the names of the members that asked for a task's run."""
    find_earlier_results: Callable[[StartTask], EarlierResults | None] = lambda _: None
    """Returns None for a task that has nothing to do with the reuse of results."""
    name_member: Callable[[PeerId], str] = str
    find_feature_action: FindFeatureAction = find_no_action
    find_daemon_task: FindDaemonTask = lambda _: None


class LocalRunner:
    """Runs tasks with `jobs`. `wall_ms` returns Unix milliseconds, and `key` decrypts the secrets of runs."""

    def __init__(
        self, jobs: JobRunner, blobs: Blobs, wall_ms: Callable[[], int], key: SigningKey | None, services: TaskServices
    ) -> None:
        self._jobs = jobs
        self._blobs = blobs
        self._plans = RunPlanCache(blobs)
        self._wall_ms = wall_ms
        self._key = key
        self._services = services
        self._running: dict[Cid, WorkflowRun] = {}
        self._single_jobs: set[Cid] = set()

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str | None], None], store: ArtifactStore
    ) -> TaskResult:
        """Run a task and return its result. On cancellation, kill the whole process tree before exiting.

        Errors in the workflow become a failed result with a reason. Raise DiskFailed on disk errors, and NotARecipient
        or DeniedByPolicy if another peer must run the task. Raise TryLater if a shard needs another attempt.
        """
        started_ms = self._wall_ms()
        try:
            plan = self._plans.read(task.plan)
            if (run_in_daemon := self._services.find_daemon_task(task)) is not None:
                self._enforce_policy(task, plan)
                report(None)
                return await run_in_daemon(log, store)
            workflow = await self._load_workflow(task, plan)
        except BadMessage as error:
            result = TaskResult("failure", reason=f"cannot read the plan: {error}")
        else:
            observer = _TaskObserver(log, report, self._wall_ms, is_single_job=task.placement == "job")
            source = self._get_source_path(task)
            request = RunExecutionRequest(
                self._describe_attempt(task),
                workflow,
                source,
                store,
                debugger=self._services.create_debugger(task, plan.get_facts(task.placement).pause_s),
                api=self._services.api,
                tokens=self._services.tokens,
                find_feature_action=self._services.find_feature_action,
            )
            match task.placement:
                case "job":
                    result = await self._run_job(task, request, observer)
                case "run" if task.deferred:
                    result = _FALSE_PLACEHOLDER
                case "run":
                    result = await self._run_workflow(request, observer)
                case _:
                    assert_never(task.placement)
            if result.reuse is not None and result.reuse.state == "reused":
                return result
            result = replace(result, steps=self._store_records(observer.records, log))
        return replace(result, started_ms=started_ms, ended_ms=self._wall_ms())

    async def find_skip_reason(self, task: StartTask) -> str | None:
        """Evaluate only a job's `if`, and return why the job is skipped. `run` reports any errors in the workflow."""
        try:
            workflow = await self._load_workflow(task, self._plans.read(task.plan))
        except BadMessage:
            return None
        task = complete_task(task, workflow.submission, self._blobs)
        outcome = JobTask(task, workflow, JobEvaluator(self._describe_attempt(task), self._jobs)).decide()
        return outcome.reason if outcome is not None and outcome.status == "skipped" else None

    def _describe_attempt(self, task: StartTask) -> JobAttempt:
        services = self._services
        return JobAttempt.from_task(task, services.name_member(task.submitter), services.name_requesters(task))

    async def _load_workflow(self, task: StartTask, plan: CachedPlan) -> WorkflowInstance:
        """Check the policy and return the workflow with the task's secrets and variables.

        A gate task, which represents a job that is waiting for approval, skips the policy check and gets no secrets.
        """
        if task.gate:
            return WorkflowInstance(plan.submission, RunValues(variables=plan.submission.variables))
        self._enforce_policy(task, plan)
        values = decrypt_run_values(plan.submission, task.submitter, self._key)
        submission, secrets = await self._services.resolve_shared_values(task, plan.submission, values.secrets)
        return WorkflowInstance(submission, replace(values, secrets=secrets))

    def _enforce_policy(self, task: StartTask, plan: CachedPlan) -> None:
        """Check the policy against the plan, and raise DeniedByPolicy if the policy denies the task.

        This second check is needed because the claim relied on facts that the submitter declared. The submitter is not
        rechecked, because the clock proves its identity.
        """
        plan_facts = plan.get_facts(task.placement)
        job = task.callers[0].job if task.callers else task.job
        actions = (plan_facts.actions or {}).get(job, ())
        tags = get_job_tags(plan_facts, job)
        facts = TaskFacts(
            (),
            plan.submission.event,
            frozenset(),
            plan_facts.repository,
            plan_facts.ref,
            actions,
            steps=False,
            tags=tags,
            is_debug=plan_facts.pause_s > 0,
            is_untrusted=not get_planned_authority(plan.submission).is_trusted,
        )
        if reason := find_policy_violation(self._jobs.settings.policy, facts):
            raise DeniedByPolicy(reason)

    async def _run_job(self, task: StartTask, request: RunExecutionRequest, observer: "_TaskObserver") -> TaskResult:
        """Run a single job. The task supplies the results of the run's other jobs."""
        workflow = request.workflow
        task = complete_task(task, workflow.submission, self._blobs)
        if task.role == "lock":
            return TaskResult("success")
        request = replace(request, task=self._describe_attempt(task))
        try:
            job_task = JobTask(task, workflow, JobEvaluator(request.task, self._jobs))
            result = job_task.evaluate()
        except UserError as error:
            result = JobOutcome("failure", error.message)
        if isinstance(result, tuple):
            names = ", ".join(spec.id for spec in result if spec.role not in ("open", "lock"))
            observer.write_line(f"{names}: waiting for approval" if task.gate else f"{task.job} expanded to {names}")
            return TaskResult("success", combinations=scope_tasks(result, workflow.submission))
        if result is not None:
            for job, need in task.needs.items() if task.role == "close" else ():
                if job.startswith(task.task + CALL_SEPARATOR):
                    observer.write_line(f"{job}: {need.result}")
            observer.write_line(f"{result.status}: {result.reason}" if result.reason else result.status)
            return _build_job_result(task, result, observer)
        if task.deferred:
            return _FALSE_PLACEHOLDER
        earlier = self._services.find_earlier_results(task)
        reuse = JobReuse(earlier, self._jobs, self._key) if earlier and self._key else None
        request = replace(
            request, workflow=job_task.workflow, is_selected=job_task.is_own, reuse=reuse, is_single_job=True
        )
        self._single_jobs.add(task.claim)
        try:
            await self._execute(request, observer)
        finally:
            self._single_jobs.remove(task.claim)
        executed = job_task.workflow.jobs[0]
        outcome = executed.outcome
        if outcome.must_repeat:
            raise TryLater(outcome.reason)
        if outcome.tolerated and isinstance(executed.planned.continue_on_error, Expr):
            # Other peers only see a literal `continue-on-error`, so an expression must be applied here.
            outcome = JobOutcome("success", f"failure allowed by continue-on-error: {outcome.reason}", outcome.outputs)
        finished = _build_job_result(task, outcome, observer)
        return reuse.complete(finished) if reuse else finished

    async def _run_workflow(self, request: RunExecutionRequest, observer: "_TaskObserver") -> TaskResult:
        reservation = Reservation.for_run(request.workflow.submission, self._jobs.settings.explicit_labels)
        run = await self._execute(replace(request, reservation=reservation), observer)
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
            # Under the current rules, the scheduler has already spared the jobs whose `if` lets them continue.
            if run.machine.top.submission.options.has_rules_v3 and claim in self._single_jobs:
                run.interrupt_jobs(reason)
        return run is not None

    def skip_grace(self, claim: Cid) -> None:
        """End the grace periods of a task that is being stopped, so that its processes are killed at once."""
        if (run := self._running.get(claim)) is not None:
            run.kill_switch.trigger()

    def cancel_workflow(self, claim: Cid, reason: str) -> None:
        """Report that a running job's workflow was cancelled. The job is interrupted unless its `if` still holds."""
        if (run := self._running.get(claim)) is not None:
            run.cancel(reason)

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

    def _get_source_path(self, task: StartTask) -> Path | None:
        return None if task.source is None else self._blobs.get_path(task.source)


class _TaskObserver:
    """Reports a run's progress to the daemon (`workflow_run.RunObserver`).

    If the task has several jobs, each log line is prefixed with its job.
    """

    def __init__(
        self, log: LogWriter, report: Callable[[str | None], None], wall_ms: Callable[[], int], is_single_job: bool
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
        self._report(None if self._is_task(job) else job.id)

    def on_step_started(self, job: MatrixJob, title: str, depth: int) -> None:
        """Record the start of a top-level step, and report it if the task is a single job."""
        if not depth:
            self.records.record_start(job.id, title)
            if self._is_task(job):
                self._report(title)

    def on_step_finished(self, job: MatrixJob, result: StepResult) -> None:
        self.records.record(job.id, result)

    def on_job_finished(self, job: MatrixJob) -> None:
        """Record the job's outcome, to be published in the Merkle clock."""
        outcome, now_ms = job.outcome, self._wall_ms()
        self.records.record_end(job.id, outcome.tests, outcome.environment_url, is_deployment=job.planned.is_deployment)
        if outcome.status == "skipped":
            self.open_log(job).handle_line(f"Skipped: {outcome.reason}")
        elif job.id not in self._started_ms and outcome.reason:
            self.open_log(job).handle_line(f"##[error]{outcome.reason}")
        if outcome.status != "success" and not outcome.tolerated:
            self._first_reasons.setdefault(outcome.status, f"{job.id}: {outcome.reason}")
        if not self._is_task(job):
            started_ms, reason = self._started_ms.get(job.id, now_ms), truncate_reason(outcome.reason)
            has_deployed = self.records.has_steps(job.id) and job.planned.is_deployment
            environment = format_environment(job.planned.environment) if has_deployed else ""
            self.reports.append(
                JobReport(job.id, outcome.status, started_ms, now_ms, reason, outcome.tolerated, environment)
            )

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


def complete_task(task: StartTask, submission: Submission, blobs: Blobs) -> StartTask:
    """Add the long outputs of a task's needs, and ignore an approval that the plan does not allow.

    The gate of a called job is written by a worker, which could name itself.
    """
    read_steps, approvers = partial(_read_step_records, blobs), submission.approvers
    needs = {need: resolve_long_outputs(result, read_steps) for need, result in task.needs.items()}
    approved = tuple(
        name for name in task.approved if name not in approvers or accepts_approval(approvers[name], task, submission)
    )
    return replace(task, needs=needs, approved=approved)


def _read_step_records(blobs: Blobs, blob: Cid) -> tuple[JobSteps, ...]:
    """Return the step records in another peer's blob, or no records if the blob is invalid."""
    try:
        return decode_steps_untrusted(blobs.read_bytes(blob))
    except BadMessage:
        return ()


def _build_job_result(task: StartTask, outcome: JobOutcome, observer: _TaskObserver) -> TaskResult:
    if len(outcome.outputs) > OUTPUTS_MAX:
        problem = f"the job has {len(outcome.outputs)} outputs; at most {OUTPUTS_MAX} can be passed to other machines"
        observer.write_line(f"##[error]{problem}")
        return TaskResult("failure", reason=problem, jobs=observer.get_reports())
    outputs, observer.records.long_outputs[task.task] = split_outputs(outcome.outputs)
    return TaskResult(outcome.status, outputs, reason=outcome.reason, jobs=observer.get_reports())
