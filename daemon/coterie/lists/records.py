"""The result of an item, and the frames in which it travels.

Commands and executors import this module, so it depends only on the standard library.
"""

import io
import json
import os
import re
import struct
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from typing import Any, Final, NamedTuple, get_origin

from coterie.formats.file_archive import FileEntry
from coterie.formats.parts import PART_TYPES, Part
from coterie.lists.fields import decode_fields_untrusted, parse_json_untrusted
from coterie_protocols.errors import BadMessage

STDOUT_MEMBER: Final = "stdout/data"
"""In an archive, the standard output of the items that have succeeded, in the order of the list."""
FAILED_STDOUT_MEMBER: Final = "stdout/failed"
FRAME_HEADER: Final = struct.Struct(">II")
"""The sizes of a frame's two parts: a JSON value, and bytes."""
FRAME_BYTES_MAX: Final = 256 * 1024**2
ITEM_BYTES_MAX: Final = 64 * 1024
NAME_BYTES_MAX: Final = 16 * 1024
"""A zip file allows 64 KiB for a name, and escaping can triple it."""
RESULT_ID_PATTERN: Final = "[0-9a-f]{0,32}"


class LargeFile(NamedTuple):
    """A file whose `parts` have only its content, so that all files with that content share their blobs."""

    entry: FileEntry
    parts: tuple[Part, ...]


class Row(NamedTuple):
    """What is known about the last try of an item.

    A small output follows the row: first `stdout_size` bytes of standard output, and then the contents of `files`.
    Otherwise, it is in the zip archive `parts`, where the standard output starts at `stdout_offset`. The rows of a
    group share an archive, whose files count as those of the row that `has_archived_files`.

    Since version 2, a large file is in neither place, but in `large_files`, and a large standard output is in
    `stdout_parts`. `OutputReader` reads all of these forms.
    """

    position: int
    """The item's index in the list."""
    item: str
    exit_code: int
    error: str
    """Empty if the item has succeeded. It can fail with the exit code 0, if its files cannot be returned."""
    started_ms: int
    duration_ms: int
    stdout_size: int = 0
    files: tuple[FileEntry, ...] = ()
    parts: tuple[Part, ...] = ()
    stdout_offset: int = 0
    has_archived_files: bool = False
    masked_item: str = ""
    """If it has failed, the item as logs and run links may show it."""
    added: tuple[str, ...] = ()
    """The items that it adds. The dispatcher keeps only the new ones."""
    stdout_copy: str = ""
    """Can repeat a short standard output that is in an archive, for readers that do not need the files."""
    stderr_tail: str = ""
    """Its last line of standard error, or if it has failed, its last lines."""

    # The dispatcher adds the rest.
    machine: str = ""
    tries: int = 1
    run_attempt: int = 1
    is_repeated: bool = False
    """Whether a rerun repeats the item, because it or another one of its group has failed."""
    has_added: bool = False
    """Whether it has added items, even if all were known."""
    added_start: int = 0
    """The position of the first of `added`."""
    is_added: bool = False
    """Whether another item has added this one."""
    is_final: bool = False
    """Whether it has failed, and has asked for no retry."""
    shift: int = 0
    """How many items before this one a record has removed from the list."""
    key: str = ""
    """What identifies the item in the record of `--done`."""

    left_advice: str = ""
    """If it has failed because it has left files, the options that would fit. No further item then starts."""
    is_withheld: bool = False
    """Whether it has failed because its result contains a secret. See `formats/result_guard.py`."""

    large_files: tuple[LargeFile, ...] = ()
    """Only a row that `has_archived_files` has them."""
    stdout_parts: tuple[Part, ...] = ()
    result_id: str = ""
    """Identifies a result that has large content, as its blobs cannot, because other results can share them.

    All rows of a group have the same.
    """

    is_positional: bool = False
    """Whether it is encoded as an array, as in version 1. This is not a field of the encoding.

    Members of 0.7.0 can dispatch and read any list of that version, at any time, so its rows stay in their form.
    """

    @property
    def number(self) -> int:
        """As the user counts, in the whole list."""
        return self.position + self.shift + 1

    @property
    def stdout_member(self) -> str:
        return FAILED_STDOUT_MEMBER if self.error else STDOUT_MEMBER

    @property
    def small_stdout_size(self) -> int:
        """How much of the standard output follows the row, or is in the archive."""
        return 0 if self.stdout_parts else self.stdout_size

    @property
    def inline_size(self) -> int:
        return 0 if self.parts else self.small_stdout_size + sum(entry.size for entry in self.files)

    @property
    def may_have_files(self) -> bool:
        return bool(self.files) or self.has_archived_files

    @property
    def large_parts(self) -> tuple[Part, ...]:
        return (*self.stdout_parts, *(part for file in self.large_files for part in file.parts))

    @property
    def blobs(self) -> tuple[Part, ...]:
        return (*self.parts, *self.large_parts)

    @property
    def archive_key(self) -> str:
        """Identifies the manifest's entry for the blobs of its result. It is empty if the result has none."""
        return self.result_id or (self.parts[0].blob if self.parts else "")

    def to_json(self) -> object:
        """An object lacks the fields that have their defaults."""
        files = [(entry.name, entry.mode, entry.mtime_ns, entry.size) for entry in self.files]
        if self.is_positional:
            return list(self._replace(files=files))[:_POSITIONAL_FIELDS]  # type: ignore[arg-type]
        fields = {name: value for name, value in zip(_ROW_TYPES, self, strict=False) if value != _DEFAULTS.get(name)}
        if files:
            fields["files"] = [dict(zip(_ENTRY_TYPES, entry, strict=True)) for entry in files]
        if self.parts:
            fields["parts"] = _encode_parts(self.parts)
        if self.stdout_parts:
            fields["stdout_parts"] = _encode_parts(self.stdout_parts)
        if self.large_files:
            fields["large_files"] = [
                {**asdict(entry), "parts": _encode_parts(parts)} for entry, parts in self.large_files
            ]
        return fields


