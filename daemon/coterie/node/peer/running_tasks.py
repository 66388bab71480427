"""The tasks running on this machine, from their start to their result."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import structlog
import trio

from coterie.node.peer.artifact_store import BlobArtifactStore
from coterie.node.peer.metrics import Metrics
from coterie.node.peer.task_log import find_canceller, log_end, log_start
from coterie.node.peer.unfinished_tasks import UnfinishedTasks
from coterie.node.peer.worker_tasks import INPUT, WorkerTasks
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.tasks import Logs, PlanReader, Runner
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.disk_quotas import DiskQuotas, QuotaExceeded
from coterie.system.changes import ChangeNotifier
from coterie.system.disk import describe_full_disk
from coterie.system.error_boundaries import INTERNAL_ERROR_MESSAGE
from coterie.system.exception_groups import find_user_error, flatten_exceptions, unwrap_single
from coterie_protocols.clock.ops import Artifact, RunId, Saved
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotARecipient, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.replica.replica import Replica
from coterie_protocols.results import RUN_CANCELLED
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.stimuli import ConditionEvaluated, JobBegun, TaskEnded, TaskResult

RETURN_S_MAX: Final = 30.0
"""How long to wait for disconnected members, one of which may have an artifact that a job needs."""
"""The failure reason for an internal error.

