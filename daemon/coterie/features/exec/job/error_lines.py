"""Writes the job's log, which has the commands' standard error."""

import os
import sys
import threading
from collections import deque
from typing import IO, Final

LINE_BYTES_MAX: Final = 64 * 1024
"""A longer line waits for its end on disk. It is not the reason of a failure, because a part could not be masked."""
TAIL_LINES_MAX: Final = 10
TAIL_LINE_BYTES_MAX: Final = 1000
_log_lock: Final = threading.Lock()


def write_log(line: str) -> None:
    with _log_lock:
        sys.stdout.buffer.write(line.encode(errors="backslashreplace") + b"\n")
        sys.stdout.buffer.flush()


class ErrorLines:
    """Logs only whole lines, of any length. A line break, or another item's text, could otherwise split a secret.

    Each line begins with the `label`. The `heading` precedes the first, so that a silent item adds nothing to the log.
    """

    def __init__(self, label: str = "", heading: str = "") -> None:
        self._label = label
        self._heading = heading
        self._open_line: IO[bytes] | None = None
        self.last = ""
        """The last line that is not blank."""
        self.tail = deque[str](maxlen=TAIL_LINES_MAX)

    def write_heading(self) -> None:
        if self._heading:
            write_log(self._heading)
            self._heading = ""

    def write_message(self, text: str) -> None:
        """Log what has happened to one command. For an item, the line about its failure says that."""
        if not self._label:
            write_log(text)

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
        self.write_heading()
        with self._open_line as line, _log_lock:
            size = line.tell()
            line.seek(0)
            text = line.read(LINE_BYTES_MAX).decode(errors="replace")
            self.last = "" if size > LINE_BYTES_MAX else text.strip() or self.last
            self.tail.append(text if size <= TAIL_LINE_BYTES_MAX else f"(a line of {size:,} bytes is only in the log)")
            line.seek(0)
            sys.stdout.buffer.write(self._label.encode())
            while chunk := line.read(LINE_BYTES_MAX):
                sys.stdout.buffer.write(chunk)
            sys.stdout.buffer.write(b"\n")
            sys.stdout.buffer.flush()
        self._open_line = None
