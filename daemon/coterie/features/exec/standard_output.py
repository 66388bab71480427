"""The client's standard output, whose reader may exit before the run has been delivered."""

import os
import sys


class StandardOutput:
    """Discards what is written after the reader has exited, as `head` does, so that the files are still delivered."""

    def __init__(self) -> None:
        self.is_closed = False

    def write(self, data: bytes, /) -> None:
        rest = memoryview(data)
        try:
            while rest and not self.is_closed:  # with PYTHONUNBUFFERED, a write can be partial
                rest = rest[sys.stdout.buffer.write(rest) :]
        except BrokenPipeError:
            self._discard()

    def flush(self) -> None:
        try:
            sys.stdout.buffer.flush()
        except BrokenPipeError:
            self._discard()

    def raise_if_closed(self) -> None:
        """Call this last. The error makes the command exit as any other does whose reader has exited."""
        self.flush()
        if self.is_closed:
            raise BrokenPipeError

    def _discard(self) -> None:
        """What remains in Python's buffer must go somewhere, or every later flush would fail too."""
        self.is_closed = True
        with open(os.devnull, "wb") as null:
            os.dup2(null.fileno(), sys.stdout.fileno())