def _encode_parts(parts: Iterable[Part]) -> list[dict[str, object]]:
    return [part._asdict() for part in parts]


def list_blobs(rows: Iterable[Row]) -> list[Part]:
    """Return each blob that the rows name once."""
    return list(dict.fromkeys(part for row in rows for part in row.blobs))


_DEFAULTS: Final = Row._field_defaults
_ROW_TYPES: Final[dict[str, type]] = {
    name: list if get_origin(kind) else kind for name, kind in Row.__annotations__.items() if name != "is_positional"
}
_POSITIONAL_FIELDS: Final = 25
_ENTRY_TYPES: Final = {"name": str, "mode": int, "mtime_ns": int, "size": int}


class Record(NamedTuple):
    row: Row
    data: bytes = b""

    def encode(self) -> bytes:
        return encode_frame(self.row.to_json(), self.data)

    def iter_inline_files(self) -> Iterator[tuple[FileEntry, io.BytesIO]]:
        """Yield the files that follow the standard output in `data`. `OutputReader.iter_files` yields all files."""
        start = self.row.small_stdout_size
        for entry in self.row.files:
            yield entry, io.BytesIO(self.data[start : start + entry.size])
            start += entry.size


def encode_frame(value: object, data: bytes = b"") -> bytes:
    text = json.dumps(value).encode()
    return b"".join((FRAME_HEADER.pack(len(text), len(data)), text, data))


def iter_frames_untrusted(frames: bytes) -> Iterator[tuple[Any, bytes]]:
    """Yield the value and the bytes of each frame. Raise BadMessage."""
    start = 0
    while start < len(frames):
        if start + FRAME_HEADER.size > len(frames):
            raise BadMessage("a frame is incomplete")
        text_size, data_size = FRAME_HEADER.unpack_from(frames, start)
        text_start = start + FRAME_HEADER.size
        data_start = text_start + text_size
        start = data_start + data_size
        if start > len(frames):
            raise BadMessage("a frame is incomplete")
        yield parse_json_untrusted(frames[text_start:data_start]), frames[data_start:start]


