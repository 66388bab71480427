"""Deletes executions beyond the retention limits, with their directories and logs, in small non-blocking batches."""

import time
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.engine.engine import WorkflowEngine
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.service.folders import ExecutionFolders
from coterie.engine.service.following import StepLogs
from coterie.system.disk import DiskFailed
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import NotFound

INTERVAL_S: Final = 3600.0
ENDED_MAX: Final = 500
"""Number of finished executions that triggers a cleanup before the next scheduled one."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class KeepLimits:
    """Retention limits: seconds since an execution finished, and bytes on disk."""

    s: float
    bytes: int


class Cleanup:
    """Keeps the journal, directories and logs of executions within the retention limits."""

    def __init__(
        self,
        engine: WorkflowEngine,
        journal: SqliteJournal,
        directories: ExecutionFolders,
        logs: StepLogs,
        retention: KeepLimits,
    ) -> None:
        self._engine = engine
        self._journal = journal
        self._folders = directories
        self._logs = logs
        self._keep = retention
        self._ended = 0
        self._swept = False
        self._due = trio.Event()

    def one_ended(self) -> None:
        """Count a finished execution, and trigger a cleanup if enough have accumulated."""
        self._ended += 1
        if self._ended >= ENDED_MAX:
            self._due.set()

    async def run(self) -> None:
        """Prune periodically until cancelled. Disk errors are logged, and the next cycle tries again."""
        while True:
            try:
                deleted = await self.tidy()
                if deleted:
                    log.info("old executions deleted", count=deleted)
            except DiskFailed as error:
                log.error("cannot delete old executions", reason=error.message)
            with trio.move_on_after(INTERVAL_S):
                await self._due.wait()
            self._ended, self._due = 0, trio.Event()

    async def tidy(self) -> int:
        """Run one cleanup and return the number of deleted executions. Raise DiskFailed on a disk error."""
        deleted, has_more = 0, True
        while has_more:  # terminates because each batch deletes rows
            batch = self._journal.prune_piece(self._keep.bytes, self._keep.s, unix_ms())
            deleted, has_more = deleted + batch.executions, batch.more
            await trio.lowlevel.checkpoint()
        while not self._engine.submissions.live and self._journal.tidy():
            await trio.lowlevel.checkpoint()
        await self._folders.sweep_sources(self._sources_in_use, time.time_ns() / 1e9)
        if deleted or not self._swept:  # the first sweep also removes leftovers of a previous daemon
            await self._folders.sweep(self._is_known)
            await self._logs.sweep(self._is_known)
            self._swept = True
        await self._logs.trim(self._keep.bytes, self._has_ended)
        return deleted

    def _is_known(self, name: str) -> bool:
        try:
            self._journal.execution(name)
        except NotFound:
            return False
        return True

    def _has_ended(self, name: str) -> bool:
        return self._is_known(name) and self._journal.execution(name).ended_ms is not None

    def _sources_in_use(self) -> set[str]:
        return {record.source for record in self._journal.unfinished() if record.source is not None}
