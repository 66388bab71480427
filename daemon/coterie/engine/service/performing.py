"""Runs each execution in its own task, and resumes executions that were interrupted by disk errors."""

from collections.abc import Callable, Sequence
from typing import Final

import structlog
import trio

from coterie.engine.engine import WorkflowEngine
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, KeptNote, StepRow
from coterie.engine.model import RUN_ENDED
from coterie.engine.performing.execution import LiveExecution
from coterie.engine.performing.state import ExecutionState
from coterie.engine.service.folders import BadSource, ExecutionFolders, SourceGone
from coterie.system.blame import errors_in
from coterie.system.disk import DiskFailed
from coterie_protocols.backoff import increase_backoff

PAUSE_FIRST_S: Final = 1.0
PAUSE_MAX_S: Final = 60.0
"""The delay doubles after each disk error, up to this limit. Retries continue until an operator fixes the disk."""

Prepare = Callable[[LiveExecution, int], None]
"""A command to apply before an execution's first iteration."""

log = structlog.get_logger(__name__)


class Performance:
    """The lifecycle events of an execution that is running in this daemon.

    Attributes:
        started: Set once the first iteration has run, or was prevented by an error.
        committed: Set once the execution and its initial command are in the journal.
        ended: Set once the execution is no longer running.
        interrupted: Whether the execution is waiting to retry after a disk error.
    """

    __slots__ = ("begun", "committed", "ended", "interrupted")

    def __init__(self) -> None:
        self.begun = trio.Event()
        self.committed = trio.Event()
        self.ended = trio.Event()
        self.interrupted = False


class Performer:
    """Runs executions in `nursery`. Cancelling it stops all steps; the executions resume at the next startup.

    Implements `ExecutionObserver`. `on_end` is called with the ID of each execution that finishes or is interrupted.
    """

    def __init__(
        self,
        engine: WorkflowEngine,
        directories: ExecutionFolders,
        nursery: trio.Nursery,
        on_end: Callable[[str], None],
    ) -> None:
        self._engine = engine
        self._folders = directories
        self._nursery = nursery
        self._on_end = on_end
        self._performances: dict[str, Performance] = {}
        self._beginning: dict[str, Performance] = {}

    def committed(
        self, live: ExecutionState, rows: Sequence[StepRow], notes: Sequence[KeptNote], change: ExecutionChange | None
    ) -> None:
        """Signal an execution's first commit, and release its working directory when it finishes."""
        if self._beginning:
            progress = self._beginning.pop(live.record.id, None)
            if progress is not None:
                progress.committed.set()
        if change is not None and change.state in RUN_ENDED:
            self._folders.forget(live.record.id)

    def of(self, execution: str) -> Performance | None:
        """Return the progress of an execution, or None if it is not running in this daemon."""
        return self._performances.get(execution)

    def start(self, record: ExecutionRecord, prepare: Prepare | None = None) -> Performance:
        """Start running an execution from its current state, unless it is already running."""
        existing = self._performances.get(record.id)
        if existing is not None:
            return existing
        progress = self._performances[record.id] = self._beginning[record.id] = Performance()
        if record.id in self._engine.submissions.live:
            progress.begun.set()
        self._nursery.start_soon(self._perform, progress, record, prepare, name=f"execution {record.id}")
        return progress

    async def _perform(self, progress: Performance, record: ExecutionRecord, prepare: Prepare | None) -> None:
        delay_s = PAUSE_FIRST_S
        try:
            while not await self._once(progress, record, prepare):
                progress.interrupted = True
                self._on_end(record.id)
                await trio.sleep(delay_s)
                delay_s = increase_backoff(delay_s, PAUSE_FIRST_S, PAUSE_MAX_S)
                progress.interrupted = False
                record = self._engine.core.journal.execution(record.id)  # reload its latest state
                if progress.committed.is_set():
                    prepare = None  # the initial command has already been committed
        finally:
            del self._performances[record.id]
            self._beginning.pop(record.id, None)
            progress.begun.set()
            progress.committed.set()
            progress.ended.set()
            self._on_end(record.id)

    async def _once(self, progress: Performance, record: ExecutionRecord, prepare: Prepare | None) -> bool:
        """Run an execution to completion. Return False after a disk error; any other error is a bug and propagates."""
        id_ = record.id

        def begin(live: LiveExecution, now_ms: int) -> None:
            if prepare is not None:
                prepare(live, now_ms)
            progress.begun.set()  # waiters wake only after the first iteration, which has no await

        try:
            if record.state in RUN_ENDED and prepare is None:
                return True  # it finished before the disk error
            await self._prepare(record)
            async with self._engine.hosting() as host:
                await self._engine.submissions.run(record, host, begin)
        except (DiskFailed, ExceptionGroup) as error:
            failures = list(errors_in(error))
            if not all(isinstance(failure, DiskFailed) for failure in failures):
                raise
            log.error(
                "execution paused by a disk error; it will resume when writes succeed",
                execution=id_,
                reason=str(failures[0]),
            )
            return False
        return True

    async def _prepare(self, record: ExecutionRecord) -> None:
        try:
            await self._folders.prepare(record)
        except (SourceGone, BadSource) as error:  # steps that need the tree will fail with their own error
            log.error("the source tree of an execution is missing", execution=record.id, reason=error.message)
