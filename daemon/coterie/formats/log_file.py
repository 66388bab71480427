"""Size-limited log files with a timestamp on each line, used for jobs and steps both with and without the daemon.

A line looks like `2026-11-21T14:31:00.123Z text\\n`. Lines are buffered and written once per event loop iteration. An
event wakes the tasks that follow the log.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from coterie.system.disk import DISK_FULL_ERRNOS, write_with_reserve
from coterie.system.wall_clock import format_rfc3339

LINE_CHARS_MAX: Final = 64 * 1024
BUFFER_BYTES_MAX: Final = 64 * 1024
LOCAL_LOG_BYTES_MAX: Final = 4 * 1024**3
"""The log size limit for `coterie run`. The daemon takes its limit from a setting."""

_NOTICE_BYTES: Final = 200
"""The space reserved for the truncation notice."""


def open_log(path: Path, bytes_max: int, wall_ms: Callable[[], int], append: bool = False) -> "LogFile":
    """Open a log file that only this user can access. With `append`, preserve its content. Raise OSError on failure."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not append:
        path.unlink(missing_ok=True)  # an earlier log may have become a blob
    mode = os.O_APPEND if append else os.O_TRUNC
    return LogFile(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | mode, 0o600), bytes_max, wall_ms)


def split_long_text(text: str) -> Iterator[str]:
    """Yield parts of at most LINE_CHARS_MAX characters, split at line ends if possible. Each begins a log line."""
    start = 0
    while len(text) - start > LINE_CHARS_MAX:
        end = text.rfind("\n", start, start + LINE_CHARS_MAX + 1)
        yield text[start : start + LINE_CHARS_MAX if end < 0 else end]
        start = start + LINE_CHARS_MAX if end < 0 else end + 1
    yield text[start:]


class LogFile:
    """An open log file. Implements `ports.tasks.LogWriter`."""

    def __init__(self, file: int, bytes_max: int, wall_ms: Callable[[], int]) -> None:
        self._file = file
        self._remaining_bytes = max(bytes_max - _NOTICE_BYTES, 0)
        self._wall_ms = wall_ms
        self._stamp_ms = -1
        self._stamp = b""
        self._buffer: list[bytes] = []
        self._buffer_bytes = 0
        self._dropped_bytes = 0
        self._dropped_lines = 0
        self._failure: OSError | None = None
        self._token = trio.lowlevel.current_trio_token()
        self.changed = trio.Event()
        self.closed = False

    def handle_line(self, text: str) -> None:
        """Append a line with the current time. Multi-line or very long text is written as several lines."""
        for part in split_long_text(text):
            self._add(part)

    def _add(self, text: str) -> None:
        """Append lines that are within the length limit, all with the same timestamp."""
        stamp = self._get_timestamp()
        data = b"%b%b\n" % (stamp, text.encode("utf-8", "replace").replace(b"\n", b"\n" + stamp))
        if len(data) <= self._remaining_bytes:
            self._buffer_line(data)
            return
        for line in data.removesuffix(b"\n").split(b"\n"):
            if len(line) + 1 <= self._remaining_bytes:
                self._buffer_line(line + b"\n")
            else:
                self._remaining_bytes = 0  # drop all later lines too, so the log has no gaps
                self._dropped_bytes += len(line) + 1
                self._dropped_lines += 1

    def _buffer_line(self, line: bytes) -> None:
        self._remaining_bytes -= len(line)
        if not self._buffer:
            self._token.run_sync_soon(self.flush)
        self._buffer.append(line)
        self._buffer_bytes += len(line)
        if self._buffer_bytes >= BUFFER_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Write the buffered lines and wake the followers."""
        if not self._buffer:
            return
        data = b"".join(self._buffer)
        self._buffer, self._buffer_bytes = [], 0
        try:
            write_with_reserve(self._file, data)
        except OSError as error:
            if error.errno in DISK_FULL_ERRNOS:  # treat it like the size limit: a retry would fail too
                self._remaining_bytes = 0
                self._dropped_bytes += len(data)
                self._dropped_lines += data.count(b"\n")
            else:  # close() raises the error later, so that running steps are unaffected
                self._failure = self._failure or error
        self._wake_followers()

    def close(self) -> None:
        """Write a truncation notice if lines were dropped, and close the file. Raise the first write error, if any."""
        self.flush()
        if self._dropped_lines:
            notice = f"log truncated: {self._dropped_lines} more lines ({self._dropped_bytes} bytes) were dropped\n"
            with suppress(OSError):  # the notice may use the reserved disk space
                os.write(self._file, self._get_timestamp() + notice.encode())
        os.close(self._file)
        self.closed = True
        self._wake_followers()
        if self._failure is not None:
            raise self._failure

    def _wake_followers(self) -> None:
        if self.changed.statistics().tasks_waiting:
            self.changed.set()
            self.changed = trio.Event()

    def _get_timestamp(self) -> bytes:
        now_ms = self._wall_ms()
        if now_ms != self._stamp_ms:
            self._stamp_ms, self._stamp = now_ms, f"{format_rfc3339(now_ms)} ".encode()
        return self._stamp
