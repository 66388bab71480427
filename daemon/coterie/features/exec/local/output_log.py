"""Continues a file behind standard output whose last command was killed while it wrote."""

import sys
from collections.abc import Callable

from coterie.features.exec.local.standard_output import StandardOutput
from coterie.formats.file_archive import read_range
from coterie_protocols.errors import UserError


def read_output(start: int, end: int) -> bytes | None:
    try:
        with open(f"/dev/fd/{sys.stdout.fileno()}", "rb") as file:
            return b"".join(read_range(file, max(0, start), end))
    except (PermissionError, FileNotFoundError):  # only Linux can open it again for reading
        return None


class OutputLog:
    """The bytes from `start` to `end` follow the last recorded item. The methods raise UserError or OSError.

    If a killed command has written those, its items are delivered again, and begin with the same bytes. They are
    skipped, which repeats no row and completes a cut one. Nothing is ever removed from the file.
    """

    def __init__(self, stdout: StandardOutput, start: int, end: int, begin: Callable[[], None]) -> None:
        """`begin` is called before the first write."""
        self._stdout = stdout
        self._begin: Callable[[], None] | None = begin
        self._recorded = start
        self._position = start
        self._end = end
        self._is_cut = start < end and read_output(end - 1, end) != b"\n"
        self.has_unrecorded_output = False

    def write(self, data: bytes, /) -> None:
        if self._begin is not None:
            self._begin()
            self._begin = None
        self.has_unrecorded_output = True
        if self._position < self._end:
            data = self._skip_present(data)
        self._stdout.write(data)

    def _skip_present(self, data: bytes) -> bytes:
        """Return what has to be appended."""
        count = min(len(data), self._end - self._position)
        status = self._stdout.stat_file()
        is_unchanged = status is not None and status.st_size == self._end
        if data[:count] == read_output(self._position, self._position + count) and (is_unchanged or not self._is_cut):
            self._position += count
            return data[count:]
        skipped = read_output(self._recorded, self._position) or b""  # it can end inside the current item
        self.stop_skipping()
        return skipped + data

    def stop_skipping(self) -> None:
        """Treat the remaining bytes as those of another program."""
        if self._position < self._end and self._is_cut:
            raise UserError(
                f"a killed command has cut a line of the output file at byte {self._end:,}, and today's output does "
                "not continue that line; remove it, and repeat this command"
            )
        self._position = self._end

    def note_recorded(self, file_size: int) -> int:
        """Return where the output of the recorded items ends."""
        self.has_unrecorded_output = False
        self._recorded = self._position
        return self._position if self._position < self._end else file_size
