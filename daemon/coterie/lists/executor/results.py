"""Returns the output of a lane's tries to the pilot.

The pilot stores each large file from its descriptor. The rest is in a record if it is small, or else in an archive.
"""

import os
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Final
from zipfile import ZipFile, ZipInfo

from coterie.formats.file_archive import (
    CHANGED_WHILE_READ,
    CHUNK_BYTES,
    FileEntry,
    PartWriter,
    Scan,
    UnreadableContent,
    add_file,
    add_member,
    describe_unreturned,
    open_scanned,
)
from coterie.formats.input_index import SMALL_FILE_BYTES_MAX
from coterie.formats.parts import Part
from coterie.formats.result_guard import ResultGuard
from coterie.lists.executor.connection import Connection
from coterie.lists.executor_frames import INLINE_BYTES_MAX, INLINE_FILES_MAX, FromExecutor
from coterie.lists.records import FAILED_STDOUT_MEMBER, STDOUT_MEMBER, LargeFile, Record, Row

PROBLEMS_SHOWN_MAX: Final = 3


class Results:
    """Collects the tries of one result. `settings` are those of the pilot. The methods raise OSError or PilotGone."""

    def __init__(
        self,
        connection: Connection,
        settings: Mapping[str, Any],
        temporary: Path,
        log: Callable[[str], None],
        guard: ResultGuard | None = None,
    ) -> None:
        self.guard = guard
        self._temporary = temporary
        self._log = log
        self._connection = connection
        self._part_bytes: int = settings["part_bytes"]
        self._stores_large_content: bool = settings["list_version"] > 1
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

    def send(self, directory: Path, scan: Scan, *, may_inline: bool) -> tuple[Row, Record | None]:
        """Return the first row, and its record unless that has been sent because it names blobs.

        `may_inline` requires a single try. A problem with a file fails the last try.
        """
        large_files: tuple[LargeFile, ...] = ()
        if self._stores_large_content:
            self._tries = [(self._store_large_stdout(row, offset), offset) for row, offset in self._tries]
            large_files, scan = self._store_large_files(directory, scan)
        record = self._read_small(directory, scan) if may_inline else None
        if record is not None and not large_files and not record.row.stdout_parts:
            return record.row, record
        rows = [record.row] if record else self._store_archive(directory, scan)
        rows[0] = rows[0]._replace(has_archived_files=True, large_files=large_files)
        data = record.data if record else b""
        self._connection.send(FromExecutor.ARCHIVED, data, rows=[row.to_json() for row in rows])
        return rows[0], None

    def _store_large_stdout(self, row: Row, offset: int) -> Row:
        if row.stdout_size <= SMALL_FILE_BYTES_MAX:
            return row
        return row._replace(stdout_parts=self._store(self.stdout.fileno(), offset, row.stdout_size))

    def _store_large_files(self, directory: Path, scan: Scan) -> tuple[tuple[LargeFile, ...], Scan]:
        """Also return the rest of the scan."""
        large = [entry for entry in scan.entries if entry.size > SMALL_FILE_BYTES_MAX]
        if not large:
            return (), scan
        files: list[LargeFile] = []
        problems = list(scan.problems)
        for entry in large:
            try:
                files.append(self._store_file(scan.locate(directory, entry), entry))
            except UnreadableContent as error:
                problems.append(describe_unreturned(entry.name, str(error)))
        small = [entry for entry in scan.entries if entry.size <= SMALL_FILE_BYTES_MAX]
        return tuple(files), replace(scan, entries=small, problems=problems)

    def _store_file(self, path: Path, entry: FileEntry) -> LargeFile:
        with open_scanned(path) as file:
            parts = self._store(file.fileno(), 0, entry.size)
            if os.fstat(file.fileno()).st_size != entry.size:
                raise UnreadableContent(CHANGED_WHILE_READ)
        return LargeFile(entry, parts)

    def _store(self, descriptor: int, offset: int, size: int) -> tuple[Part, ...]:
        """Return when the pilot has a copy, so the file may then change. Raise UnreadableContent if it is too short."""
        parts: list[Part] = []
        for start in range(0, size, self._part_bytes):
            part_size = min(self._part_bytes, size - start)
            self._connection.send_file(FromExecutor.STORE, descriptor, offset=offset + start, size=part_size)
            stored, _ = self._connection.receive()
            if stored["size"] != part_size:
                raise UnreadableContent(CHANGED_WHILE_READ)
            parts.append(Part(stored["blob"], part_size))
        return tuple(parts)

    def _read_small(self, directory: Path, scan: Scan) -> Record | None:
        """Return the record of the only try, or None if it needs an archive."""
        [(row, offset)] = self._tries
        size = row.small_stdout_size + sum(entry.size for entry in scan.entries)
        if size > INLINE_BYTES_MAX or len(scan.entries) > INLINE_FILES_MAX:
            return None
        contents = list(self._read_stdout(offset, row.small_stdout_size))
        for entry in scan.entries:
            if not entry.is_directory:
                contents.append(_read_start(scan.locate(directory, entry), entry.size + 1))
        data = b"".join(contents)
        if len(data) != size:  # a file is unreadable or has changed, and the archive will say which
            return None
        row = self._add_problems(row, scan.problems)
        return Record(row._replace(files=tuple(scan.entries), stdout_copy=""), data)

    def _store_archive(self, directory: Path, scan: Scan) -> list[Row]:
        """Store all tries with the files of `scan`, and return their rows in the order of the list."""
        problems = list(scan.problems)
        parts: list[Part] = []

        def store_part(path: Path) -> None:
            with path.open("rb") as file:
                path.unlink()
                parts.extend(self._store(file.fileno(), 0, os.fstat(file.fileno()).st_size))

        with (
            PartWriter(self._name_part, self._part_bytes, store_part) as writer,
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
        shared_parts = tuple(parts)
        return [row._replace(parts=shared_parts) for row in rows]

    def _add(self, archive: ZipFile, member: str) -> Iterator[Row]:
        """Write the standard output that belongs into a member, and yield the rows with their offsets in it."""
        tries = [(row, offset) for row, offset in self._tries if row.stdout_member == member]
        chunks = (chunk for row, offset in tries for chunk in self._read_stdout(offset, row.small_stdout_size))
        add_member(archive, ZipInfo(member), chunks, sum(row.small_stdout_size for row, _ in tries))
        offset = 0
        for row, _ in tries:
            yield row._replace(stdout_offset=offset)
            offset += row.small_stdout_size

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
        return self._temporary / f".coterie-results-{os.urandom(16).hex()}"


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
