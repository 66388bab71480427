"""A synchronous state machine that schedules the jobs of a run by GitHub's rules. A `JobDriver` does the work.

Theory of operation
-------------------

There are three inputs: `start`, `finish_job` and `cancel`. Each updates the state and then calls `_advance`, which
makes every transition that has become possible. The machine never waits, so no input can see a half-made transition.

When the needs of a job definition have finished, its `if` is evaluated once and its matrix is expanded. Each
combination is a `MatrixJob` with these states:

    pending --+--> queued --> running --+--> ended
              +--> calling -------------+

- `pending`: waits for a place within `max-parallel`, then for its concurrency group, and then for the group of the
  workflow that it calls. In this order, the combinations that `max-parallel` holds back do not supersede each other.
- `queued`: waits for a slot. Jobs get slots in the order in which they were created, and the jobs of a called workflow
  take the place of their caller.
- `running`: the driver executes the job. Only `finish_job` ends it, even after a cancellation, because its `always()`
  steps still need the slot and the group.
- `calling`: the jobs of the called workflow run in this same machine. The job ends with the last of them. It takes no
  slot, since callers could otherwise take all slots from the jobs that they wait for.
- `ended`: the outcome is set. A job that is skipped or cancelled before it starts comes here directly.

These invariants hold between inputs:

1. Every job ends exactly once, in `_complete`, which releases its groups and its place in the matrix.
2. At most `jobs_max` jobs are running, and each concurrency group has at most one holder.
3. No jobs wait for each other in a cycle, so an unfinished run always has a running job.
4. A workflow is cancelled at most once. Its jobs whose `if` still holds continue, so that they can clean up.

A coterie schedules jobs from its event log instead, and uses this machine to execute each task. The two must give the
same results: they share `group_rules`, and test_scheduler_equivalence.py compares them.

Source: docs.github.com, "Workflow syntax", "Reuse workflows" and "Workflow cancellation reference".
"""

from bisect import insort
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol, assert_never

from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.runs.job_groups import JobGroups
from coterie.actions.runner.runs.reservation import Reservation
from coterie.actions.runner.runs.workflow_instance import MatrixJob, MatrixJobs, Order, WorkflowInstance
from coterie_protocols.errors import UserError
from coterie_protocols.names import Status
from coterie_protocols.results import combine_statuses, find_omission, format_fail_fast, is_all_omitted
from coterie_protocols.scheduling.concurrency.group_rules import explain_cycle, explain_preemption
from coterie_protocols.workflow.model import JOBS_MAX, Concurrency, PlannedJob

NOT_SELECTED: Final = "no matrix combination was selected"
CALL_DEPTH_MAX: Final = 10
"""GitHub's limit on the nesting depth of reusable workflows, including the top-level workflow."""


