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

from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, KeptNote, StepRow
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import RUN_ENDED
from coterie.engine.performing.state import ExecutionState
from coterie.engine.service.folders import sweep
from coterie.engine.service.reading import Reading
from coterie.engine.service.views import ExecutionView, StepView
from coterie.formats.log_file import LogFile, open_log
from coterie.sandbox.processes.limits import size_of_tree
from coterie.system.changes import Changes, Watcher
from coterie.system.wall_clock import rfc3339
from coterie_protocols.errors import NotFound

READ_BYTES: Final = 64 * 1024
REMOVED: Final = "this log was deleted to free disk space: see the engine_keep_bytes setting"

PAUSE_S: Final = 0.1
"""Minimum time between two updates about an execution."""
STEPS_A_LOOK_MAX: Final = 200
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
        path = self.path(record.id, step, attempt)
        if path not in self._open:
            self._open[path] = self._opened(path)
            self._on_open(record.id)
        if (writer := self._open[path]) is not None:
            writer.line(text)

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Close an attempt's log."""
        if self._open:
            self._close(self.path(record.id, step, attempt))

    # --- for readers ---

    def path(self, execution: str, step: str, attempt: int) -> Path:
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

    async def more(self, path: Path) -> None:
        """Wait until an open log has more data or is closed."""
        writer = self._open.get(path)
        if writer is not None:
            await writer.changed.wait()

    async def sweep(self, execution_exists: Callable[[str], bool]) -> int:
        """Remove the logs of deleted executions and return the number of those executions."""
        return await sweep(self._directory, execution_exists)

    async def trim(self, bytes_max: int, has_finished: Callable[[str], bool]) -> None:
        """Truncate the logs of finished executions, oldest first, until all logs fit in `bytes_max`."""
        directories = await trio.to_thread.run_sync(self._sizes)
        excess = sum(size for _, size, _ in directories) - bytes_max
        for _, size, name in directories:
            if excess <= 0:
                break
            if has_finished(name):
                await trio.to_thread.run_sync(self._empty, name)
                excess -= size

    def _sizes(self) -> list[tuple[float, int, str]]:
        """Return (modification time, log size in bytes, ID) for each execution, oldest first."""
        return sorted(
            (entry.stat().st_mtime, size_of_tree(entry.path), entry.name) for entry in os.scandir(self._directory)
        )

    def _empty(self, execution: str) -> None:
        for path in (self._directory / execution).iterdir():
            path.write_text(f"{rfc3339(self._wall_ms())} {REMOVED}\n")

    def close(self) -> None:
        """Flush and close all logs."""
        for path in list(self._open):
            self._close(path)

    def _opened(self, path: Path) -> LogFile | None:
        try:
            # Append, because a crashed daemon may have written to this file. Attempt numbers are never reused.
            return open_log(path, self._log_bytes_max, self._wall_ms, append=True)
        except OSError as error:
            _lose(path, error)
            return None

    def _close(self, path: Path) -> None:
        if writer := self._open.pop(path, None):
            try:
                writer.close()
            except OSError as error:
                _lose(path, error)


def _lose(path: Path, error: OSError) -> None:
    log.error("cannot write step output", file=str(path), reason=error.strerror)


class Watchers:
    """An `ExecutionObserver` that notifies the watchers of an execution of the positions of changed steps."""

    def __init__(self) -> None:
        self._changes: dict[str, Changes[int]] = {}
        self.all: Changes[str] = Changes()
        """Reports the IDs of all executions that change."""

    def committed(
        self, live: ExecutionState, rows: Sequence[StepRow], notes: Sequence[KeptNote], change: ExecutionChange | None
    ) -> None:
        """Notify watchers of a commit. This costs only a dict lookup if there are none."""
        self.all.tell(live.record.id)
        if (changes := self._changes.get(live.record.id)) is not None:
            changes.tell(*[row.position for row in rows])

    def tell(self, execution: str) -> None:
        """Notify watchers of a change without a commit: the execution finished or is no longer running."""
        self.all.tell(execution)
        if (changes := self._changes.get(execution)) is not None:
            changes.tell()

    @contextmanager
    def watching(self, execution: str) -> Generator[Watcher[int]]:
        """Watch an execution for changes from now on."""
        changes = self._changes.setdefault(execution, Changes())
        try:
            with changes.watch() as watcher:
                yield watcher
        finally:
            if not changes.watchers:
                self._changes.pop(execution, None)


