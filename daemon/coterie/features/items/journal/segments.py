"""Packs records into a zip file, and unpacks them again.

A segment has the layout of an item's archive, so programs can download either as an artifact. Its rows are in the order
of their commits, and its outputs in the order of the list.
"""

import io
import json
import zlib
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final
from zipfile import BadZipFile, ZipFile, ZipInfo

from coterie.formats.file_archive import add_entry, add_member, escape_name, iter_entries
from coterie.lists.fields import parse_json_untrusted
from coterie.lists.records import FAILED_STDOUT_MEMBER, STDOUT_MEMBER, Record, Row, decode_row_untrusted
from coterie_protocols.errors import BadMessage

ROWS_MEMBER: Final = "rows.json"
OTHER_DATA_MEMBER: Final = "other.bin"
"""The bytes of the records that also have blobs. Those have separate artifacts, and none of their output is in two."""
SEGMENT_BYTES_MAX: Final = 1024**3
"""Of its unpacked content. The dispatcher seals much less, but another member could claim any size."""


def write_segment(file: IO[bytes], records: Sequence[Record]) -> None:
    inline = [record for record in records if not record.row.archive_key]
    inline.sort(key=lambda record: record.row.position)
    with ZipFile(file, "w") as archive:
        _add_bytes(archive, ROWS_MEMBER, json.dumps([record.row.to_json() for record in records]).encode())
        for member in (STDOUT_MEMBER, FAILED_STDOUT_MEMBER):
            outputs = (data[: row.stdout_size] for row, data in inline if row.stdout_member == member)
            _add_bytes(archive, member, b"".join(outputs))
        if other_data := b"".join(data for row, data in records if row.archive_key):
            _add_bytes(archive, OTHER_DATA_MEMBER, other_data)
        names: set[str] = set()
        for record in inline:
            for entry, content in record.iter_inline_files():
                name = escape_name(entry.name)
                suffix = _choose_suffix(name, record.row.position, names)
                if not (suffix and entry.is_directory):
                    add_entry(archive, entry, content, suffix)
                names.add(name + suffix)


def _choose_suffix(name: str, position: int, taken: set[str]) -> str:
    """The item's number is not always enough, because a file can be named so, and a rerun repeats an item."""
    if name not in taken:
        return ""
    suffix = numbered = f".batch-{position + 1:03}"
    extra = len(taken)
    while name + suffix in taken:
        suffix = f"{numbered}-{extra}"
        extra += 1
    return suffix


def _add_bytes(archive: ZipFile, name: str, data: bytes) -> None:
    add_member(archive, ZipInfo(name), iter((data,)), len(data))


def read_segment_untrusted(file: Path | IO[bytes]) -> list[Record]:
    """Raise BadMessage or OSError."""
    with _open_segment(file) as archive:
        return _read_records(archive)


def read_rows_untrusted(path: Path) -> list[Row]:
    """Raise BadMessage or OSError."""
    with _open_segment(path) as archive:
        return _read_rows(archive)


def _read_rows(archive: ZipFile) -> list[Row]:
    return list(map(decode_row_untrusted, parse_json_untrusted(archive.read(ROWS_MEMBER))))


@contextmanager
def _open_segment(file: Path | IO[bytes]) -> Generator[ZipFile]:
    try:
        with ZipFile(file) as archive:
            if sum(info.file_size for info in archive.infolist()) > SEGMENT_BYTES_MAX:
                raise BadMessage("a segment of results is too large")
            yield archive
    except (BadZipFile, zlib.error, EOFError, KeyError, TypeError, ValueError, OverflowError, RuntimeError) as error:
        raise BadMessage(f"a segment of results is malformed: {error}") from None


def _read_records(archive: ZipFile) -> list[Record]:
    rows = _read_rows(archive)
    outputs = {member: io.BytesIO(archive.read(member)) for member in (STDOUT_MEMBER, FAILED_STDOUT_MEMBER)}
    files = (archive.read(info) for entry, info in iter_entries(archive) if not entry.is_directory)

    other_data = io.BytesIO(archive.read(OTHER_DATA_MEMBER) if OTHER_DATA_MEMBER in archive.NameToInfo else b"")

    def read_data(row: Row) -> bytes:
        contents = (next(files, b"") for entry in row.files if not entry.is_directory)
        return b"".join((outputs[row.stdout_member].read(row.stdout_size), *contents))

    records = [Record(row, other_data.read(row.inline_size) if row.archive_key else b"") for row in rows]
    for number in sorted(range(len(rows)), key=lambda number: rows[number].position):
        if not rows[number].archive_key:
            records[number] = Record(rows[number], read_data(rows[number]))
    if any(len(data) != row.inline_size for row, data in records):
        raise BadMessage("a segment lacks the output of an item")
    return records
