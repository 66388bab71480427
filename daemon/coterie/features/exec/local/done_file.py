"""The local file of `--done`. An item enters it only after its output and its files are on the disk."""

import fcntl
import io
import os
import sys
from collections.abc import Generator, Iterable
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

from coterie.features.exec.local.durability import sync_files
from coterie.features.exec.local.recorded_output import RecordedOutput
from coterie.features.exec.local.result_files import ResultFiles
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.items.done_record import DoneRecord
from coterie_protocols.errors import UserError


class DoneFile:
    """Its `record` returns lines, which go to `append` or `add`. The methods raise UserError or OSError."""

    def __init__(self, path: Path, stack: ExitStack, *, is_read_only: bool) -> None:
        self.path = path
        self._stack = stack
        self._file: IO[bytes] | None = None
        self.modified_ns = path.stat().st_mtime_ns if path.exists() else 0
        """When an earlier command last wrote to it."""
        if is_read_only:
            self.record = DoneRecord.read(io.BytesIO(path.read_bytes() if path.exists() else b""), str(path))
        else:
            self._file, self.record = self._open_locked()
        self.files = ResultFiles(self.record, os.path.dirname(os.path.abspath(path)))
        self.output = RecordedOutput(self.record, path)
        self._lines: list[bytes] = []
        """Those that wait for `commit`."""
        self._written: set[Path] = set()

    @classmethod
    @contextmanager
    def open(cls, path: Path, *, is_read_only: bool = False) -> Generator["DoneFile"]:
        if path.exists() and (not path.is_file() or os.path.samestat(path.stat(), os.fstat(sys.stdout.fileno()))):
            raise UserError(f"--done {path} is not a regular file, or is the standard output", "name another file")
        with ExitStack() as stack:
            yield cls(path, stack, is_read_only=is_read_only)

    def _open_locked(self) -> tuple[IO[bytes], DoneRecord]:
        file = self._stack.enter_context(self.path.open("a+b"))
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            hint = "wait for it to end, or name another file"
            raise UserError(f"another command is using {self.path}", hint) from None
        record = DoneRecord.read(file, str(self.path))
        file.flush()
        return file, record

    def append(self, lines: bytes) -> None:
        """They are on the disk when this returns."""
        if not lines or self._file is None:
            return
        if not self.path.exists() or not os.path.samestat(self.path.stat(), os.fstat(self._file.fileno())):
            self._file, _ = self._open_locked()  # an editor has replaced it
        self._file.write(lines)
        self._file.flush()
        os.fsync(self._file.fileno())

    def note_attended(self, run: str, *, is_detached: bool = False) -> None:
        """An empty `run` says that the last one has nothing more to give."""
        self.append(self.record.write(attended=run, open=bool(run), detached=is_detached))

    def add(self, lines: bytes, written: Iterable[Path] = ()) -> None:
        """Let the next `commit` append the lines, after it has synced the `written` files."""
        self._lines.append(lines)
        self._written.update(written)

    def commit(self, stdout: StandardOutput) -> None:
        """The lines are dropped if their output may not have arrived."""
        lines = b"".join(self._lines)
        self._lines.clear()
        if lines and stdout.make_durable():
            sync_files(self._written)
            self.append(lines + self.output.mark(stdout))
        self._written.clear()