class NoOutputYet(NotFound):
    """The step has no output because it has not started."""

    code = "no-output"


class Following:
    """Streams the logs and changes of executions."""

    def __init__(self, queries: Reading, journal: SqliteJournal, logs: StepLogs, watchers: Watchers) -> None:
        self._reading = queries
        self._journal = journal
        self._logs = logs
        self._watchers = watchers

    async def log(self, id_: str, step: str, attempt: int | None, offset: int, follow: bool) -> AsyncGenerator[bytes]:
        """Yield the output of an attempt (the latest if None) from byte `offset`.

        With `follow`, wait for the step to start and continue until the attempt finishes. Raise NotFound if the
        execution, step or output does not exist.
        """
        record = self._reading.find(id_)
        position = await self._reading.position(record, step)
        with self._watchers.watching(record.id) as watcher:
            attempt_number = attempt or await self._begun(record, step, position, follow, watcher)
            path = self._logs.path(record.id, step, attempt_number)
            while True:
                finished = self._is_over(
                    record, position, attempt_number
                )  # check before the final read, so no output is missed
                while chunk := self._logs.read(path, offset):
                    offset += len(chunk)
                    yield chunk
                    await trio.lowlevel.checkpoint()
                if finished or not follow:
                    return
                if self._logs.is_open(path):
                    await self._logs.more(path)
                else:
                    await watcher.wait()  # until the log is opened or the attempt finishes

    async def _begun(
        self, record: ExecutionRecord, step: str, position: int, follow: bool, watcher: Watcher[int]
    ) -> int:
        """Return the number of the step's latest attempt. With `follow`, wait for the first one to start."""
        while True:
            row = self._journal.row(record.id, position)
            if row is not None and row.attempt:
                return row.attempt
            if not follow or self._reading.find(record.id).state in RUN_ENDED:
                status = "is pending" if row is None else f"is {row.state}"
                raise NoOutputYet(
                    f"step {step} has no output: it {status}", f"to see why, run: coterie workflow explain {record.id}"
                )
            await watcher.wait()

    def _is_over(self, record: ExecutionRecord, position: int, attempt: int) -> bool:
        row = self._journal.row(record.id, position)
        if row is None or row.attempt < attempt:
            return self._reading.find(record.id).state in RUN_ENDED
        return row.attempt > attempt or row.state != "running" or not self._reading.is_live(record.id)

    @asynccontextmanager
    async def watch(self, id_: str) -> AsyncGenerator["Watch"]:
        """Watch an execution for changes from now on. Raise NotFound if it does not exist."""
        record = self._reading.find(id_)
        with self._watchers.watching(record.id) as watcher:
            yield Watch(self._reading, record, watcher)


class Watch:
    """A subscription to the changes of one execution, limited to one update per UPDATE_INTERVAL_S."""

    def __init__(self, queries: Reading, record: ExecutionRecord, watcher: Watcher[int]) -> None:
        self._reading = queries
        self._record = record
        self._watcher = watcher
        self._looked_at = -PAUSE_S

    def present(self) -> ExecutionView:
        """Return the current state of the execution."""
        return self._reading.view(self._record.id)

    async def changed(self) -> None:
        """Wait for a change, and until at least UPDATE_INTERVAL_S has passed since the previous update."""
        if not self._watcher.pending:
            await self._watcher.wait()
        await trio.sleep_until(self._looked_at + PAUSE_S)
        self._looked_at = trio.current_time()

    async def steps(self) -> list[StepView]:
        """Return the next batch of changed steps, or an empty list if all have been reported."""
        views = [await self._reading.step(self._record, position) for position in self._watcher.take(STEPS_A_LOOK_MAX)]
        await trio.lowlevel.checkpoint()
        return views
