"""The result of an item, and the frames in which it travels.

Commands and executors import this module, so it depends only on the standard library.
"""

import io
import json
import os
import re
import struct
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, get_origin

from coterie.formats.file_archive import FileEntry
from coterie.lists.fields import decode_fields_untrusted, parse_json_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import Cid

STDOUT_MEMBER: Final = "stdout/data"
"""In an archive, the standard output of the items that have succeeded, in the order of the list."""
FAILED_STDOUT_MEMBER: Final = "stdout/failed"
FRAME_HEADER: Final = struct.Struct(">II")
"""The sizes of a frame's two parts: a JSON value, and bytes."""
FRAME_BYTES_MAX: Final = 256 * 1024**2
ITEM_BYTES_MAX: Final = 64 * 1024
NAME_BYTES_MAX: Final = 16 * 1024
"""A zip file allows 64 KiB for a name, and escaping can triple it."""


class Part(NamedTuple):
    """A blob with a whole archive, or with a part of one that exceeds the limit of a blob."""

    blob: Cid
    size: int


class Row(NamedTuple):
    """What is known about the last try of an item.

    A small output follows the row: first `stdout_size` bytes of standard output, and then the contents of `files`.
    Otherwise, it is in the zip archive `parts`, where the standard output starts at `stdout_offset`. The rows of a
    group share an archive, whose files count as those of the row that `has_archived_files`.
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
    def inline_size(self) -> int:
        return 0 if self.parts else self.stdout_size + sum(entry.size for entry in self.files)

    def to_json(self) -> object:
        """An object lacks the fields that have their defaults."""
        files = [(entry.name, entry.mode, entry.mtime_ns, entry.size) for entry in self.files]
        if self.is_positional:
            return list(self._replace(files=files))[:_POSITIONAL_FIELDS]  # type: ignore[arg-type]
        fields = {name: value for name, value in zip(_ROW_TYPES, self, strict=False) if value != _DEFAULTS.get(name)}
        if files:
            fields["files"] = [dict(zip(_ENTRY_TYPES, entry, strict=True)) for entry in files]
        if self.parts:
            fields["parts"] = [part._asdict() for part in self.parts]
        return fields


_DEFAULTS: Final = Row._field_defaults
_ROW_TYPES: Final[dict[str, type]] = {
    name: list if get_origin(kind) else kind for name, kind in Row.__annotations__.items() if name != "is_positional"
}
_POSITIONAL_FIELDS: Final = 25
_ENTRY_TYPES: Final = {"name": str, "mode": int, "mtime_ns": int, "size": int}
_PART_TYPES: Final = {"blob": str, "size": int}


class Record(NamedTuple):
    row: Row
    data: bytes = b""

    def encode(self) -> bytes:
        return encode_frame(self.row.to_json(), self.data)

    def iter_files(self) -> Iterator[tuple[FileEntry, io.BytesIO]]:
        """Yield the files that follow the standard output in `data`. Those in an archive are not among them."""
        start = self.row.stdout_size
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
    parts = tuple(decode_fields_untrusted(part, Part, _PART_TYPES) for part in row.parts)
    if min(row.position, row.stdout_size, row.stdout_offset, *(entry.size for entry in files)) < 0:
        raise BadMessage("a row has a negative number")
    if not all(map(_can_archive, files)):
        raise BadMessage("a row has an invalid file")
    if parts and files:
        raise BadMessage("a row has both an archive and files of its own")
    if not all(type(line) is str and not find_line_problem(line) for line in row.added):
        raise BadMessage("a row adds an invalid item")
    return row._replace(files=files, parts=parts, added=tuple(row.added), is_positional=isinstance(value, list))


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
