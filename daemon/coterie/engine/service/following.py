"""Keeps what steps put out, and lets it be followed as it comes, like what happens to executions.

An attempt has a file, `<execution>/<step>.<attempt>.log`, with its time before every line.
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
REMOVED: Final = "this log was removed to make room: see the setting engine_keep_bytes"

PAUSE_S: Final = 0.1
"""Between two looks at an execution: ten a second."""
STEPS_A_LOOK_MAX: Final = 200
"""Steps told of at a time; the rest follows. About 4 ms of work."""

log = structlog.get_logger(__name__)


class StepLogs:
    """Implements `engine.core.OutputSink` in `directory`, at most `log_bytes_max` an attempt. Call it from one loop.

    `on_open` is called with the execution of each log that is opened. A disk that takes no more costs lines, never a
    step: that is said in the daemon's log.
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
        """Writes a line of an attempt; the first one opens its file."""
        path = self.path(record.id, step, attempt)
        if path not in self._open:
            self._open[path] = self._opened(path)
            self._on_open(record.id)
        if (writer := self._open[path]) is not None:
            writer.line(text)

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Closes the log of an attempt."""
        if self._open:
            self._close(self.path(record.id, step, attempt))

    # --- for readers ---

    def path(self, execution: str, step: str, attempt: int) -> Path:
        """The file of an attempt, if there is one. Ids of the engine name no other folder."""
        return self._directory / execution / f"{step}.{attempt}.log"

    def read(self, path: Path, offset: int) -> bytes:
        """Some bytes of an attempt from `offset` on, READ_BYTES at most; empty where there are no more yet."""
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
        """Does somebody still write there?"""
        return path in self._open

    async def more(self, path: Path) -> None:
        """Returns when there is more to read of an open log, or it is closed."""
        writer = self._open.get(path)
        if writer is not None:
            await writer.changed.wait()

    async def sweep(self, is_known: Callable[[str], bool]) -> int:
        """Removes the logs of executions that nobody knows any more; returns of how many."""
        return await sweep(self._directory, is_known)

    async def trim(self, bytes_max: int, has_ended: Callable[[str], bool]) -> None:
        """Empties the logs of executions that have ended, the oldest first, until all take `bytes_max` at most."""
        folders = await trio.to_thread.run_sync(self._sizes)
        excess = sum(size for _, size, _ in folders) - bytes_max
        for _, size, name in folders:
            if excess <= 0:
                break
            if has_ended(name):
                await trio.to_thread.run_sync(self._empty, name)
                excess -= size

    def _sizes(self) -> list[tuple[float, int, str]]:
        """Lists for each execution the time of its last line, the bytes of its logs, and its id."""
        return sorted(
            (entry.stat().st_mtime, size_of_tree(entry.path), entry.name) for entry in os.scandir(self._directory)
        )

    def _empty(self, execution: str) -> None:
        for path in (self._directory / execution).iterdir():
            path.write_text(f"{rfc3339(self._wall_ms())} {REMOVED}\n")

    def close(self) -> None:
        """Writes what is left."""
        for path in list(self._open):
            self._close(path)

    def _opened(self, path: Path) -> LogFile | None:
        try:
            # A daemon that died may have written to it before; an attempt is never started twice under one number.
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
    log.error("the output of a step is not kept", file=str(path), reason=error.strerror)


class Watchers:
    """Implements `engine.core.Observer`: notifies watchers of one execution of the positions of steps that changed."""

    def __init__(self) -> None:
        self._changes: dict[str, Changes[int]] = {}
        self.all: Changes[str] = Changes()
        """Tells of executions by their ids."""

    def committed(
        self, live: ExecutionState, rows: Sequence[StepRow], notes: Sequence[KeptNote], change: ExecutionChange | None
    ) -> None:
        """Costs a look into a dict where nobody watches."""
        self.all.tell(live.record.id)
        if (changes := self._changes.get(live.record.id)) is not None:
            changes.tell(*[row.position for row in rows])

    def tell(self, execution: str) -> None:
        """Something else happened to it: it has ended here, or nobody performs it any more."""
        self.all.tell(execution)
        if (changes := self._changes.get(execution)) is not None:
            changes.tell()

    @contextmanager
    def watching(self, execution: str) -> Generator[Watcher[int]]:
        """Watches one execution, from now on."""
        changes = self._changes.setdefault(execution, Changes())
        try:
            with changes.watch() as watcher:
                yield watcher
        finally:
            if not changes.watchers:
                self._changes.pop(execution, None)


class NoOutputYet(NotFound):
    """The attempt has not begun, so it has put out nothing."""

    code = "no-output"


class Following:
    """Follows the executions that `reading` finds."""

    def __init__(self, reading: Reading, journal: SqliteJournal, logs: StepLogs, watchers: Watchers) -> None:
        self._reading = reading
        self._journal = journal
        self._logs = logs
        self._watchers = watchers

    async def log(self, id_: str, step: str, attempt: int | None, offset: int, follow: bool) -> AsyncGenerator[bytes]:
        """The output of an attempt (None: of the last one) from byte `offset` on; with `follow` until it has ended.

        Raises NotFound for what there is not; with `follow` a step that has not begun is waited for.
        """
        record = self._reading.find(id_)
        position = await self._reading.position(record, step)
        with self._watchers.watching(record.id) as watcher:
            number = attempt or await self._begun(record, step, position, follow, watcher)
            path = self._logs.path(record.id, step, number)
            while True:
                over = self._is_over(record, position, number)  # asked before the last look into the file
                while chunk := self._logs.read(path, offset):
                    offset += len(chunk)
                    yield chunk
                    await trio.lowlevel.checkpoint()
                if over or not follow:
                    return
                if self._logs.is_open(path):
                    await self._logs.more(path)
                else:
                    await watcher.wait()  # the log is opened, or the attempt ends

    async def _begun(
        self, record: ExecutionRecord, step: str, position: int, follow: bool, watcher: Watcher[int]
    ) -> int:
        """The number of the last attempt, once there is one."""
        while True:
            row = self._journal.row(record.id, position)
            if row is not None and row.attempt:
                return row.attempt
            if not follow or self._reading.find(record.id).state in RUN_ENDED:
                told = "is pending" if row is None else f"is {row.state}"
                raise NoOutputYet(
                    f"{step} has put out nothing: it {told}", f"why: coterie workflow explain {record.id}"
                )
            await watcher.wait()

    def _is_over(self, record: ExecutionRecord, position: int, attempt: int) -> bool:
        row = self._journal.row(record.id, position)
        if row is None or row.attempt < attempt:
            return self._reading.find(record.id).state in RUN_ENDED
        return row.attempt > attempt or row.state != "running" or not self._reading.is_live(record.id)

    @asynccontextmanager
    async def watch(self, id_: str) -> AsyncGenerator["Watch"]:
        """Watches one execution from now on. Raises NotFound."""
        record = self._reading.find(id_)
        with self._watchers.watching(record.id) as watcher:
            yield Watch(self._reading, record, watcher)


class Watch:
    """Watches an execution: `next_views` gives what is new, a few times a second at most."""

    def __init__(self, reading: Reading, record: ExecutionRecord, watcher: Watcher[int]) -> None:
        self._reading = reading
        self._record = record
        self._watcher = watcher
        self._looked_at = -PAUSE_S

    def present(self) -> ExecutionView:
        """The present state of the execution."""
        return self._reading.view(self._record.id)

    async def changed(self) -> None:
        """Returns when there is something new, PAUSE_S after the last time at the earliest."""
        if not self._watcher.pending:
            await self._watcher.wait()
        await trio.sleep_until(self._looked_at + PAUSE_S)
        self._looked_at = trio.current_time()

    async def steps(self) -> list[StepView]:
        """Some of the steps that changed and were not told of since; none if there are no more."""
        found = [await self._reading.step(self._record, position) for position in self._watcher.take(STEPS_A_LOOK_MAX)]
        await trio.lowlevel.checkpoint()
        return found
