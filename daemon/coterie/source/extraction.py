"""Extracts untrusted source trees.

The reader accepts only what the writer (`tree.py`) produces: regular files, symlinks, and pax headers for long or
non-ASCII names. Format: POSIX.1-2001, section "pax Interchange Format".
"""

import os
import stat
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import dropwhile
from pathlib import Path, PurePosixPath
from typing import BinaryIO

from coterie.source.history import COTERIE_REFS, FACTS_ENTRY, FILES, PACK_ENTRY, HistoryFacts, read_facts
from coterie.source.work_tree import BYTES_MAX, FILES_MAX
from coterie_protocols.errors import BadMessage

PATH_BYTES_MAX = 4096
HISTORY_ENTRIES: frozenset[str] = frozenset((FACTS_ENTRY, PACK_ENTRY))
LARGE_FILES_ENTRY = ".git/large-files"
_RESERVED_ENTRIES = HISTORY_ENTRIES | {LARGE_FILES_ENTRY}
_BLOCK_BYTES = 512
_CHUNK_BYTES = 1024 * 1024
_PAX_BYTES_MAX = 64 * 1024
_INSPECTED_FACTS_BYTES_MAX = 4 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class _Entry:
    name: str
    kind: str
    size: int
    mode: int
    target: str


def unpack_source(
    tar: Path,
    dest: Path,
    files_max: int = FILES_MAX,
    bytes_max: int = BYTES_MAX,
    checkpoint: Callable[[], None] = lambda: None,
    only: Container[str] | None = None,
) -> int:
    """Extract the tar file, or `only` the named files, into `dest`, and return the number of files.

    Existing files are replaced. Symlinks are created last, so that nothing is written through one. `checkpoint` is
    called before each file and may raise to abort. Raise BadMessage for anything that `pack_source` would not write.
    """
    links: list[_Entry] = []
    count = total = 0
    dest.mkdir(parents=True, exist_ok=True)
    with tar.open("rb") as file:
        for entry in _read_entries(file):
            if entry.name in _RESERVED_ENTRIES or (only is not None and entry.name not in only):
                _skip(file, entry)
                continue
            count += 1
            total += entry.size
            if count > files_max or total > bytes_max:
                raise BadMessage(f"source tree: more than {files_max} files or {bytes_max} bytes")
            checkpoint()
            match entry.kind:
                case "0":
                    _unpack_file(file, f"{dest}/{entry.name}", entry)
                case "2":
                    links.append(entry)
                case _:
                    raise BadMessage(f"source tree: {entry.name!r} is not a regular file or a symlink")
    _check_links(links)
    for entry in links:
        _prepare_path(dest / entry.name)
        (dest / entry.name).symlink_to(entry.target)
    return count


def read_source_file(tar: Path, name: str, bytes_max: int) -> bytes | None:
    """Return one file of the tree, or None if it is absent. Raise BadMessage unless it is a small regular file."""
    with tar.open("rb") as file:
        for entry in _read_entries(file):
            if entry.name == name:
                if entry.kind != "0" or entry.size > bytes_max:
                    raise BadMessage(f"it is not a regular file of at most {bytes_max} bytes")
                return file.read(entry.size)
            _skip(file, entry)
    return None


def read_history(tar: Path) -> HistoryFacts | None:
    """Return the facts about the tree's Git history, or None if it has none. Raise BadMessage if invalid."""
    data = read_source_file(tar, FACTS_ENTRY, BYTES_MAX)
    return None if data is None else read_facts(data)


def unpack_pack(tar: Path, path: Path) -> None:
    """Extract the tree's Git pack to `path`. Raise BadMessage if there is none."""
    with tar.open("rb") as file:
        for entry in _read_entries(file):
            if entry.name == PACK_ENTRY:
                _unpack_file(file, str(path), entry)
                return
            _skip(file, entry)
    raise BadMessage("source tree: the Git pack is missing")


def measure_history(tar: Path) -> int | None:
    """Return the length of the start of the archive from which git can write all files, or None if it needs the rest.

    That start is a valid archive too. The rest has the same files in plain form, and is several times as large.
    """
    # Whoever extracts an invalid archive reports the error.
    with tar.open("rb") as file, suppress(BadMessage, StopIteration, ValueError, TypeError, KeyError, RecursionError):
        entries = _read_entries(file)
        if (facts := next(entries)).name != FACTS_ENTRY or facts.size > _INSPECTED_FACTS_BYTES_MAX:
            return None
        refs = read_facts(file.read(facts.size)).refs
        file.seek(-facts.size % _BLOCK_BYTES, os.SEEK_CUR)
        if (pack := next(entries)).name == PACK_ENTRY and COTERIE_REFS + FILES in refs:
            return file.tell() + pack.size
    return None


def is_pack_only(file: BinaryIO) -> bool:
    """Return whether a tree's files are only in its Git pack. This reads at most three headers."""
    names: set[str] = set()
    with suppress(BadMessage):  # extracting the tree reports it
        for entry in _read_entries(file):
            if entry.name not in HISTORY_ENTRIES - names:
                return False
            names.add(entry.name)
            _skip(file, entry)
    return PACK_ENTRY in names


def _skip(file: BinaryIO, entry: _Entry) -> None:
    file.seek(entry.size + -entry.size % _BLOCK_BYTES, os.SEEK_CUR)


