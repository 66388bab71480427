"""Where the standard output of a try goes. The command gets a pipe, because `>/dev/stdout` would truncate a file."""

import os
from typing import IO, Final, Protocol

STOP_GRACE_S: Final = 3.0


class Capture(Protocol):
    """The methods raise OSError."""

    def begin_try(self) -> tuple[int, int]:
        """Return the read end and the write end of a pipe, which the caller closes."""
        ...

    def copy(self, pipe: int, size: int) -> int:
        """Take up to `size` bytes from the readable pipe, and return their number, which is 0 at its end."""
        ...

    def prepare_stop(self, *, is_timeout: bool) -> float:
        """Do what must precede SIGTERM, and return how long the command then has to exit."""
        ...

    def end_try(self, *, is_clean: bool) -> None: ...


class FileCapture:
    """Implements `Capture` for a command without state, whose tries each start over at the offset `start`."""

    def __init__(self, file: IO[bytes], start: int = 0) -> None:
        self._file = file
        self._start = start

    def begin_try(self) -> tuple[int, int]:
        self._file.seek(self._start)
        self._file.truncate()
        return os.pipe()

    def copy(self, pipe: int, size: int) -> int:
        copied = self._file.write(os.read(pipe, size))
        self._file.flush()  # the daemon shows the file while it grows
        return copied

    def prepare_stop(self, *, is_timeout: bool) -> float:
        return STOP_GRACE_S

    def end_try(self, *, is_clean: bool) -> None:
        """The file is already complete."""
