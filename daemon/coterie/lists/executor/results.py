"""Returns the output of a lane's tries to the pilot: in a record if it is small, and otherwise in an archive."""

import os
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final
from zipfile import ZipFile, ZipInfo

from coterie.formats.file_archive import (
    CHUNK_BYTES,
    PartWriter,
    Scan,
    UnreadableContent,
    add_file,
    add_member,
    describe_unreturned,
)
from coterie.formats.result_guard import ResultGuard
from coterie.lists.executor.connection import Connection
from coterie.lists.executor_frames import INLINE_BYTES_MAX, INLINE_FILES_MAX, FromExecutor
from coterie.lists.records import FAILED_STDOUT_MEMBER, STDOUT_MEMBER, Record, Row

PROBLEMS_SHOWN_MAX: Final = 3


class Results:
    """Collects the tries whose output goes into one archive. The methods raise OSError or PilotGone."""

    def __init__(
        self,
        connection: Connection,
        exchange: Path,
        part_bytes: int,
        temporary: Path,
        log: Callable[[str], None],
        guard: ResultGuard | None = None,
    ) -> None:
        self.guard = guard
        self._temporary = temporary
        self._log = log
        self._connection = connection
        self._exchange = exchange
        self._part_bytes = part_bytes
        self._tries: list[tuple[Row, int]] = []
        """Each row, with the offset of its standard output in `stdout`."""
        self.stdout = TemporaryFile(dir=temporary)  # noqa: SIM115 - it lasts as long as the lane

    def clear(self) -> None:
        self._tries.clear()
        self.stdout.seek(0)
        self.stdout.truncate()

    def keep(self, row: Row, offset: int) -> None:
        self._tries.append((row, offset))

    def fail_for_left_files(self, error: str, advice: str) -> None:
        """Fail the last try."""
        row, offset = self._tries.pop()
        self._tries.append((self._add_problems(row, [error])._replace(left_advice=advice, added=()), offset))

    @contextmanager
    def check(self, directory: Path, scan: Scan) -> Generator[Scan]:
        """Yield the files to return. A secret anywhere fails all tries, because they share their files."""
        added = [line for row, _ in self._tries for line in row.added]
        leak = self.guard.find_leak(self._read_all_stdout(), directory, scan, added) if self.guard else ""
        if self.guard is None or not leak:
            yield scan
            return
        self._log(leak)
        with self.guard.withhold(self._read_all_stdout(), directory, scan, added, self._temporary) as withheld:
            self._tries = [(_withhold_row(row, leak), 0) for row, _ in self._tries]
            yield withheld

    def _read_all_stdout(self) -> Iterator[bytes]:
        for row, offset in self._tries:
            yield from self._read_stdout(offset, row.stdout_size)

    def read_small(self, directory: Path, scan: Scan) -> Record | None:
        """Return the record of the only try, or None if it needs an archive."""
        [(row, offset)] = self._tries
        size = row.stdout_size + sum(entry.size for entry in scan.entries)
        if size > INLINE_BYTES_MAX or len(scan.entries) > INLINE_FILES_MAX:
            return None
        contents = list(self._read_stdout(offset, row.stdout_size))
        for entry in scan.entries:
            if not entry.is_directory:
                contents.append(_read_start(scan.locate(directory, entry), entry.size + 1))
        data = b"".join(contents)
        if len(data) != size:  # a file is unreadable or has changed, and the archive will say which
            return None
        return Record(self._add_problems(row, scan.problems)._replace(files=tuple(scan.entries)), data)

    def send_archive(self, directory: Path, scan: Scan) -> list[Row]:
        """Send all tries with the files of `scan`, and return their rows. A problem with a file fails the last."""
        problems = list(scan.problems)
        with (
            PartWriter(self._name_part, self._part_bytes, self._send_part) as writer,
            ZipFile(writer, "w") as archive,
        ):
            for entry in scan.entries:
                try:
                    add_file(archive, scan.locate(directory, entry), entry)
                except UnreadableContent as error:
                    problems.append(describe_unreturned(entry.name, str(error)))
            last, offset = self._tries.pop()
            self._tries.append((self._add_problems(last, problems), offset))
            rows = [row for member in (STDOUT_MEMBER, FAILED_STDOUT_MEMBER) for row in self._add(archive, member)]
        rows.sort(key=lambda row: row.position)
        rows[0] = rows[0]._replace(has_archived_files=True)
        self._connection.send(FromExecutor.ARCHIVED, rows=[row.to_json() for row in rows])
        return rows

    def _add(self, archive: ZipFile, member: str) -> Iterator[Row]:
        """Write the standard output that belongs into a member, and yield the rows with their offsets in it."""
        tries = [(row, offset) for row, offset in self._tries if row.stdout_member == member]
        chunks = (chunk for row, offset in tries for chunk in self._read_stdout(offset, row.stdout_size))
        add_member(archive, ZipInfo(member), chunks, sum(row.stdout_size for row, _ in tries))
        offset = 0
        for row, _ in tries:
            yield row._replace(stdout_offset=offset)
            offset += row.stdout_size

    def _read_stdout(self, offset: int, size: int) -> Iterator[bytes]:
        for start in range(offset, offset + size, CHUNK_BYTES):
            yield os.pread(self.stdout.fileno(), min(CHUNK_BYTES, offset + size - start), start)

    def _add_problems(self, row: Row, problems: Sequence[str]) -> Row:
        if not problems:
            return row
        for problem in problems:
            self._log(problem)
        return row._replace(error=". ".join(filter(None, (row.error, *problems[:PROBLEMS_SHOWN_MAX]))))

    def _name_part(self) -> Path:
        return self._exchange / f"results-{os.urandom(16).hex()}"

    def _send_part(self, path: Path) -> None:
        self._connection.send(FromExecutor.PART, name=path.name)


def _withhold_row(row: Row, leak: str) -> Row:
    error = ". ".join(filter(None, (row.error, leak)))
    return row._replace(error=error, stdout_size=0, stdout_copy="", added=(), is_withheld=True)


def _read_start(path: Path, size: int) -> bytes:
    """Return nothing if the file cannot be read. If it has become a pipe, an ordinary open would block."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            return file.read(size) or b""
    except OSError:
        return b""