def iter_records_untrusted(frames: bytes) -> Iterator[Record]:
    """Raise BadMessage."""
    for value, data in iter_frames_untrusted(frames):
        yield decode_record_untrusted(value, data)


def decode_record_untrusted(value: Any, data: bytes) -> Record:
    row = decode_row_untrusted(value)
    if len(data) != row.inline_size:
        raise BadMessage("an item's output does not have the size that its row states")
    return Record(row, data)


def decode_row_untrusted(value: Any) -> Row:
    row = decode_fields_untrusted(value, Row, _ROW_TYPES)
    files = tuple(decode_fields_untrusted(entry, FileEntry, _ENTRY_TYPES) for entry in row.files)
    parts = _decode_parts(row.parts)
    if min(row.position, row.stdout_size, row.stdout_offset, *(entry.size for entry in files)) < 0:
        raise BadMessage("a row has a negative number")
    if not all(map(_can_archive, files)):
        raise BadMessage("a row has an invalid file")
    if parts and files:
        raise BadMessage("a row has both an archive and files of its own")
    if not all(type(line) is str and not find_line_problem(line) for line in row.added):
        raise BadMessage("a row adds an invalid item")
    row = row._replace(files=files, parts=parts, added=tuple(row.added), is_positional=isinstance(value, list))
    if (row.large_files, row.stdout_parts, row.result_id) == ((), (), ""):
        return row
    return _decode_large_content(row)


def _decode_parts(values: object) -> tuple[Part, ...]:
    if not isinstance(values, list | tuple):
        raise BadMessage("a file lacks its parts")
    return tuple(decode_fields_untrusted(part, Part, PART_TYPES) for part in values)


def _decode_large_content(row: Row) -> Row:
    if row.is_positional:
        raise BadMessage("a row of version 1 has large content")
    if not re.fullmatch(RESULT_ID_PATTERN, row.result_id):
        raise BadMessage("a row has an invalid result_id")
    row = row._replace(
        large_files=tuple(map(_decode_large_file, row.large_files)), stdout_parts=_decode_parts(row.stdout_parts)
    )
    if row.stdout_parts and sum(part.size for part in row.stdout_parts) != row.stdout_size:
        raise BadMessage("an item's output does not have the size that its row states")
    if row.large_files and not row.has_archived_files:
        raise BadMessage("a row has the large files of another")
    return row


def _decode_large_file(value: object) -> LargeFile:
    if not isinstance(value, dict):
        raise BadMessage("a large file is not an object")
    entry = decode_fields_untrusted(value, FileEntry, _ENTRY_TYPES)
    parts = _decode_parts(value.get("parts"))
    if not _can_archive(entry) or entry.size <= 0 or sum(part.size for part in parts) != entry.size:
        raise BadMessage("a row has an invalid file")
    return LargeFile(entry, parts)


def find_line_problem(line: str) -> str:
    """Return why no item may add this line, which can come from a stranger's page."""
    if line.startswith("-"):
        return "starts with `-`, as an option does"
    if re.search("[\0\r\n\ud800-\udfff]", line) or not line.strip():
        return "is not text in UTF-8"
    return f"has more than {ITEM_BYTES_MAX} bytes" if len(line.encode()) > ITEM_BYTES_MAX else ""


def _can_archive(entry: FileEntry) -> bool:
    """A file that does not fit into a segment would stop every dispatcher that restores its record."""
    try:
        name = os.fsencode(entry.name)
    except UnicodeEncodeError:
        return False
    is_valid_name = 0 < len(name) <= NAME_BYTES_MAX and b"\0" not in name and not name.endswith(b"/")
    has_valid_numbers = 0 <= entry.mode < 2**16 and abs(entry.mtime_ns // 10**9) < 2**63
    return is_valid_name and has_valid_numbers and not (entry.is_directory and entry.size)
