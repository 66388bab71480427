"""Keeps the file behind standard output consistent with a record.

A file that `>>` appends to is a log, and gets only new output. One that `>` has emptied is *rebuilt*: it gets the
output of all results, in the order of the list, when the command ends.
"""

import fcntl
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from coterie.cli.render.output import print_message
from coterie.features.exec.local.file_digests import hash_content
from coterie.features.exec.local.output_log import OutputLog, read_output
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.items.done_record import SLOT_BYTES, DoneRecord, Output
from coterie.formats.file_archive import read_range
from coterie.lists.records import Row
from coterie_protocols.errors import UserError

HASHED_BYTES: Final = 4096


class RecordedOutput:
    """The methods raise UserError or OSError. Those that return bytes return lines for the record."""

    def __init__(self, record: DoneRecord, record_path: Path) -> None:
        self._record = record
        self._record_path = record_path
        self.spool: OutputSpool | None = None
        """While the file is being rebuilt."""
        self.log: OutputLog | None = None
        """For any other file."""

    def _has_printed(self) -> bool:
        return any(result.printed for result in self._record.results.values())

    def require_lasting(self) -> None:
        """Items that a terminal has shown would count as done, and never reach the file that has the others."""
        if sys.stdout.isatty() and self._record.output and self._has_printed():
            raise UserError(
                f"the items in {self._record_path} have printed to a file, but the rest would go to this terminal",
                "append to it with >>, or add `| cat` to get them only here",
            )

    def is_log(self, stdout: StandardOutput) -> bool:
        return stdout.stat_file() is not None and bool(fcntl.fcntl(sys.stdout, fcntl.F_GETFL) & os.O_APPEND)

    def is_emptied(self, stdout: StandardOutput) -> bool:
        """The file need not be empty any more, as in `{ echo header; coterie exec ...; } >FILE`.

        A file system reuses the inode of a deleted file, so that counts only if a path is unknown.
        """
        status = stdout.stat_file()
        last = self._record.output
        if status is None or last is None or not self._record.results or self.is_log(stdout):
            return False
        path = self._name_file()
        if path and last.path:
            known = self._record.outputs.get(path)
            return known is not None and (known.is_partial or not status.st_size or _hash_end(known.size) != known.end)
        return not status.st_size and last.inode == status.st_ino

    def _name_file(self) -> str:
        """Return the file's path as seen from the record, or an empty string on a system without /proc."""
        with suppress(FileNotFoundError):
            path = os.readlink(f"/proc/self/fd/{sys.stdout.fileno()}")
            return os.path.relpath(path, self._record_path.resolve().parent)
        return ""

    def continue_log(self, stdout: StandardOutput, append: Callable[[bytes], None]) -> None:
        """Call it before the first item is delivered, unless the file is rebuilt. `append` writes to the record."""
        status = stdout.stat_file()
        if status is None:
            return
        last = self._record.output or Output(0, 0)
        is_same = last.inode == status.st_ino or (bool(last.path) and last.path == self._name_file())
        if is_same and last.is_partial:
            raise UserError(
                "the output file is incomplete, because the last command could not rebuild it", "use > instead of >>"
            )
        if not status.st_size and self._has_printed():
            print_message(f"standard output is an empty file, and gets only the items that {self._record_path} lacks")
        is_interrupted = is_same and not last.is_closed and 0 <= last.size < status.st_size
        is_comparable = is_interrupted and bool(read_output(last.size, last.size + 1))
        start = last.size if is_comparable and last.end in ("", _hash_end(last.size)) else status.st_size
        self.log = OutputLog(stdout, start, status.st_size, lambda: append(self.mark(stdout)))

    def close_log(self, stdout: StandardOutput) -> bytes:
        """Say that whatever follows in the file is not the output of an item."""
        if self.log is None or self.log.has_unrecorded_output:
            return b""
        self.log.stop_skipping()
        return self.mark(stdout, is_closed=True)

    def mark(self, stdout: StandardOutput, *, is_closed: bool = False) -> bytes:
        stdout.flush()
        status = stdout.stat_file()
        if status is None:
            return b""
        size = self.log.note_recorded(status.st_size) if self.log else status.st_size
        output = Output(status.st_ino, size, self._name_file(), self.spool is not None, _hash_end(size), is_closed)
        if output == self._record.output:
            return b""
        return self._record.write(
            output=output[:2], path=output.path, partial=output.is_partial, end=output.end, closed=is_closed
        )


def _hash_end(size: int) -> str:
    """Return a digest of what precedes that offset."""
    return hash_content([read_output(size - HASHED_BYTES, size) or b""])[:16]


class _Entry(NamedTuple):
    is_added: bool
    number: int
    start: int
    end: int


class OutputSpool:
    """Holds the newest output of each item in `file`, an empty one."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._entries: dict[bytes, _Entry] = {}
        self._start = 0
        self.numbers: Mapping[bytes, int] | None = None
        """Today's `{#}` of each slot, if the command has a list. The items that have left it come first."""

    def write(self, data: bytes, /) -> None:
        self._file.write(data)

    def end_item(self, row: Row) -> None:
        """Assign what has been written since the last call."""
        end = self._file.tell()
        self._entries[bytes.fromhex(row.key)[:SLOT_BYTES]] = _Entry(row.is_added, row.number, self._start, end)
        self._start = end

    def abandon_item(self) -> None:
        """Forget what has been written since the last item ended."""
        self._start = self._file.tell()

    def has(self, key: bytes) -> bool:
        return key[:SLOT_BYTES] in self._entries

    def discard(self, key: bytes) -> None:
        self._entries.pop(key[:SLOT_BYTES], None)

    def copy_to(self, stdout: StandardOutput) -> None:
        def rank(slot: bytes) -> tuple[bool, int, int]:
            entry = self._entries[slot]
            if self.numbers is None:
                return entry.is_added, entry.number, 0
            return entry.is_added and slot not in self.numbers, self.numbers.get(slot, 0), entry.number

        for slot in sorted(self._entries, key=rank):
            for chunk in read_range(self._file, self._entries[slot].start, self._entries[slot].end):
                stdout.write(chunk)