def _check_links(links: list[_Entry]) -> None:
    link_names = {entry.name for entry in links}
    for entry in links:
        if not stays_inside(entry.name, entry.target):
            raise BadMessage(f"source tree: the symlink {entry.name!r} points outside the tree")
        if any(str(parent) in link_names for parent in PurePosixPath(entry.name).parents):
            raise BadMessage(f"source tree: a parent of {entry.name!r} is a symlink")


def _create_file(path: str) -> int:
    """Return the descriptor of a new file. Most paths need no preparation, which costs as much as a small file."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    try:
        return os.open(path, flags, 0o600)
    except (FileExistsError, FileNotFoundError, NotADirectoryError):
        _prepare_path(Path(path))
        return os.open(path, flags, 0o600)


def _unpack_file(file: BinaryIO, path: str, entry: _Entry) -> None:
    with os.fdopen(_create_file(path), "wb") as out:
        remaining = entry.size
        while remaining:
            chunk = file.read(min(remaining, _CHUNK_BYTES))
            if not chunk:
                raise BadMessage(f"source tree: unexpected end of archive in {entry.name!r}")
            out.write(chunk)
            remaining -= len(chunk)
        os.fchmod(out.fileno(), entry.mode | stat.S_IRUSR | stat.S_IWUSR)
    file.seek(-entry.size % _BLOCK_BYTES, os.SEEK_CUR)


def _prepare_path(path: Path) -> None:
    """Create the parents of `path` and remove any file at it. Raise BadMessage if entries conflict."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
    except (FileExistsError, NotADirectoryError, IsADirectoryError):
        raise BadMessage(f"source tree: {path.name!r} conflicts with another entry") from None


def _read_entries(file: BinaryIO) -> Iterator[_Entry]:
    """Yield the entries in order. The caller must read or skip each entry's content."""
    extended: dict[str, str] = {}
    while True:
        block = file.read(_BLOCK_BYTES)
        if not block or block == bytes(_BLOCK_BYTES):
            return
        entry = _parse_header(block, extended)
        if block[156:157] == b"x":
            extended = _read_pax_header(file, entry.size)
            continue
        extended = {}
        if entry.name not in _RESERVED_ENTRIES or entry.kind != "0":
            check_name(entry.name)
        yield entry


def _parse_header(block: bytes, extended: dict[str, str]) -> _Entry:
    if len(block) < _BLOCK_BYTES or block[257:262] != b"ustar":
        raise BadMessage("source tree: not a ustar archive")
    if sum(block[:148]) + 8 * 32 + sum(block[156:]) != _parse_octal(block[148:156]):
        raise BadMessage("source tree: invalid header checksum")
    prefix, name = _parse_string(block[345:500]), _parse_string(block[:100])
    full = f"{prefix}/{name}" if prefix else name
    kind = chr(block[156])
    size = _parse_octal(block[124:136]) if kind in "0x" else 0
    if kind == "0" and "size" in extended:
        size = _parse_decimal(extended["size"])
    return _Entry(
        name=extended.get("path", full),
        kind=kind,
        size=size,
        mode=_parse_octal(block[100:108]) & 0o777,
        target=extended.get("linkpath", _parse_string(block[157:257])),
    )


def _read_pax_header(file: BinaryIO, size: int) -> dict[str, str]:
    """Read the `LENGTH KEY=VALUE\\n` records of an extended header."""
    if size > _PAX_BYTES_MAX:
        raise BadMessage("source tree: an extended header is too long")
    data = file.read(size)
    file.seek(-size % _BLOCK_BYTES, os.SEEK_CUR)
    records: dict[str, str] = {}
    while data:
        digits, space, _ = data.partition(b" ")
        length = _parse_decimal(digits.decode("ascii", "replace"))
        record = data[len(digits) + 1 : length - 1]
        key, equals, value = record.partition(b"=")
        if not space or not equals or length > len(data) or length <= len(digits) + 1:
            raise BadMessage("source tree: malformed extended header")
        records[key.decode("utf-8", "replace")] = os.fsdecode(value)
        data = data[length:]
    return records


def check_name(name: str) -> None:
    """Raise BadMessage unless `name` is a normalized path inside a source tree and outside `.git`."""
    parts = name.split("/")
    if len(os.fsencode(name)) > PATH_BYTES_MAX or "\0" in name or not set(parts).isdisjoint(("", ".", "..", ".git")):
        raise BadMessage(f"source tree: invalid path {name[:200]!r}")


def _parse_string(field: bytes) -> str:
    return os.fsdecode(field.split(b"\0", 1)[0])


def _parse_octal(field: bytes) -> int:
    digits = field.strip(b" \0")
    if not set(digits) <= set(b"01234567"):
        raise BadMessage("source tree: invalid number in a header")
    return int(digits or b"0", 8)


def _parse_decimal(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > 15:
        raise BadMessage("source tree: invalid number in an extended header")
    return int(text)


def stays_inside(name: str, target: str) -> bool:
    """Return whether a symlink at `name` with the given `target` points inside its tree.

    `..` is only allowed at the start of the target. The link's parents are real directories, but a later component may
    be a symlink, after which `..` cannot be resolved lexically.
    """
    if not target or target.startswith("/") or "\0" in target:
        return False
    parts = target.split("/")
    descent = list(dropwhile(lambda part: part == "..", parts))
    return ".." not in descent and len(parts) - len(descent) < len(PurePosixPath(name).parts)
