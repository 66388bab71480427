"""The output of attempts: one file each, `logs/<run>/<digest of task>-<attempt>.log`, every line with its time.

Only one process writes: the daemon that holds the data directory.
"""

import hashlib
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from coterie.formats.lines import place_in
from coterie.formats.log_file import LogFile, open_log
from coterie.ports.tasks import LogWriter
from coterie.system.disk import disk_errors
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotFound

READ_BYTES = 64 * 1024
OPEN_WAIT_S = 10.0
"""The time that a follower waits for a missing log: an attempt is known a moment before it writes."""


class FileLogs:
    """Logs below `directory`, each at most `log_bytes_max` long. `wall_ms` gives Unix milliseconds."""

    def __init__(self, directory: Path, log_bytes_max: int, wall_ms: Callable[[], int]) -> None:
        self._directory = directory
        self._log_bytes_max = log_bytes_max
        self._wall_ms = wall_ms
        self._open: dict[Path, LogFile] = {}
        self._opened = trio.Event()

    @asynccontextmanager
    async def open(self, run: RunId, task: str, attempt: int) -> AsyncGenerator[LogFile]:
        """A new log; leaving the context closes it. Raises DiskFailed, at the latest when it is closed."""
        path = self._path(run, task, attempt)
        with disk_errors(path):
            log = self._open[path] = open_log(path, self._log_bytes_max, self._wall_ms)
        self._opened.set()
        self._opened = trio.Event()
        try:
            yield log
        finally:
            del self._open[path]
            with disk_errors(path):
                log.close()

    def finished(self, run: RunId, task: str, attempt: int) -> Path | None:
        """The file of a closed log."""
        path = self._path(run, task, attempt)
        return path if path not in self._open and path.is_file() else None

    def runs(self) -> list[RunId]:
        """The runs of whose attempts files are here."""
        return [RunId(name) for name in os.listdir(self._directory)] if self._directory.exists() else []

    def forget(self, run: RunId, task: str, attempt: int) -> list[str]:
        """Removes the file of a closed log, and tells its name here. Raises DiskFailed."""
        path = self.finished(run, task, attempt)
        if path is None:
            return []
        with disk_errors(path):
            path.unlink()
        _remove_if_empty(path.parent)
        return [f"{run}/{path.name}"]

    def forget_old(self, since_s: float, until_s: float) -> list[str]:
        """Removes files that were last written to between two Unix times, and tells their names. Raises DiskFailed."""
        removed: list[str] = []
        with disk_errors(self._directory):
            for folder in map(self._directory.joinpath, self.runs()):
                for path in folder.glob("*.log"):
                    if path not in self._open and since_s <= path.stat().st_mtime < until_s:
                        path.unlink()
                        removed.append(f"{folder.name}/{path.name}")
                _remove_if_empty(folder)
        return removed

    async def read(self, run: RunId, task: str, attempt: int, offset: int, follow: bool) -> AsyncGenerator[bytes]:
        """The bytes from `offset` on, or the last so many; with `follow`, until the log is closed. Raises NotFound."""
        path = self._path(run, task, attempt)
        if follow:
            with trio.move_on_after(OPEN_WAIT_S):
                while not path.is_file():
                    await self._opened.wait()
        live = self._open.get(path)
        if not path.is_file():
            raise NotFound(f"no log of {task}, attempt {attempt}, on this peer")
        with path.open("rb", buffering=0) as file:
            file.seek(place_in(path.stat().st_size, offset))
            while True:
                # Taken before the read: what is written after it sets the event.
                more = live.changed if live is not None else None
                closed = live is None or live.closed
                if live is not None:
                    live.flush()
                if chunk := file.read(READ_BYTES):
                    yield chunk
                    await trio.lowlevel.checkpoint()
                elif closed or not follow or more is None:
                    return
                else:
                    await more.wait()

    def _path(self, run: RunId, task: str, attempt: int) -> Path:
        # Ids of runs are CIDs, yet they may come from a request: nothing in them may name another folder.
        if not run.isalnum() or not run.isascii():
            raise NotFound(f"no run {run!r}")
        digest = hashlib.sha256(task.encode()).hexdigest()[:16]
        return self._directory / run / f"{digest}-{attempt}.log"


def _remove_if_empty(folder: Path) -> None:
    with suppress(OSError):  # it is not
        folder.rmdir()


class JobLog:
    """Names the job before each line, as `build | text` (ports.tasks.LogWriter)."""

    def __init__(self, log: LogWriter, job: str) -> None:
        self._log = log
        self._prefix = f"{job} | "

    def line(self, text: str) -> None:
        """Adds a line with the present time."""
        self._log.line(self._prefix + text.replace("\n", f"\n{self._prefix}"))
