"""Stores one log file per attempt, `logs/<run>/<digest of task>-<attempt>.log`, with a timestamp on each line.

The only writer is the daemon that holds the data directory.
"""

import hashlib
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from coterie.formats.lines import resolve_log_offset
from coterie.formats.log_file import LogFile, open_log, split_long_text
from coterie.node.ports.tasks import LogWriter
from coterie.system.disk import translate_disk_errors
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotFound

READ_BYTES = 64 * 1024
OPEN_WAIT_S = 10.0
"""How long a follower waits for a missing log, since an attempt is announced shortly before its log is opened."""


class FileLogs:
    """Log files under `directory`, each limited to `log_bytes_max`. `wall_ms` returns Unix milliseconds."""

    def __init__(self, directory: Path, log_bytes_max: int, wall_ms: Callable[[], int]) -> None:
        self._directory = directory
        self.log_bytes_max = log_bytes_max
        self._wall_ms = wall_ms
        self._open: dict[Path, LogFile] = {}
        self._opened = trio.Event()

    @asynccontextmanager
    async def open(self, run: RunId, task: str, attempt: int) -> AsyncGenerator[LogFile]:
        """Create a log and close it on exit. Raise DiskFailed on write errors, at the latest on exit."""
        path = self._get_path(run, task, attempt)
        with translate_disk_errors(path):
            log = self._open[path] = open_log(path, self.log_bytes_max, self._wall_ms)
        self._opened.set()
        self._opened = trio.Event()
        try:
            yield log
        finally:
            del self._open[path]
            with translate_disk_errors(path):
                log.close()

    def find_finished(self, run: RunId, task: str, attempt: int) -> Path | None:
        """Return the path of a closed log, or None if the log is open or missing."""
        path = self._get_path(run, task, attempt)
        return path if path not in self._open and path.is_file() else None

    def runs(self) -> list[RunId]:
        """Return the runs that have log files on this machine."""
        return [RunId(name) for name in os.listdir(self._directory)] if self._directory.exists() else []

    def forget(self, run: RunId, task: str, attempt: int) -> list[str]:
        """Delete a closed log and return a list of the deleted relative paths. Raise DiskFailed on failure."""
        path = self.find_finished(run, task, attempt)
        if path is None:
            return []
        with translate_disk_errors(path):
            path.unlink()
        _remove_if_empty(path.parent)
        return [f"{run}/{path.name}"]

    def forget_old(self, since_s: float, until_s: float) -> list[str]:
        """Delete the logs last modified between two Unix times and return their relative paths.

        Raise DiskFailed on failure.
        """
        removed: list[str] = []
        with translate_disk_errors(self._directory):
            for directory in map(self._directory.joinpath, self.runs()):
                for path in directory.glob("*.log"):
                    if path not in self._open and since_s <= path.stat().st_mtime < until_s:
                        path.unlink()
                        removed.append(f"{directory.name}/{path.name}")
                _remove_if_empty(directory)
        return removed

    async def read(self, run: RunId, task: str, attempt: int, offset: int, follow: bool) -> AsyncGenerator[bytes]:
        """Yield the log from `offset`, which counts from the end if negative. Raise NotFound if it is missing.

        With `follow`, continue until the log is closed.
        """
        path = self._get_path(run, task, attempt)
        if follow:
            with trio.move_on_after(OPEN_WAIT_S):
                while not path.is_file():
                    await self._opened.wait()
        live = self._open.get(path)
        if not path.is_file():
            raise NotFound(f"no log for attempt {attempt} of {task} on this machine")
        with path.open("rb", buffering=0) as file:
            file.seek(resolve_log_offset(path.stat().st_size, offset))
            while True:
                # Get the event before reading, so that any later write sets the event.
                changed = live.changed if live is not None else None
                closed = live is None or live.closed
                if live is not None:
                    live.flush()
                if chunk := file.read(READ_BYTES):
                    yield chunk
                    await trio.lowlevel.checkpoint()
                elif closed or not follow or changed is None:
                    return
                else:
                    await changed.wait()

    def _get_path(self, run: RunId, task: str, attempt: int) -> Path:
        # Run IDs are CIDs, but may come from a request, so guard against path traversal.
        if not run.isalnum() or not run.isascii():
            raise NotFound(f"no run {run!r}")
        digest = hashlib.sha256(task.encode()).hexdigest()[:16]
        return self._directory / run / f"{digest}-{attempt}.log"


def _remove_if_empty(directory: Path) -> None:
    with suppress(OSError):  # not empty
        directory.rmdir()


class PrefixedJobLog:
    """Prefixes each line with the job's ID, as in `build | text` (ports.tasks.LogWriter)."""

    def __init__(self, log: LogWriter, job: str) -> None:
        self._log = log
        self._prefix = f"{job} | "

    def handle_line(self, text: str) -> None:
        for part in split_long_text(text):  # so that the job has as many lines as in a log of its own
            self._log.handle_line(self._prefix + part.replace("\n", f"\n{self._prefix}"))
