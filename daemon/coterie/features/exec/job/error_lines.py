"""Writes the job's log, which has the commands' standard error."""

import os
import sys
import threading
from typing import IO, Final

LINE_BYTES_MAX: Final = 64 * 1024
"""A longer line waits for its end on disk. It is not the reason of a failure, because a part could not be masked."""
_log_lock: Final = threading.Lock()


def write_log(line: str) -> None:
    with _log_lock:
        sys.stdout.buffer.write(line.encode(errors="backslashreplace") + b"\n")
        sys.stdout.buffer.flush()


class ErrorLines:
    """Logs only whole lines, of any length. A line break, or another item's text, could otherwise split a secret."""

    def __init__(self) -> None:
        self._open_line: IO[bytes] | None = None
        self.last = ""
        """The last line that is not blank."""

    def copy(self, pipe: int, size: int) -> int:
        """See `Capture.copy`."""
        data = os.read(pipe, size)
        for piece in data.splitlines(keepends=True):
            if self._open_line is None:
                from tempfile import SpooledTemporaryFile  # slow to import

                self._open_line = SpooledTemporaryFile(LINE_BYTES_MAX)  # noqa: SIM115 - `end_line` closes it
            self._open_line.write(piece.rstrip(b"\r\n"))
            if piece.endswith((b"\n", b"\r")):
                self.end_line()
        return len(data)

    def end_line(self) -> None:
        if self._open_line is None:
            return
        with self._open_line as line, _log_lock:
            if line.tell() > LINE_BYTES_MAX:
                self.last = ""
            else:
                line.seek(0)
                self.last = line.read().strip().decode(errors="replace") or self.last
            line.seek(0)
            while chunk := line.read(LINE_BYTES_MAX):
                sys.stdout.buffer.write(chunk)
            sys.stdout.buffer.write(b"\n")
            sys.stdout.buffer.flush()
        self._open_line = None
