"""The client's standard output, whose reader may exit before the run has been delivered."""

import os
import select
import stat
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

    def stat_file(self) -> os.stat_result | None:
        """Return None unless it is a regular file."""
        status = os.fstat(sys.stdout.fileno())
        return status if stat.S_ISREG(status.st_mode) else None

    def make_durable(self) -> bool:
        """Return whether all that was written has reached the disk, or a pipe that still has a reader."""
        self.flush()
        if self._error is not None:
            return False
        poller = select.poll()
        poller.register(sys.stdout, 0)
        if poller.poll(0):
            self._discard(BrokenPipeError())
        elif self.stat_file() is not None:
            try:
                os.fsync(sys.stdout.fileno())
            except OSError as error:
                self._discard(error)
        return self._error is None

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