It includes only the exception type, because the result is replicated permanently and an exception message may contain
anything.
"""

log = structlog.get_logger(__name__)


FindFault = Callable[[], Awaitable[str]]
"""Checks the machine, informs the replica if its fitness has changed, and returns its fault or an empty string."""


async def find_no_fault() -> str:
    return ""


@dataclass(slots=True)
class RunningTasks:
    """The tasks running on this machine, by claim. Each ends with a `TaskEnded` stimulus, whatever its outcome."""

    replica: Replica
    blobs: Blobs
    plans: PlanReader
    logs: Logs
    wall_ms: Callable[[], int]
    metrics: Metrics
    changes: ChangeNotifier[RunId | None]
    deliver: Callable[[TaskEnded | JobBegun | ConditionEvaluated], Awaitable[None]]
    get_name: Callable[[PeerId], str]
    workers: WorkerTasks
    record_save: Callable[[Saved], Awaitable[None]]
    unfinished: UnfinishedTasks | None = None
    artifacts_across_repositories: bool = False
    find_fault: FindFault = find_no_fault
    steps: dict[Cid, str | None] = field(default_factory=dict[Cid, str | None])
    """The current step of each task, or None if its `if` holds and it has not reached its first step."""
    _scopes: dict[Cid, trio.CancelScope] = field(default_factory=dict[Cid, trio.CancelScope])
    _tasks: dict[Cid, StartTask] = field(default_factory=dict[Cid, StartTask])
    _stops: dict[Cid, StopTask] = field(default_factory=dict[Cid, StopTask])
    _cleaning_up: set[Cid] = field(default_factory=set[Cid])
    _preparing: set[Cid] = field(default_factory=set[Cid])
    """The admitted jobs that have not reached their first step."""
    _announce_begun: dict[Cid, Callable[[], None]] = field(default_factory=dict[Cid, Callable[[], None]])
    """What to call when the `if` of a job has been found to hold."""
    _refusals: dict[Cid, TaskResult] = field(default_factory=dict[Cid, TaskResult])

    def __len__(self) -> int:
        return len(self._scopes)

    def start(self, task: StartTask, runner: Runner, blob_fetcher: BlobFetcher, nursery: trio.Nursery) -> None:
        """Start a task in `nursery`."""
        scope = self._scopes[task.claim] = trio.CancelScope()
        self._tasks[task.claim] = task
        run = self.replica.runs.get(task.run)
        if run is not None and task.task in run.specs and run.specs[task.task].conditional:
            self._announce_begun[task.claim] = partial(nursery.start_soon, self.deliver, JobBegun(task.claim))
        nursery.start_soon(self._run, task, runner, blob_fetcher, scope)
        self.metrics.record_task_start()
        self.metrics.jobs.record_start(task, self.replica.runs, self.wall_ms())
        log_start(task)

    def stop(self, effect: StopTask, runner: Runner) -> None:
        """Cancel a task, gracefully if the effect requests it."""
        scope = self._scopes.get(effect.claim)
        if scope is None:
            return  # the task has just finished, and its `TaskEnded` is queued
        self._stops[effect.claim] = effect
        self.workers.stop(effect)
        if effect.is_immediate:
            runner.skip_grace(effect.claim)
        if effect.is_graceful and runner.interrupt(effect.claim, effect.reason):
            self._cleaning_up.add(effect.claim)
        else:
            scope.cancel()

    def forward_cancellations(self, run_id: RunId | None, runner: Runner) -> None:
        """Let the run's jobs that survived a cancellation evaluate their `if` again, since only the runner can."""
        for task in self._tasks.values():
            run = self.replica.runs.get(task.run) if task.run == run_id else None
            if run is not None and (cancel := self.replica.runs.get_survived_cancel(run, task.task)) is not None:
                runner.cancel_workflow(task.claim, cancel.reason or RUN_CANCELLED)

    def stop_refused(self) -> None:
        """Fail the jobs whose commit was rejected while they waited for their secrets or their sandbox."""
        for claim in self._preparing:
            if refusal := self._find_refusal(self._tasks[claim]):
                self._refusals[claim] = refusal
                self._scopes[claim].cancel()

    def prepare_shutdown(self) -> None:
        """Prepare for daemon shutdown. Cancel the tasks that are cleaning up, since their results are not needed."""
        if self.unfinished is not None:
            self.unfinished.clear()
        self.workers.release_singletons("the daemon is shutting down")
        for claim in self._cleaning_up:
            self._scopes[claim].cancel()

    def kill_protected(self, runner: Runner) -> None:
        """Kill the protected tasks without a grace period."""
        for task in self._tasks.values():
            if task.fencing_token is not None:
                runner.skip_grace(task.claim)
                self._scopes[task.claim].cancel()

    async def _run(self, task: StartTask, runner: Runner, blob_fetcher: BlobFetcher, scope: trio.CancelScope) -> None:
        started_ms = self.wall_ms()
        result: TaskResult | None = None
        reason = ""
        ineligible = False
        declined = False
        store = self._create_artifact_store(task, blob_fetcher)
        try:
            with scope, self._track_unfinished(task):
                result = await self._execute(task, runner, blob_fetcher, store)
        except* Exception as errors:  # includes errors raised during cleanup after a cancellation
            user_error = find_user_error(errors)
            if user_error is None:
                # A bug triggered by one job must not crash this peer and every other peer that retries the job.
                log.exception("task failed with an internal error", run=task.run, task=task.task)
                result = TaskResult("failure", reason=self._describe_unexpected(errors))
            else:
                reason = user_error.message
                # Secrets and quotas are the same for a whole run. Volumes, images and actions differ between its jobs.
                ineligible = isinstance(user_error, NotARecipient | QuotaExceeded)
                declined = isinstance(user_error, DeniedByPolicy)
        self._preparing.discard(task.claim)
        refusal = self._refusals.pop(task.claim, None)
        if scope.cancelled_caught:
            result = refusal or TaskResult("cancelled")
        if result is not None:
            result = await self._complete(task, result, started_ms, blob_fetcher.quotas)
            result = replace(result, artifacts=store.added_artifacts, caches=store.added_caches)
        self._log_end(task, result, reason, started_ms)
        self.metrics.record_task_end(status := result.status if result else "cancelled")
        self.metrics.jobs.record_end(task, status, max(0, self.wall_ms() - started_ms) / 1000)
        del self._scopes[task.claim], self._tasks[task.claim]
        self._cleaning_up.discard(task.claim)
        self._announce_begun.pop(task.claim, None)
        unstarted = self.steps.pop(task.claim, None) is None and task.worker is None
        if result is None or result.status == "failure":
            await self.find_fault()  # this must come first, because it decides whether a release counts
        await self.deliver(TaskEnded(task.run, task.task, task.claim, result, reason, ineligible, unstarted, declined))

    async def evaluate_condition(self, task: StartTask, runner: Runner, blob_fetcher: BlobFetcher) -> None:
        """Report whether an unclaimed job is skipped. After an error, the job is claimed as usual and reports it."""
        skip, is_inconclusive = None, False
        try:
            await blob_fetcher.require((task.plan,), (task.submitter,), member=task.account)
            await self.blobs.materialize(task.plan)
            await _fetch_outputs(task, blob_fetcher)
            if not self._find_refusal(task) and (reason := await runner.find_skip_reason(task)) is not None:
                async with self.logs.open(task.run, task.task, task.attempt) as writer:
                    writer.handle_line(f"Skipped: {reason}")
                skip = await self._complete(
                    task, TaskResult("skipped", reason=reason), self.wall_ms(), blob_fetcher.quotas
                )
        except* UserError as errors:
            log.debug("cannot evaluate a condition", run=task.run, task=task.task, reason=str(unwrap_single(errors)))
            is_inconclusive = True
        except* Exception:
            log.exception("internal error in the evaluation of a condition", run=task.run, task=task.task)
        await self.deliver(ConditionEvaluated(task, skip, is_inconclusive))

    def _describe_unexpected(self, errors: BaseException) -> str:
        """Return the failure reason for an unhandled exception. A full disk is the likely cause of any other error."""
        for error in flatten_exceptions(errors):
            if reason := describe_full_disk(error, self.get_name(self.replica.me)):
                return reason
        return INTERNAL_ERROR_MESSAGE.format(type(unwrap_single(errors)).__name__)

    def _track_unfinished(self, task: StartTask) -> AbstractContextManager[None]:
        """Record a running job on disk, so that the job is a suspected cause if this daemon is killed.

        Worker tasks are not recorded.
        """
        if self.unfinished is None or task.worker is not None:
            return nullcontext()
        return self.unfinished.track(task.claim)

    def _log_end(self, task: StartTask, result: TaskResult | None, reason: str, started_ms: int) -> None:
        canceller = find_canceller(task, self.replica.runs, self.get_name)
        took_s = max(0, self.wall_ms() - started_ms) / 1000
        log_end(task, result, reason, self._stops.pop(task.claim, None), canceller, took_s)

    def _create_artifact_store(self, task: StartTask, blob_fetcher: BlobFetcher) -> BlobArtifactStore:
        async def fetch(blob: Cid, size_bytes: int, is_required: bool) -> None:
            await blob_fetcher.require((blob,), (), RETURN_S_MAX if is_required else 0.0, task.account, size_bytes)

        async def announce_artifact(artifact: Artifact) -> None:
            if self._is_branch_result(self.replica.runs.get(task.run)):  # no other run can dispatch one
                await self.record_save(Saved(task.run, task.task, task.claim, artifacts=(artifact,)))

        return BlobArtifactStore(
            self.blobs,
            task.run,
            lambda name: self._find_artifacts(task, name),
            caches=lambda: self.replica.coterie.caches,
            fetch=fetch,
            put_file=lambda path: blob_fetcher.quotas.put_file(self.blobs, path, task.account),
            publish=lambda cache: self.record_save(Saved(task.run, task.task, task.claim, (cache,))),
            is_deleted=self.replica.coterie.is_cache_deleted,
            announce_artifact=announce_artifact,
        )

    def _find_artifacts(self, task: StartTask, name: str) -> tuple[Artifact, ...]:
        """Return the artifacts of a run that a task may read, given its ID or the numeric ID that its steps see.

        Raise UserError for any other run, so that a job never takes it for a run without artifacts.
        """
        runs = self.replica.runs
        crosses = self.artifacts_across_repositories and name != task.run and self.plans.is_trusted(task)
        run = runs.find_for_job(task.run, name, crosses_repositories=crosses)
        if name == task.run:
            return () if run is None else runs.get_artifacts(run)
        if run is None:
            raise UserError(
                f"this repository has no run {name} in the coterie",
                "for a run of the forge, use `gh run download`; a job can read the runs of other repositories only if "
                "it is trusted and its machine sets artifacts_across_repositories: true",
            )
        if run.id != task.run and self.replica.members.lacks_privilege(self.replica.me, "files"):
            raise DeniedByPolicy(f"it {explain_missing_privilege('files')}")
        if run.id != task.run and runs.is_tainted(run):  # the reader may be privileged or may save a cache
            raise UserError(
                f"run {name} reused the artifacts or outputs of another ref, so other runs cannot read its artifacts",
                "rerun all of its jobs, and set COTERIE_REUSE: false in the env of its workflow",
            )
        if not crosses and self._is_branch_result(runs.get(task.run)) and not self._is_branch_result(run):
            raise UserError(f"run {name} is a submitted, debug or shadow run", "use a run that the repository started")
        return runs.get_artifacts(run) if run.id == task.run else runs.get_published_artifacts(run)

    def _is_branch_result(self, run: Run | None) -> bool:
        if run is None or run.origin is None or run.origin.is_trial:
            return False
        return self.replica.coterie.repositories.is_fetched(run)

    async def _execute(
        self, task: StartTask, runner: Runner, blob_fetcher: BlobFetcher, store: BlobArtifactStore
    ) -> TaskResult:
        if task.worker is None and not task.gate and (fault := await self.find_fault()):
            raise TryLater(fault)
        blobs = (task.plan,) if task.source is None else (task.plan, task.source)
        if INPUT not in task.inputs or task.worker is None:
            for blob in blobs:
                size_bytes = self._get_large_input_size(task, blob)
                try:
                    await blob_fetcher.require((blob,), (task.submitter,), member=task.account, size_bytes=size_bytes)
                except TryLater as error:
                    raise TryLater(self._describe_missing_input(task, blob, error), error.hint) from None
                await self.blobs.materialize(blob)  # this may have to reassemble the file, which can be slow
        await _fetch_outputs(task, blob_fetcher)
        if task.worker is not None:
            return await self.workers.run(task)

        def report(step: str | None) -> None:
            if announce := self._announce_begun.pop(task.claim, None):
                announce()
            if self.steps.setdefault(task.claim, None) is None and step is not None:
                self.forward_cancellations(task.run, runner)  # the run may have been cancelled during the preparation
                self._preparing.discard(task.claim)
            if step is not None:  # `fromJSON` can yield a lone surrogate
                self.steps[task.claim] = step.encode(errors="replace").decode()
            self.changes.notify(task.run)

        async with self.logs.open(task.run, task.task, task.attempt) as writer:
            # After a suspension, this can run before the timer or the effect that stops the task.
            if obstacle := self.replica.local.find_start_obstacle(task.claim, trio.current_time()):
                raise TryLater(obstacle)
            if refusal := self._find_refusal(task):
                return refusal
            self._preparing.add(task.claim)
            return await runner.run(task, writer, report, store)

    def _get_large_input_size(self, task: StartTask, blob: Cid) -> int:
        """Return the size that the submitter declared for a large blob, or 0."""
        run = self.replica.runs.get(task.run)
        inputs = run.submission.op.large_inputs if run and run.submission else ()
        return next((item.size_bytes for item in inputs if item.blob == blob), 0)

    def _find_refusal(self, task: StartTask) -> TaskResult | None:
        """Return the result of a job that must not start because its commit is from a fork and was rejected."""
        request = None if task.gate else self.plans.find_rejection(task)
        return None if request is None else TaskResult("failure", reason=f"its commit was rejected in run {request}")

    def _describe_missing_input(self, task: StartTask, blob: Cid, error: TryLater) -> str:
        """Say which file of the submission is missing, and how to get it back."""
        submitter, is_source = self.get_name(task.submitter), blob == task.source
        remedy = (
            "submit the workflow again"
            if task.submitter == self.replica.me
            else f"{submitter} submitted it, and must be online until it has been copied"
        )
        return f"the {'source tree' if is_source else 'plan'} is missing ({error.message}); {remedy}"

    async def _complete(self, task: StartTask, result: TaskResult, started_ms: int, quotas: DiskQuotas) -> TaskResult:
        path = self.logs.find_finished(task.run, task.task, task.attempt)
        cid = None
        if path is not None:
            try:
                cid = await quotas.adopt(self.blobs, path, task.account)
            except UserError as error:
                log.warning("cannot store the job log", run=task.run, task=task.task, reason=str(error))
        if result.log is not None and self.blobs.has(result.log):  # a reused log may be on another machine
            quotas.charge_blob(self.blobs, result.log, task.account)
        if result.steps is not None:
            quotas.charge_blob(self.blobs, result.steps, task.account)
        started = result.started_ms or started_ms
        return replace(result, log=result.log or cid, started_ms=started, ended_ms=result.ended_ms or self.wall_ms())


async def _fetch_outputs(task: StartTask, blob_fetcher: BlobFetcher) -> None:
    """Fetch the outputs of a task's needs that are too long for the clock."""
    for stored_output in (stored_output for need in task.needs.values() for stored_output in need.kept.values()):
        await blob_fetcher.require((stored_output.blob,), (stored_output.peer, task.submitter), member=task.account)
