"""Log files: every line with its time, cut where they become too long. Jobs and steps, in the daemon or not, have them.

A line is `2026-11-21T14:31:00.123Z text\\n`. Lines gather in memory and go to the file in one write per turn of the
event loop; whoever follows is woken by an event.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from coterie.system.disk import FULL, write_sparing
from coterie.system.wall_clock import rfc3339

LINE_CHARS_MAX: Final = 64 * 1024
GATHERED_BYTES_MAX: Final = 64 * 1024
LOCAL_LOG_BYTES_MAX: Final = 4 * 1024**3
"""The length of a log of `coterie run`; the daemon has a setting."""

_NOTICE_BYTES: Final = 200
"""Room kept for the line that says what was cut."""


def open_log(path: Path, bytes_max: int, wall_ms: Callable[[], int], append: bool = False) -> "LogFile":
    """A log in a folder of its user alone; with `append` it goes on behind what is there. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not append:
        path.unlink(missing_ok=True)  # an earlier one may be a blob by now
    mode = os.O_APPEND if append else os.O_TRUNC
    return LogFile(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | mode, 0o600), bytes_max, wall_ms)


class LogFile:
    """One open log (ports.tasks.LogWriter)."""

    def __init__(self, file: int, bytes_max: int, wall_ms: Callable[[], int]) -> None:
        self._file = file
        self._room_bytes = max(bytes_max - _NOTICE_BYTES, 0)
        self._wall_ms = wall_ms
        self._stamp_ms = -1
        self._stamp = b""
        self._gathered: list[bytes] = []
        self._gathered_bytes = 0
        self._missing_bytes = 0
        self._missing_lines = 0
        self._failure: OSError | None = None
        self._token = trio.lowlevel.current_trio_token()
        self.changed = trio.Event()
        self.closed = False

    def line(self, text: str) -> None:
        """Adds a line with the present time; a text with line ends, or a very long one, becomes several."""
        at = 0
        while len(text) - at > LINE_CHARS_MAX:
            end = text.rfind("\n", at, at + LINE_CHARS_MAX + 1)
            self._add(text[at : at + LINE_CHARS_MAX if end < 0 else end])
            at = at + LINE_CHARS_MAX if end < 0 else end + 1
        self._add(text[at:])

    def _add(self, text: str) -> None:
        """Adds lines, none of them too long, all with one time."""
        stamp = self._time()
        data = b"%b%b\n" % (stamp, text.encode("utf-8", "replace").replace(b"\n", b"\n" + stamp))
        if len(data) <= self._room_bytes:
            self._gather(data)
            return
        for line in data.removesuffix(b"\n").split(b"\n"):
            if len(line) + 1 <= self._room_bytes:
                self._gather(line + b"\n")
            else:
                self._room_bytes = 0  # from the first line that does not fit on: no holes
                self._missing_bytes += len(line) + 1
                self._missing_lines += 1

    def _gather(self, line: bytes) -> None:
        self._room_bytes -= len(line)
        if not self._gathered:
            self._token.run_sync_soon(self.flush)
        self._gathered.append(line)
        self._gathered_bytes += len(line)
        if self._gathered_bytes >= GATHERED_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Writes what has gathered, and wakes who follows."""
        if not self._gathered:
            return
        data = b"".join(self._gathered)
        self._gathered, self._gathered_bytes = [], 0
        try:
            write_sparing(self._file, data)
        except OSError as error:
            if error.errno in FULL:  # as with a log that is too long: another attempt would come no further
                self._room_bytes = 0
                self._missing_bytes += len(data)
                self._missing_lines += data.count(b"\n")
            else:  # told when the log is closed: the steps must not learn of it
                self._failure = self._failure or error
        self._wake_followers()

    def close(self) -> None:
        """Says what was cut. Raises the OSError of the first write that failed."""
        self.flush()
        if self._missing_lines:
            notice = f"log cut here: {self._missing_lines} lines ({self._missing_bytes} bytes) more are not kept\n"
            with suppress(OSError):  # it may take of the room that is spared
                os.write(self._file, self._time() + notice.encode())
        os.close(self._file)
        self.closed = True
        self._wake_followers()
        if self._failure is not None:
            raise self._failure

    def _wake_followers(self) -> None:
        if self.changed.statistics().tasks_waiting:
            self.changed.set()
            self.changed = trio.Event()

    def _time(self) -> bytes:
        now_ms = self._wall_ms()
        if now_ms != self._stamp_ms:
            self._stamp_ms, self._stamp = now_ms, f"{rfc3339(now_ms)} ".encode()
        return self._stamp
