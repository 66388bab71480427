"""Stores the output of steps, and streams that output and execution changes to clients.

Each attempt has a log file, `<execution>/<step>.<attempt>.log`, with a timestamp on every line.
"""

import os
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.engine.executor.state import ExecutionState
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, StepRow
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import RUN_ENDED
from coterie.engine.service.directories import sweep
from coterie.engine.service.queries import ExecutionQueries
from coterie.engine.service.views import ExecutionView, StepView
from coterie.formats.log_file import LogFile, open_log
from coterie.sandbox.processes.limits import measure_tree
from coterie.system.changes import ChangeNotifier, Watcher
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.errors import NotFound

READ_BYTES: Final = 64 * 1024
DELETED_NOTICE: Final = "this log was deleted to free disk space: see the engine_keep_bytes setting"

UPDATE_INTERVAL_S: Final = 0.1
"""Minimum time between two updates about an execution."""
STEPS_PER_UPDATE_MAX: Final = 200
"""Maximum number of steps in one update, which takes about 4 ms. The remaining steps follow in later updates."""

log = structlog.get_logger(__name__)


class StepLogs:
    """An `OutputSink` that writes up to `log_bytes_max` per attempt under `directory`. Use from one event loop only.

    `on_open` is called with the execution ID whenever a log is opened. If the disk is full, lines are dropped and the
    daemon logs an error, but the step does not fail.
    """

    def __init__(
        self, directory: Path, log_bytes_max: int, wall_ms: Callable[[], int], on_open: Callable[[str], None]
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._directory = directory
        self._log_bytes_max = log_bytes_max
        self._wall_ms = wall_ms
        self._open: dict[Path, LogFile | None] = {}
        self._on_open = on_open

    # --- OutputSink ---

    def line(self, record: ExecutionRecord, step: str, attempt: int, text: str) -> None:
        """Write a line of an attempt's output, opening the log file on first use."""
        path = self.get_path(record.id, step, attempt)
        if path not in self._open:
            self._open[path] = self._open_log(path)
            self._on_open(record.id)
        if (writer := self._open[path]) is not None:
            writer.handle_line(text)

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Close an attempt's log."""
        if self._open:
            self._close(self.get_path(record.id, step, attempt))

    # --- for readers ---

    def get_path(self, execution: str, step: str, attempt: int) -> Path:
        """Return the path of an attempt's log, which may not exist. Engine IDs cannot escape the directory."""
        return self._directory / execution / f"{step}.{attempt}.log"

    def read(self, path: Path, offset: int) -> bytes:
        """Read up to READ_BYTES of a log from `offset`. Return empty bytes if there is no more data yet."""
        if writer := self._open.get(path):
            writer.flush()
        try:
            file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return b""
        try:
            return os.pread(file, READ_BYTES, offset)
        finally:
            os.close(file)

    def is_open(self, path: Path) -> bool:
        """Return whether the log is still being written."""
        return path in self._open

    async def wait_for_output(self, path: Path) -> None:
        """Wait until an open log has more data or is closed."""
        writer = self._open.get(path)
        if writer is not None:
            await writer.changed.wait()

    async def sweep(self, execution_exists: Callable[[str], bool]) -> int:
        """Remove the logs of deleted executions. Return the number of executions whose logs were removed."""
        return await sweep(self._directory, execution_exists)

    async def trim(self, bytes_max: int, has_finished: Callable[[str], bool]) -> None:
        """Truncate the logs of finished executions, oldest first, until all logs fit in `bytes_max`."""
        directories = await trio.to_thread.run_sync(self._list_sizes)
        excess = sum(size for _, size, _ in directories) - bytes_max
        for _, size, name in directories:
            if excess <= 0:
                break
            if has_finished(name):
                await trio.to_thread.run_sync(self._truncate, name)
                excess -= size

    def _list_sizes(self) -> list[tuple[float, int, str]]:
        """Return (modification time, log size in bytes, ID) for each execution, oldest first."""
        return sorted(
            (entry.stat().st_mtime, measure_tree(entry.path), entry.name) for entry in os.scandir(self._directory)
        )

    def _truncate(self, execution: str) -> None:
        for path in (self._directory / execution).iterdir():
            path.write_text(f"{format_rfc3339(self._wall_ms())} {DELETED_NOTICE}\n")

    def close(self) -> None:
        """Flush and close all logs."""
        for path in list(self._open):
            self._close(path)

    def _open_log(self, path: Path) -> LogFile | None:
        try:
            # Append, because a crashed daemon may have written to this file. Attempt numbers are never reused.
            return open_log(path, self._log_bytes_max, self._wall_ms, append=True)
        except OSError as error:
            _log_write_error(path, error)
            return None

    def _close(self, path: Path) -> None:
        if writer := self._open.pop(path, None):
            try:
                writer.close()
            except OSError as error:
                _log_write_error(path, error)


def _log_write_error(path: Path, error: OSError) -> None:
    log.error("cannot write step output", file=str(path), reason=error.strerror)


class ExecutionWatchers:
    """An `ExecutionObserver` that tells an execution's watchers which steps changed, by position."""

    def __init__(self) -> None:
        self._changes: dict[str, ChangeNotifier[int]] = {}
        self.all: ChangeNotifier[str] = ChangeNotifier()
        """Reports the IDs of all executions that change."""

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        """Notify watchers of a commit. This costs only a dict lookup if there are none."""
        self.all.notify(live.record.id)
        if (changes := self._changes.get(live.record.id)) is not None:
            changes.notify(*[row.position for row in rows])

    def notify(self, execution: str) -> None:
        """Notify watchers of a change without a commit: the execution finished or is no longer running."""
        self.all.notify(execution)
        if (changes := self._changes.get(execution)) is not None:
            changes.notify()

    @contextmanager
    def watch(self, execution: str) -> Generator[Watcher[int]]:
        """Watch an execution for changes from now on."""
        changes = self._changes.setdefault(execution, ChangeNotifier())
        try:
            with changes.watch() as watcher:
                yield watcher
        finally:
            if not changes.watchers:
                self._changes.pop(execution, None)


class NoOutputYet(NotFound):
    """The step has no output because it has not started."""

    code = "no-output"


class ExecutionStreams:
    """Streams the logs and changes of executions."""

    def __init__(
        self, queries: ExecutionQueries, journal: SqliteJournal, logs: StepLogs, watchers: ExecutionWatchers
    ) -> None:
        self._queries = queries
        self._journal = journal
        self._logs = logs
        self._watchers = watchers

    async def stream_log(
        self, id_: str, step: str, attempt: int | None, offset: int, follow: bool
    ) -> AsyncGenerator[bytes]:
        """Yield the output of an attempt (the latest if None) from byte `offset`.

        With `follow`, wait for the step to start and continue until the attempt finishes. Raise NotFound if the
        execution, step or output does not exist.
        """
        record = self._queries.find(id_)
        position = await self._queries.find_position(record, step)
        with self._watchers.watch(record.id) as watcher:
            attempt_number = attempt or await self._wait_for_attempt(record, step, position, follow, watcher)
            path = self._logs.get_path(record.id, step, attempt_number)
            while True:
                finished = self._has_attempt_finished(
                    record, position, attempt_number
                )  # check before the final read, so no output is missed
                while chunk := self._logs.read(path, offset):
                    offset += len(chunk)
                    yield chunk
                    await trio.lowlevel.checkpoint()
                if finished or not follow:
                    return
                if self._logs.is_open(path):
                    await self._logs.wait_for_output(path)
                else:
                    await watcher.wait()  # until the log is opened or the attempt finishes

    async def _wait_for_attempt(
        self, record: ExecutionRecord, step: str, position: int, follow: bool, watcher: Watcher[int]
    ) -> int:
        """Return the number of the step's latest attempt. With `follow`, wait for the first one to start."""
        while True:
            row = self._journal.row(record.id, position)
            if row is not None and row.attempt:
                return row.attempt
            if not follow or self._queries.find(record.id).state in RUN_ENDED:
                status = "is pending" if row is None else f"is {row.state}"
                raise NoOutputYet(
                    f"step {step} has no output: it {status}", f"to see why, run: coterie explain {record.id}"
                )
            await watcher.wait()

    def _has_attempt_finished(self, record: ExecutionRecord, position: int, attempt: int) -> bool:
        row = self._journal.row(record.id, position)
        if row is None or row.attempt < attempt:
            return self._queries.find(record.id).state in RUN_ENDED
        return row.attempt > attempt or row.state != "running" or not self._queries.is_live(record.id)

    @asynccontextmanager
    async def watch(self, id_: str) -> AsyncGenerator["ExecutionWatch"]:
        """Watch an execution for changes from now on. Raise NotFound if it does not exist."""
        record = self._queries.find(id_)
        with self._watchers.watch(record.id) as watcher:
            yield ExecutionWatch(self._queries, record, watcher)


class ExecutionWatch:
    """A subscription to the changes of one execution, limited to one update per UPDATE_INTERVAL_S."""

    def __init__(self, queries: ExecutionQueries, record: ExecutionRecord, watcher: Watcher[int]) -> None:
        self._queries = queries
        self._record = record
        self._watcher = watcher
        self._last_update_s = -UPDATE_INTERVAL_S

    def get_view(self) -> ExecutionView:
        """Return the current state of the execution."""
        return self._queries.get_view(self._record.id)

    async def wait_for_change(self) -> None:
        """Wait for a change, and until at least UPDATE_INTERVAL_S has passed since the previous update."""
        if not self._watcher.pending:
            await self._watcher.wait()
        await trio.sleep_until(self._last_update_s + UPDATE_INTERVAL_S)
        self._last_update_s = trio.current_time()

    async def take_changed_steps(self) -> list[StepView]:
        """Return the next batch of changed steps, or an empty list if all have been reported."""
        views = [
            await self._queries.get_step_view(self._record, position)
            for position in self._watcher.take(STEPS_PER_UPDATE_MAX)
        ]
        await trio.lowlevel.checkpoint()
        return views
