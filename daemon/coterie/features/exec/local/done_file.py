"""The local file of `--done`. An item enters it only after its output and its files are on the disk."""

import fcntl
import hashlib
import os
import sys
from collections.abc import Generator, Iterable, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Final

from coterie.cli.render.output import print_message
from coterie.features.exec.local.durability import sync_files
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.exec.options import Options
from coterie.features.items.done_record import DoneRecord, encode_line
from coterie.lists.records import Row
from coterie_protocols.errors import UserError

SCRIPT_BYTES_MAX: Final = 1024**2
"""A larger file that the command names is data."""


class DoneFile:
    """The methods raise UserError or OSError."""

    def __init__(self, path: Path, files: ExitStack) -> None:
        self.path = path
        self._files = files
        self._file, self.record = self._open_locked()
        self._lines: list[bytes] = []
        """Those that wait for `commit`."""
        self._written: set[Path] = set()

    @classmethod
    @contextmanager
    def open(cls, path: Path) -> Generator["DoneFile"]:
        if path.exists() and (not path.is_file() or os.path.samestat(path.stat(), os.fstat(sys.stdout.fileno()))):
            raise UserError(f"--done {path} is not a regular file, or is the standard output", "name another file")
        with ExitStack() as files:
            yield cls(path, files)

    def _open_locked(self) -> tuple[IO[bytes], DoneRecord]:
        file = self._files.enter_context(self.path.open("a+b"))
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            hint = "wait for it to end, or name another file"
            raise UserError(f"another command is using {self.path}", hint) from None
        record = DoneRecord.read(file, str(self.path))
        file.flush()
        return file, record

    def _append(self, lines: bytes) -> None:
        if not self.path.exists() or not os.path.samestat(self.path.stat(), os.fstat(self._file.fileno())):
            self._file, _ = self._open_locked()  # an editor has replaced it
        self._file.write(lines)
        self._file.flush()
        os.fsync(self._file.fileno())

    def note_attended(self, run: str) -> None:
        self._append(encode_line(attended=run))

    def note_command(self, options: Options) -> None:
        digest = hashlib.sha256(ascii((options.arguments, options.setup)).encode())
        for path in map(Path, _list_named_files(options.arguments)):
            if not path.samefile(self.path) and path.stat().st_size <= SCRIPT_BYTES_MAX:
                digest.update(path.read_bytes())
        command = digest.hexdigest()
        if command == self.record.command:
            return
        if self.record.command and self.record.finished:
            print_message(
                f"warning: the command or a file that it names has changed, but the items in {self.path} stay done; "
                "to repeat them, delete that file"
            )
        self._append(encode_line(command=command))

    def require_lasting_output(self) -> None:
        """Items that a terminal has shown would count as done, and never reach the file that has the others."""
        if sys.stdout.isatty() and self.record.has_printed and self.record.output:
            raise UserError(
                f"the items in {self.path} have printed to a file, but the rest would go to this terminal",
                "append to it with >>, or add `| cat` to get them only here",
            )

    def check_output(self, stdout: StandardOutput) -> None:
        """Call it before the first item is delivered."""
        status = stdout.stat_file()
        if status is None:
            return
        if not status.st_size and self.record.has_printed:
            print_message(
                f"warning: standard output is an empty file, but the items in {self.path} will not print again; "
                "append with >> instead of >, or delete that record to start over"
            )
        inode, size = self.record.output or (0, 0)
        if inode == status.st_ino and 0 <= size < status.st_size and self._ends_inside_line(size, status.st_size):
            print_message("warning: the output file ends inside a line, as after a kill; that line stays incomplete")
            stdout.write(b"\n")
        self._append(self._mark_output(stdout))

    def _ends_inside_line(self, recorded_size: int, size: int) -> bool:
        """The first new line would be joined to the incomplete one. Binary output must stay as it is."""
        try:
            with open(f"/dev/fd/{sys.stdout.fileno()}", "rb") as file:
                file.seek(max(0, size - SCRIPT_BYTES_MAX, recorded_size - 1))
                end = file.read()
        except (PermissionError, FileNotFoundError):  # only Linux can open it again for reading
            return False
        return b"\0" not in end and not end.endswith(b"\n") and (b"\n" in end or not recorded_size)

    def _mark_output(self, stdout: StandardOutput) -> bytes:
        stdout.flush()
        status = stdout.stat_file()
        if status is None or self.record.output == (status.st_ino, status.st_size):
            return b""
        self.record.output = status.st_ino, status.st_size
        return encode_line(output=self.record.output)

    def add(self, row: Row, run: str, files: Sequence[Path]) -> None:
        """`files` are those that the item has written here."""
        self._lines.append(self.record.add_result(row, run, list(map(self.name_file, files))))
        self._written.update(files)

    def name_file(self, path: Path) -> str:
        return os.path.relpath(path, self.path.absolute().parent)

    def commit(self, stdout: StandardOutput) -> None:
        lines = b"".join(self._lines)
        self._lines.clear()
        if lines and stdout.make_durable():
            sync_files(self._written)
            self._append(lines + self._mark_output(stdout))
        self._written.clear()


def _list_named_files(arguments: Iterable[str]) -> list[str]:
    """A shell's script can name files too."""
    words = dict.fromkeys(word for argument in arguments for word in (argument, *argument.split()))
    return [word for word in words if os.path.isfile(word) and os.access(word, os.R_OK)]