class JobDriver(Protocol):
    """The operations that the state machine delegates. They must not call the state machine before they return."""

    def decide(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        """Evaluate the job's `if`. Return None if the job should run, otherwise its outcome."""
        ...

    def find_exclusion(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        """Return the outcome of a matrix combination that the run's options leave out, or None."""
        ...

    def expand(self, workflow: WorkflowInstance, key: str) -> Sequence[PlannedJob]:
        """Expand a deferred job's matrix. Raise UserError if it yields no runnable job."""
        ...

    def call(self, job: MatrixJob) -> WorkflowInstance:
        """Return the workflow that the job calls. Raise UserError on failure."""
        ...

    def evaluate_outputs(self, workflow: WorkflowInstance) -> dict[str, str]:
        """Evaluate the outputs of a called workflow. Raise UserError on failure."""
        ...

    def start(self, job: MatrixJob) -> None:
        """Start the job. The driver must call `RunMachine.finish_job` when the job finishes."""
        ...

    def interrupt(self, job: MatrixJob, reason: str) -> None:
        """Cancel a running job. The driver must call `RunMachine.finish_job` after the job's `always()` steps."""
        ...

    def on_job_finished(self, job: MatrixJob) -> None:
        """Handle a finished job, including one that never started. `job.outcome` is set."""
        ...


class RunMachine:
    """The state machine of one run.

    `preset_outcome` returns the outcome of a job that need not or must not run. `is_selected` selects the jobs to run,
    and does not apply to jobs in called workflows. The running jobs share `reservation`, if there is one. Only
    a job that `competes` enters concurrency groups.
    """

    def __init__(
        self,
        top: WorkflowInstance,
        driver: JobDriver,
        jobs_max: int,
        preset_outcome: Callable[[MatrixJob], JobOutcome | None] = lambda _: None,
        is_selected: Callable[[PlannedJob], bool] = lambda _: True,
        reservation: Reservation | None = None,
        allows_fail_fast: bool = True,
        competes: Callable[[MatrixJob], bool] = lambda _: True,
    ) -> None:
        self.top = top
        self.is_finished = False
        self._driver = driver
        self._free_slots = jobs_max
        self._preset_outcome = preset_outcome
        self._is_selected = is_selected
        self._allows_fail_fast = allows_fail_fast
        self._competes = competes
        self._reservation = reservation
        self._started: set[MatrixJob] = set()
        self._ready: deque[tuple[WorkflowInstance, str]] = deque()
        self._queue: list[tuple[Order, MatrixJob]] = []
        self._vacancies: deque[MatrixJobs] = deque()
        self._groups = JobGroups()
        self._count = 0

    def start(self) -> None:
        """Start the jobs that have no needs."""
        self._open(self.top)
        self._advance()

    def finish_job(self, job: MatrixJob, outcome: JobOutcome) -> None:
        """Record the outcome of a started job and continue the run."""
        self._free_slots += 1
        self._started.remove(job)
        self._complete(job, outcome)
        self._advance()

    def cancel(self, reason: str) -> None:
        """Cancel the run. Jobs are interrupted or not started, unless their `if` still holds."""
        self._cancel_workflow(self.top, reason)
        self._advance()

    def get_status(self) -> Status:
        """Return the overall status of the run."""
        results: set[Status] = {result.result for result in self.top.results.values()}
        if self.top.cancelled is not None and "cancelled" in results:
            return "cancelled"
        result = combine_statuses(results)
        if result != "skipped":
            return result
        outcomes = ((job.outcome.status, job.outcome.reason) for job in self.iter_jobs())
        return "cancelled" if is_all_omitted(outcomes) else "success"

    def iter_jobs(self) -> Iterable[MatrixJob]:
        """Yield all jobs created so far. The jobs of a called workflow come after their caller."""
        pending = [self.top]
        while pending:
            for job in pending.pop().jobs:
                yield job
                if job.called is not None:
                    pending.append(job.called)

    def _open(self, workflow: WorkflowInstance) -> None:
        self._ready.extend((workflow, key) for key, count in workflow.blockers.items() if count == 0)
        if not workflow.planned:
            self._close(workflow)

    def _advance(self) -> None:
        while True:
            if self._vacancies:
                self._fill_matrix(self._vacancies.popleft())
            elif self._ready:
                self._create_jobs(*self._ready.popleft())
            elif (wait := self._groups.find_deadlock()) is not None:
                self._cancel(wait.job, explain_cycle(wait.group, wait.blocker.id, wait.holder.id))
            elif self._free_slots > 0 and (job := self._pop_next()) is not None:
                self._free_slots -= 1
                self._started.add(job)
                job.state = "running"
                self._driver.start(job)
            else:
                return

    def _pop_next(self) -> MatrixJob | None:
        for index, (_, job) in enumerate(self._queue):
            if self._fits(job):
                del self._queue[index]
                return job
        return None

    def _fits(self, job: MatrixJob) -> bool:
        running = (other.planned for other in self._started)
        return self._reservation is None or self._reservation.admits(job.planned, running)

    def _create_jobs(self, workflow: WorkflowInstance, key: str) -> None:
        planned: Sequence[PlannedJob] = workflow.planned[key]
        early_outcome = self._driver.decide(workflow, planned[0])
        if early_outcome is None and planned[0].deferred:
            planned, early_outcome = self._expand(workflow, planned)
        selected = [job for job in planned if workflow.caller is not None or self._is_selected(job)]
        if not selected:
            selected, early_outcome = (
                list(planned),
                early_outcome or JobOutcome("skipped", NOT_SELECTED),
            )
        strategy = selected[0].strategy
        matrix = MatrixJobs(
            workflow, key, len(selected), strategy.max_parallel, strategy.fail_fast and len(selected) > 1
        )
        jobs = [self._add_job(matrix, job) for job in selected]
        for job in jobs:
            if job.state == "ended":
                continue  # fail-fast has cancelled it
            if (outcome := early_outcome or self._preset_outcome(job)) is not None:
                self._complete(job, outcome)
            else:
                matrix.backlog.append(job)
        self._fill_matrix(matrix)

    def _expand(
        self, workflow: WorkflowInstance, placeholders: Sequence[PlannedJob]
    ) -> tuple[Sequence[PlannedJob], JobOutcome | None]:
        try:
            jobs = self._driver.expand(workflow, placeholders[0].job)
        except UserError as error:
            return placeholders, JobOutcome("failure", error.message)
        if self._count + len(jobs) > JOBS_MAX:
            return placeholders, JobOutcome("failure", f"the run would have more than {JOBS_MAX} jobs")
        return jobs, None

    def _add_job(self, matrix: MatrixJobs, planned: PlannedJob) -> MatrixJob:
        self._count += 1
        workflow = matrix.workflow
        order = (*(workflow.caller.order if workflow.caller is not None else ()), self._count)
        job = MatrixJob(workflow.prefix + planned.id, workflow.name_prefix + planned.name, order, planned, matrix)
        matrix.jobs.append(job)
        workflow.jobs.append(job)
        return job

    def _fill_matrix(self, matrix: MatrixJobs) -> None:
        """Let as many combinations proceed as `max-parallel` allows."""
        while matrix.backlog and (not matrix.max_parallel or len(matrix.active) < matrix.max_parallel):
            job = matrix.backlog.popleft()
            if job.state == "ended":
                continue
            # As in a coterie, a combination that is left out waits for its turn, and can be cancelled until then.
            if (outcome := self._driver.find_exclusion(job.workflow, job.planned)) is not None:
                self._complete(job, outcome)
            else:
                matrix.active.add(job)
                self._join_group(job, job.planned.concurrency)

    def _join_group(self, job: MatrixJob, concurrency: Concurrency | None) -> None:
        if concurrency is None or not self._competes(job):
            self._on_group_acquired(job)
        elif (outcome := job.workflow.find_own_deadlock(concurrency.group)) is not None:
            self._complete(job, outcome)
        else:
            acquired, superseded = self._groups.enter(job, concurrency)
            for other in superseded:
                self._cancel(other, explain_preemption(concurrency.group, job.id))
            if acquired:
                self._on_group_acquired(job)

    def _on_group_acquired(self, job: MatrixJob) -> None:
        """Continue a job after it, or the workflow that it calls, has acquired its concurrency group."""
        if job.called is not None:
            job.state = "calling"
            self._open(job.called)
        elif job.planned.call is not None:
            self._call(job)
        else:
            job.state = "queued"
            insort(self._queue, (job.order, job), key=lambda entry: entry[0])

    def _call(self, job: MatrixJob) -> None:
        try:
            if len(job.list_callers()) + 2 > CALL_DEPTH_MAX:
                raise UserError(f"reusable workflows are nested more than {CALL_DEPTH_MAX} levels deep")
            job.called = self._driver.call(job)
        except UserError as error:
            self._complete(job, JobOutcome("failure", error.message))
            return
        self._join_group(job, job.called.submission.plan.concurrency)

    def _complete(self, job: MatrixJob, outcome: JobOutcome) -> None:
        job.state, job.outcome = "ended", outcome
        matrix = job.matrix
        matrix.active.discard(job)
        if matrix.backlog:
            self._vacancies.append(matrix)
        matrix.jobs.remove(job)
        matrix.jobs.append(job)  # the outputs of the last job to finish win
        self._driver.on_job_finished(job)
        for concurrency in job.list_concurrency_groups():
            next_job = self._groups.leave(job, concurrency)
            if next_job is not None:
                self._on_group_acquired(next_job)
        if outcome.status == "failure" and not outcome.tolerated and matrix.fail_fast and self._allows_fail_fast:
            for other in [other for other in matrix.jobs if other.state != "ended"]:
                self._cancel(other, format_fail_fast(job.id))
        matrix.unfinished -= 1
        if not matrix.unfinished:
            self._finish_matrix(matrix)

    def _finish_matrix(self, matrix: MatrixJobs) -> None:
        workflow, key = matrix.workflow, matrix.key
        workflow.record_result(key, matrix.combine_results())
        for dependent in workflow.dependents.get(key, ()):
            workflow.blockers[dependent] -= 1
            if workflow.blockers[dependent] == 0:
                self._ready.append((workflow, dependent))
        if len(workflow.results) == len(workflow.planned):
            self._close(workflow)

    def _close(self, workflow: WorkflowInstance) -> None:
        """Finish a workflow, which completes either the run or the calling job."""
        if workflow.caller is None:
            self.is_finished = True
            return
        jobs = sorted(workflow.jobs, key=lambda job: job.position)
        outcomes = [(job.id, job.effective_status, job.outcome.reason) for job in jobs]
        self._complete(workflow.caller, close_call(workflow, self._driver.evaluate_outputs, outcomes))

    def _cancel_workflow(self, workflow: WorkflowInstance, reason: str) -> None:
        if workflow.cancelled is not None:
            return
        workflow.cancelled = reason
        for job in list(workflow.jobs):
            if job.state != "ended" and self._driver.decide(workflow, job.planned) is not None:
                self._cancel(job, reason)

    def _cancel(self, job: MatrixJob, reason: str) -> None:
        match job.state:
            case "pending":
                self._complete(job, JobOutcome("cancelled", reason))
            case "queued":
                self._queue.remove((job.order, job))
                self._complete(job, JobOutcome("cancelled", reason))
            case "running":
                self._driver.interrupt(job, reason)
            case "calling":
                assert job.called is not None
                self._cancel_workflow(job.called, reason)
            case "ended":
                return
            case _:
                assert_never(job.state)


def close_call(
    workflow: WorkflowInstance,
    evaluate_outputs: Callable[[WorkflowInstance], dict[str, str]],
    outcomes: Iterable[tuple[str, Status | None, str]],
) -> JobOutcome:
    """Return the outcome of the job that called a workflow.

    `outcomes` has the ID, effective status and reason of each called job. The first with the call's status explains it.
    """
    results = workflow.results
    status = combine_statuses({result.result for result in results.values()} or {"success"})
    if status == "cancelled" and workflow.cancelled is not None:
        return JobOutcome(status, workflow.cancelled)  # a coterie cancels the task that would evaluate the outputs
    causes = (f"{job}: {reason or status}" for job, result, reason in outcomes if result == status != "success")
    omission = find_omission(result.omission for result in results.values()) if status in ("success", "skipped") else ""
    # A coterie skips a job before it expands its matrix, so the IDs of skipped jobs depend on the scheduler.
    reason = "all jobs of the called workflow were skipped" if status == "skipped" else next(causes, "")
    try:
        return JobOutcome(status, omission or reason, evaluate_outputs(workflow))
    except UserError as error:
        return JobOutcome("failure", f"cannot evaluate the workflow's outputs: {error.message}")
