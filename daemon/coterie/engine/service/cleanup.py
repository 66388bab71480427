"""Deletes executions beyond the retention limits, with their directories and logs, in small non-blocking batches."""

import time
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.engine.engine import WorkflowEngine
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.service.directories import ExecutionDirectories
from coterie.engine.service.streams import StepLogs
from coterie.system.disk import DiskFailed
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import NotFound

INTERVAL_S: Final = 3600.0
FINISHED_PER_CLEANUP: Final = 500
"""Number of finished executions that triggers a cleanup before the next scheduled one."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class RetentionLimits:
    """Retention limits: seconds since an execution finished, and bytes on disk."""

    s: float
    bytes: int


class ExecutionCleanup:
    """Keeps the journal, directories and logs of executions within the retention limits."""

    def __init__(
        self,
        engine: WorkflowEngine,
        journal: SqliteJournal,
        directories: ExecutionDirectories,
        logs: StepLogs,
        retention: RetentionLimits,
    ) -> None:
        self._engine = engine
        self._journal = journal
        self._directories = directories
        self._logs = logs
        self._retention = retention
        self._finished_count = 0
        self._swept = False
        self._due = trio.Event()

    def on_execution_finished(self) -> None:
        """Count a finished execution, and trigger a cleanup if enough have accumulated."""
        self._finished_count += 1
        if self._finished_count >= FINISHED_PER_CLEANUP:
            self._due.set()

    async def run(self) -> None:
        """Prune periodically until cancelled. Disk errors are logged, and the next cycle tries again."""
        while True:
            try:
                deleted = await self.prune()
                if deleted:
                    log.info("old executions deleted", count=deleted)
            except DiskFailed as error:
                log.error("cannot delete old executions", reason=error.message)
            with trio.move_on_after(INTERVAL_S):
                await self._due.wait()
            self._finished_count, self._due = 0, trio.Event()

    async def prune(self) -> int:
        """Run one cleanup and return the number of deleted executions. Raise DiskFailed on a disk error."""
        deleted, has_more = 0, True
        while has_more:  # terminates because each batch deletes rows
            batch = self._journal.prune_batch(self._retention.bytes, self._retention.s, unix_ms())
            deleted, has_more = deleted + batch.executions, batch.has_more
            await trio.lowlevel.checkpoint()
        while not self._engine.submissions.live and self._journal.compact():
            await trio.lowlevel.checkpoint()
        await self._directories.sweep_sources(self._get_sources_in_use, time.time_ns() / 1e9)
        if deleted or not self._swept:  # the first sweep also removes leftovers of a previous daemon
            await self._directories.sweep(self._execution_exists)
            await self._logs.sweep(self._execution_exists)
            self._swept = True
        await self._logs.trim(self._retention.bytes, self._has_finished)
        return deleted

    def _execution_exists(self, name: str) -> bool:
        try:
            self._journal.execution(name)
        except NotFound:
            return False
        return True

    def _has_finished(self, name: str) -> bool:
        return self._execution_exists(name) and self._journal.execution(name).ended_ms is not None

    def _get_sources_in_use(self) -> set[str]:
        return {record.source for record in self._journal.unfinished() if record.source is not None}
