"""The client's standard output, whose reader may exit before the run has been delivered."""

import os
import sys

from coterie_protocols.errors import UserError


class StandardOutput:
    """Discards what is written after a failure, as when `head` has exited, so that the files are still delivered."""

    def __init__(self) -> None:
        self._error: OSError | None = None

    def write(self, data: bytes, /) -> None:
        rest = memoryview(data)
        try:
            while rest and self._error is None:  # with PYTHONUNBUFFERED, a write can be partial
                rest = rest[sys.stdout.buffer.write(rest) :]
        except OSError as error:
            self._discard(error)

    def flush(self) -> None:
        try:
            sys.stdout.buffer.flush()
        except OSError as error:
            self._discard(error)

    def raise_if_closed(self) -> None:
        """Call this last. The error makes the command exit as any other does whose reader has exited."""
        self.flush()
        if isinstance(self._error, BrokenPipeError):
            raise BrokenPipeError
        if self._error is not None:
            hint = "the run keeps it: read it again with `coterie output`"
            raise UserError(f"cannot write the standard output: {self._error.strerror}", hint)

    def _discard(self, error: OSError) -> None:
        """What remains in Python's buffer must go somewhere, or every later flush would fail too."""
        self._error = error
        with open(os.devnull, "wb") as null:
            os.dup2(null.fileno(), sys.stdout.fileno())
