"""The daemon's execution service: submits, runs and controls executions, and recovers them after a crash."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, ClassVar, Final, Literal, cast

import structlog
import trio
from pydantic import ConfigDict, Field

from coterie.engine import commands
from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.keys import require_same_call
from coterie.engine.executor.plan_cache import PlannedWorkflow
from coterie.engine.executor.state import ExecutionObserver
from coterie.engine.executor.submissions import ExecutionRequest
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import RUN_ENDED, Json
from coterie.engine.service.cleanup import ExecutionCleanup, RetentionLimits
from coterie.engine.service.directories import ExecutionDirectories, SourceBlobs
from coterie.engine.service.measurements import ExecutionMeasurer, Timelines
from coterie.engine.service.plans import PlanQueries
from coterie.engine.service.queries import ExecutionQueries
from coterie.engine.service.streams import ExecutionStreams, ExecutionWatchers, StepLogs
from coterie.engine.service.supervisor import ExecutionSupervisor, InitialCommand
from coterie.engine.service.views import ExecutionView
from coterie.engine.settings import EngineSettings
from coterie.formats.request_fields import OPTIONAL, Priority, ShortString
from coterie.sandbox.processes.client import STEP_NICENESS
from coterie.sandbox.processes.tracking import kill_orphans, make_tracking_prefix
from coterie.system.wall_clock import unix_ms
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater

JOURNAL_FILE: Final = "engine.db"
DIRECTORY: Final = "executions"
KEY_CHARS_MAX: Final = 512
LARGE_DOCUMENT_STEPS: Final = 500
"""Workflows with at least this many steps are parsed and planned in a thread, to keep the event loop responsive."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ExecutionsSettings:
    """Settings of the execution service.

    `data_dir` is the daemon's data directory, `env` is the environment passed to steps, and durations are seconds.
    """

    data_dir: Path
    steps: int = 2
    queue_max: int = 1000
    resources: Mapping[str, float] = field(default_factory=dict[str, float])
    durability: Literal["strict", "relaxed"] = "strict"
    keep_s: float = 30 * 86_400.0
    keep_bytes: int = 4 * 1024**3
    grace_s: float = 5.0
    log_bytes_max: int = 1024**3
    env: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True, slots=True)
class ExecutionSubmission:
    """A request to execute a workflow.

    `document` has the schema coterie.workflow/1. `source` is the ID that /v1/sources returned for the source tree.
    Submitting the same `key` again returns the existing execution.
    """

    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title="ExecutionBody")  # the name of its OpenAPI schema

    document: dict[str, Json]
    inputs: Annotated[Mapping[str, Json], OPTIONAL] = field(default_factory=dict[str, Json])
    key: Annotated[str, Field(min_length=1, max_length=KEY_CHARS_MAX)] | None = None
    retry: Annotated[bool, OPTIONAL] = False
    """Whether to rerun a failed execution with the same key using this document. Unchanged completed steps are
    reused.
    """
    priority: Priority | None = None
    source: ShortString | None = None


