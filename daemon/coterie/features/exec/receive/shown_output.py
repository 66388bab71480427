"""Prints successive versions of a command's standard output without repeating what they have in common."""

import os
from collections.abc import Generator
from contextlib import contextmanager
from tempfile import TemporaryFile
from typing import IO, Final

from coterie.cli.render.output import print_message
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.system.locations import get_large_temporary_dir

_CHUNK_BYTES: Final = 1024**2


class ShownOutput:
    """Each try and each machine has a version of the output, and the last version is the one that the run accepts.

    A version that begins with what has been printed continues it. Any other is announced, and printed from its start.
    After the final version, the bytes since the last announcement are therefore exactly that version.
    """

    def __init__(self) -> None:
        self.stdout = StandardOutput()
        self._copy: IO[bytes] | None = None
        """What has been printed since the last announcement. The final version needs no copy."""
        self._is_final = False
        self._printed_bytes = 0
        self.position = 0
        """How much of the current version has been written."""

    def begin_version(self) -> None:
        self.position = 0

    @contextmanager
    def open_final_version(self) -> Generator[None]:
        """The block writes the output that the run has accepted."""
        self.begin_version()
        self._is_final = True
        try:
            yield
            self._end_version()
        finally:
            if self._copy is not None:
                self._copy.close()

    def write(self, data: bytes, /) -> None:
        known = self._read_copy(self.position, min(len(data), self._printed_bytes - self.position))
        if not data.startswith(known):
            self._replace()
            known = b""
        new = data[len(known) :]
        if new and not self._is_final:
            self._append_to_copy(new)
        self._printed_bytes += len(new)
        self.position += len(data)
        self.stdout.write(new)
        self.stdout.flush()

    def _end_version(self) -> None:
        if not self.position and self._printed_bytes:
            self._announce("the standard output above is not part of the run's result")
        elif self.position < self._printed_bytes:
            self._replace()

    def _replace(self) -> None:
        """Print the part of the current version that has been held back, because it matched."""
        self._announce("the command has started again, and the following replaces the standard output above")
        for offset in range(0, self.position, _CHUNK_BYTES):
            self.stdout.write(self._read_copy(offset, min(_CHUNK_BYTES, self.position - offset)))
        self.stdout.flush()

    def _announce(self, text: str) -> None:
        if self._read_copy(self._printed_bytes - 1, 1) != b"\n":
            print_message("")
        print_message(text)
        self._printed_bytes = self.position

    def _append_to_copy(self, data: bytes) -> None:
        if self._copy is None:
            self._copy = TemporaryFile(buffering=0, dir=get_large_temporary_dir())  # noqa: SIM115 - see `open_final_version`
        self._copy.seek(self._printed_bytes)
        while data:
            data = data[self._copy.write(data) :]

    def _read_copy(self, offset: int, size: int) -> bytes:
        if self._copy is None or not size:
            return b""
        return os.pread(self._copy.fileno(), size, offset)
