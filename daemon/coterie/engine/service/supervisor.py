"""Runs each execution in its own task, and resumes executions that were interrupted by disk errors."""

from collections.abc import Callable, Sequence
from typing import Final

import structlog
import trio

from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.execution import LiveExecution
from coterie.engine.executor.state import ExecutionState
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, StepRow
from coterie.engine.model import RUN_ENDED
from coterie.engine.service.directories import BadSource, ExecutionDirectories, SourceMissing
from coterie.system.disk import DiskFailed
from coterie.system.exception_groups import flatten_exceptions
from coterie_protocols.backoff import increase_backoff

RETRY_DELAY_FIRST_S: Final = 1.0
RETRY_DELAY_MAX_S: Final = 60.0
"""The delay doubles after each disk error, up to this limit. Retries continue until an operator fixes the disk."""

InitialCommand = Callable[[LiveExecution, int], None]
"""A command to apply before an execution's first iteration."""

log = structlog.get_logger(__name__)


class ExecutionProgress:
    """The lifecycle events of an execution that is running in this daemon.

    Attributes:
        started: Set once the first iteration has run, or was prevented by an error.
        committed: Set once the execution and its initial command are in the journal.
        ended: Set once the execution is no longer running.
        interrupted: Whether the execution is waiting to retry after a disk error.
    """

    __slots__ = ("committed", "ended", "interrupted", "started")

    def __init__(self) -> None:
        self.started = trio.Event()
        self.committed = trio.Event()
        self.ended = trio.Event()
        self.interrupted = False


class ExecutionSupervisor:
    """Runs executions in `nursery`. Cancelling the nursery stops all steps, and the executions resume at next startup.

    Implements `ExecutionObserver`. `on_end` is called with the ID of each execution that finishes or is interrupted.
    """

    def __init__(
        self,
        engine: WorkflowEngine,
        directories: ExecutionDirectories,
        nursery: trio.Nursery,
        on_end: Callable[[str], None],
    ) -> None:
        self._engine = engine
        self._directories = directories
        self._nursery = nursery
        self._on_end = on_end
        self._running: dict[str, ExecutionProgress] = {}
        self._uncommitted: dict[str, ExecutionProgress] = {}

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        """Signal an execution's first commit, and release its working directory when it finishes."""
        if self._uncommitted:
            progress = self._uncommitted.pop(live.record.id, None)
            if progress is not None:
                progress.committed.set()
        if change is not None and change.state in RUN_ENDED:
            self._directories.release_work_dir(live.record.id)

    def get_progress(self, execution: str) -> ExecutionProgress | None:
        """Return the progress of an execution, or None if it is not running in this daemon."""
        return self._running.get(execution)

    def start(self, record: ExecutionRecord, prepare: InitialCommand | None = None) -> ExecutionProgress:
        """Start running an execution from its current state, unless it is already running."""
        existing = self._running.get(record.id)
        if existing is not None:
            return existing
        progress = self._running[record.id] = self._uncommitted[record.id] = ExecutionProgress()
        if record.id in self._engine.submissions.live:
            progress.started.set()
        self._nursery.start_soon(self._run_with_retries, progress, record, prepare, name=f"execution {record.id}")
        return progress

    async def _run_with_retries(
        self, progress: ExecutionProgress, record: ExecutionRecord, prepare: InitialCommand | None
    ) -> None:
        delay_s = RETRY_DELAY_FIRST_S
        try:
            while not await self._run_once(progress, record, prepare):
                progress.interrupted = True
                self._on_end(record.id)
                await trio.sleep(delay_s)
                delay_s = increase_backoff(delay_s, RETRY_DELAY_FIRST_S, RETRY_DELAY_MAX_S)
                progress.interrupted = False
                record = self._engine.core.journal.execution(record.id)  # reload its latest state
                if progress.committed.is_set():
                    prepare = None  # the initial command has already been committed
        finally:
            del self._running[record.id]
            self._uncommitted.pop(record.id, None)
            progress.started.set()
            progress.committed.set()
            progress.ended.set()
            self._on_end(record.id)

    async def _run_once(
        self, progress: ExecutionProgress, record: ExecutionRecord, prepare: InitialCommand | None
    ) -> bool:
        """Run an execution to completion. Return False after a disk error; any other error is a bug and propagates."""
        id_ = record.id

        def begin(live: LiveExecution, now_ms: int) -> None:
            if prepare is not None:
                prepare(live, now_ms)
            progress.started.set()  # waiters wake only after the first iteration, which has no await

        try:
            if record.state in RUN_ENDED and prepare is None:
                return True  # the execution finished before the disk error
            await self._prepare_source(record)
            async with self._engine.hosting() as host:
                await self._engine.submissions.run(record, host, begin)
        except (DiskFailed, ExceptionGroup) as error:
            failures = list(flatten_exceptions(error))
            if not all(isinstance(failure, DiskFailed) for failure in failures):
                raise
            log.error(
                "execution paused by a disk error; it will resume when writes succeed",
                execution=id_,
                reason=str(failures[0]),
            )
            return False
        return True

    async def _prepare_source(self, record: ExecutionRecord) -> None:
        try:
            await self._directories.prepare(record)
        except (SourceMissing, BadSource) as error:  # steps that need the tree will fail with their own error
            log.error("the source tree of an execution is missing", execution=record.id, reason=error.message)