class ExecutionService:
    """Manages all executions of one daemon. Use it inside `async with service.open()`."""

    def __init__(
        self, settings: ExecutionsSettings, blobs: SourceBlobs, observers: tuple[ExecutionObserver, ...] = ()
    ) -> None:
        directory = settings.data_dir / DIRECTORY
        self.directories = ExecutionDirectories(directory, blobs)
        self.watchers = ExecutionWatchers()
        self.logs = StepLogs(directory / "logs", settings.log_bytes_max, unix_ms, self.watchers.notify)
        self._settings = settings
        self._work_dir = directory
        self.journal = SqliteJournal(settings.data_dir / JOURNAL_FILE, durability=settings.durability)
        self.engine = WorkflowEngine(
            settings=_build_engine_settings(settings, directory),
            journal=self.journal,
            output=self.logs,
            observers=(*observers, self.watchers),
        )
        self.engine.submissions.directories = self.directories
        self.queries = ExecutionQueries(self.engine, self.journal)
        self.engine.core.observers.append(self.queries)
        self.streams = ExecutionStreams(self.queries, self.journal, self.logs, self.watchers)
        self.measurer = ExecutionMeasurer(self.queries, self.journal)
        self.timelines = Timelines(self.queries, self.journal)
        self.plans = PlanQueries(self.engine, self.queries, self.journal)
        retention = RetentionLimits(settings.keep_s, settings.keep_bytes)
        self._cleanup = ExecutionCleanup(self.engine, self.journal, self.directories, self.logs, retention)
        self._run_scope = trio.CancelScope()
        self._all_stopped = trio.Event()

    @asynccontextmanager
    async def open(self) -> AsyncGenerator[None]:
        """Resume unfinished executions and run new ones until the context exits.

        Executions that are unfinished at exit resume at the next startup.
        """
        try:
            killed = await kill_orphans(make_tracking_prefix(self._work_dir))
            if killed:
                log.warning("killed orphaned processes of a previous daemon", processes=killed)
            async with self.engine, trio.open_nursery() as nursery:
                await nursery.start(self._run_all)
                nursery.start_soon(self._cleanup.run)
                yield
                await self.stop()
                nursery.cancel_scope.cancel()
        finally:
            self.close()

    def list_sources(self) -> set[Cid]:
        """Return the source tree blobs of all stored executions, which are needed to rerun them."""
        return set(map(Cid, self.journal.sources()))

    def close(self) -> None:
        """Close the logs and the journal. Safe to call more than once."""
        self.logs.close()
        self.journal.close()

    async def stop(self) -> None:
        """Stop all steps, start no new ones, and wait until they have exited."""
        self._run_scope.cancel()
        await self._all_stopped.wait()

    async def _run_all(self, *, task_status: trio.TaskStatus[None]) -> None:
        try:
            with self._run_scope:
                async with trio.open_nursery() as nursery:
                    self.supervisor = ExecutionSupervisor(
                        self.engine, self.directories, nursery, self._on_execution_end
                    )
                    self.engine.core.observers.append(self.supervisor)
                    self._resume()
                    task_status.started()
                    await trio.sleep_forever()
        finally:
            self._all_stopped.set()

    def _resume(self) -> None:
        unfinished = {record.id: record for record in self.journal.unfinished()}
        for record in unfinished.values():
            if not self._is_resumed_by_parent(record, unfinished):
                self.supervisor.start(record)
        if unfinished:
            log.info("executions resumed", count=len(unfinished))

    def _is_resumed_by_parent(self, record: ExecutionRecord, unfinished: Mapping[str, ExecutionRecord]) -> bool:
        """Return whether a `workflow` step of an unfinished execution started this one.

        A child's key is that step's idempotency key, PARENT/STEP. Users may choose keys of the same form.
        """
        parent_id, _, step_id = (record.key or "").partition("/")
        if not step_id or parent_id not in unfinished:
            return False
        steps = self.engine.submissions.plans.get_for_execution(unfinished[parent_id]).spec.steps
        return any(
            (step.config["step"].get("type") if step.type == "map" else step.type) == "workflow"
            for step in steps
            if step.id == step_id.partition("[")[0]
        )

    def _on_execution_end(self, id_: str) -> None:
        self._cleanup.on_execution_finished()
        self.watchers.notify(id_)

    # --- submitting ---

    async def submit(
        self, submission: ExecutionSubmission, submitter: str = "", tree: Path | None = None
    ) -> ExecutionView:
        """Accept and start an execution. `tree` is a tar file that contains the source tree.

        The execution and its source tree are stored durably before this method returns. Raise InvalidWorkflow,
        ExecutionQueueFull, BadSource, DiskFailed, or UserError for invalid inputs.
        """
        source = None if tree is None else await self.directories.store_source(tree)
        planned = await self._plan_document(submission.document)
        request = ExecutionRequest(
            planned.spec,
            submission.inputs,
            key=submission.key,
            submitter=submitter,
            priority=submission.priority,
            source=source,
            planned=planned,
        )
        self._check_not_stopping()
        async with self.engine.hosting() as host:
            require_same_call(self.engine.submissions, request, may_renew=submission.retry)
            record = self.engine.submissions.start(request, host)
        if submission.retry and record.state in ("failed", "cancelled"):
            record = commands.renew(self.engine.submissions, record, request)
        if record.state not in RUN_ENDED:
            await self._start(record, None)
        return self.queries.build_view(record)

    async def _plan_document(self, document: object) -> PlannedWorkflow:
        plan = self.engine.submissions.plans.plan_document
        if _count_steps(document) < LARGE_DOCUMENT_STEPS:
            return plan(document)
        return await trio.to_thread.run_sync(plan, document)

    # --- commands; each may raise NotFound or NotPossible ---

    async def cancel(self, id_: str, reason: str) -> ExecutionView:
        """Stop the running steps, start no new ones, and wait until the execution has finished."""
        id_ = await self._resolve_for_command(id_)
        await self.engine.cancel_workflow(id_, reason)
        return self.queries.get_view(id_)

    async def pause(self, id_: str) -> ExecutionView:
        """Start no new steps until the execution is resumed. Running steps continue."""
        id_ = await self._resolve_for_command(id_)
        await self.engine.pause_workflow(id_)
        return self.queries.get_view(id_)

    async def resume(self, id_: str) -> ExecutionView:
        """Resume a paused execution."""
        id_ = await self._resolve_for_command(id_)
        await self.engine.resume_workflow(id_)
        return self.queries.get_view(id_)

    async def skip(self, id_: str, step: str, reason: str) -> ExecutionView:
        """Mark a step as done, without a result."""
        id_ = await self._resolve_for_command(id_)
        await self.engine.skip_step(id_, step, reason)
        return self.queries.get_view(id_)

    async def signal(self, id_: str, name: str, data: Json) -> ExecutionView:
        """Send a signal for a `wait` step to receive."""
        id_ = await self._resolve_for_command(id_)
        await self.engine.signal(id_, name, data)
        return self.queries.get_view(id_)

    async def answer(self, id_: str, step: str, value: Json) -> ExecutionView:
        """Answer an `input` step. Raise NotAsked or BadAnswer if the answer is not accepted."""
        id_ = await self._resolve_for_command(id_)
        await self.engine.answer(id_, step, value)
        return self.queries.get_view(id_)

    async def retry(self, id_: str, step: str | None) -> ExecutionView:
        """Retry one step, or all failed and cancelled steps, in the same execution.

        Return once the retry has been committed to the journal.
        """
        id_ = await self._resolve_for_command(id_)
        record, prepare = await commands.prepare_retry(self.engine.submissions, id_, step)
        if prepare is not None:
            await self._start(record, prepare)
        return self.queries.get_view(id_)

    async def rerun(self, id_: str, failed: bool, step: str | None) -> ExecutionView:
        """Run the same plan as a new execution, reusing results where possible (see `commands.rerun`)."""
        await self.directories.prepare(self.queries.find(id_))
        self._check_not_stopping()
        record = commands.rerun(self.engine.submissions, self.queries.find(id_).id, failed=failed, step=step)
        await self._start(record, None)
        return self.queries.get_view(record.id)

    async def _start(self, record: ExecutionRecord, prepare: InitialCommand | None) -> None:
        progress = self.supervisor.start(record, prepare)
        if not progress.started.is_set():  # waiting on a set event would still yield to other tasks
            await progress.started.wait()
        if prepare is not None:
            await progress.committed.wait()

    def _check_not_stopping(self) -> None:
        """Raise TryLater if the service is stopping."""
        if self._run_scope.cancel_called:
            raise TryLater("this daemon is stopping", "try again after it has restarted")

    async def _resolve_for_command(self, id_: str) -> str:
        """Return the full ID of an execution once it can accept commands. Raise NotFound or TryLater."""
        self._check_not_stopping()
        record = self.queries.find(id_)
        progress = self.supervisor.get_progress(record.id)
        if progress is not None and progress.interrupted:
            raise TryLater(
                f"{record.id} is paused by a disk error", "free some disk space; see the daemon's log for details"
            )
        if progress is not None and record.state in RUN_ENDED:
            await progress.ended.wait()  # the last iteration is over, so a new command would be ignored
        return record.id


def _count_steps(document: object) -> int:
    steps = cast("Mapping[str, object]", document).get("steps") if isinstance(document, dict) else None
    return len(cast("list[object]", steps)) if isinstance(steps, list) else 0


def _build_engine_settings(settings: ExecutionsSettings, directory: Path) -> EngineSettings:
    return EngineSettings(
        refuses_state=True,
        max_concurrent_tasks=settings.steps,
        threads_max=settings.steps,
        queue_max=settings.queue_max,
        resources=settings.resources,
        grace_s=settings.grace_s,
        isolate_functions=True,
        env=settings.env,
        work_dir=directory,
        niceness=STEP_NICENESS,
    )
