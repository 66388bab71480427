"""The zip file in which a change travels. Jobs import this module, so it must load quickly."""

import hashlib
import io
import json
import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Final, NamedTuple
from zipfile import ZipFile, ZipInfo

from coterie.formats.file_archive import CHUNK_BYTES, add_member
from coterie_protocols.errors import BadMessage

VERSION: Final = 1
LINK_MODE: Final = stat.S_IFLNK | 0o777
TEXT_BYTES_MAX: Final = 1024**2
"""The previous content of an edited text file travels too, up to this size, so that a patch can show the edit."""
INDEX_BYTES_MAX: Final = 256 * 1024**2
JOURNAL_DIR: Final = ".coterie-apply"
"""In the project's root, while a change is being applied."""
BASE_MEMBER: Final = "base.json"
_INDEX_MEMBER: Final = "change.json"
_RESERVED_NAMES: Final = frozenset({".git", "git~1", JOURNAL_DIR})
_BLOB_ID: Final = re.compile(r"[0-9a-f]{40}")


class Version(NamedTuple):
    """A regular file or a link. `id` is the SHA-1 ID that Git would give to its content, without any conversion."""

    mode: int
    id: str

    @property
    def is_link(self) -> bool:
        return stat.S_ISLNK(self.mode)

    @property
    def git_mode(self) -> str:
        if self.is_link:
            return "120000"
        return "100755" if self.mode & stat.S_IXUSR else "100644"


class Entry(NamedTuple):
    """`name` is relative to the source tree. `old` is what was submitted, and None means that there is no such file."""

    name: str
    old: Version | None
    new: Version | None
    is_ignored: bool = False


class Time(NamedTuple):
    """The modification time of a file that a try has written or touched. `id` is that of its content."""

    name: str
    id: str
    ns: int | None
    """None if the job's clock has set it. That clock can differ from the user's, so only the order is kept."""


class Change(NamedTuple):
    entries: Sequence[Entry]
    made_directories: Sequence[str] = ()
    """Only the empty ones."""
    removed_directories: Sequence[str] = ()
    left_behind: Sequence[str] = ()
    """Some of the changed files that do not come back."""
    left_count: int = 0
    times: Sequence[Time] = ()
    """From the oldest to the newest."""
    directory_modes: Mapping[str, int] = {}


class Base(NamedTuple):
    """The commit on which the branches of a run are based."""

    head: str
    """Empty before the first commit."""
    time_s: int


def is_reserved(name: str) -> bool:
    """Some file systems ignore case and trailing dots, or give `.git` a short name."""
    return any(part.lower().rstrip(". ") in _RESERVED_NAMES for part in name.split("/"))


def open_content(path: Path) -> IO[bytes]:
    """The content of a link is its target. If a file has become a pipe, an ordinary open would block."""
    if path.is_symlink():
        return io.BytesIO(os.fsencode(os.readlink(path)))
    return open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb")


def iter_content(path: Path) -> Iterator[bytes]:
    with open_content(path) as content:
        while chunk := content.read(CHUNK_BYTES):
            yield chunk


def find_file(top: Path, name: str) -> Path | None:
    """Return the path of a regular file or a link, unless there is none, or it lies behind a link."""
    path = top
    *parents, base = name.split("/")
    for parent in parents:
        path /= parent
        if path.is_symlink() or not path.is_dir():
            return None
    path /= base
    return path if path.is_symlink() or path.is_file() else None


def read_version(path: Path | None) -> Version | None:
    if path is None:
        return None
    status = path.lstat()
    digest = hashlib.sha1(b"blob %d\0" % status.st_size, usedforsecurity=False)
    for chunk in iter_content(path):
        digest.update(chunk)
    mode = LINK_MODE if stat.S_ISLNK(status.st_mode) else stat.S_IFREG | status.st_mode & 0o777
    return Version(mode, digest.hexdigest())


def has_content(path: Path, id_: str) -> bool:
    version = read_version(path)
    return version is not None and version.id == id_


def read_text_content(content: IO[bytes]) -> bytes | None:
    """Return None if it is binary, or too large to be compared by lines."""
    data = content.read(TEXT_BYTES_MAX + 1)
    return None if len(data) > TEXT_BYTES_MAX or b"\0" in data else data


def name_old_member(number: int) -> str:
    return f"old/{number}"


def name_new_member(number: int) -> str:
    return f"new/{number}"


def write_change(archive: ZipFile, change: Change, top: Path, old_paths: Sequence[Path | None] = ()) -> None:
    """`top` has the new files, and `old_paths` are those of the entries."""
    index = json.dumps({"version": VERSION, **change._asdict()}).encode()
    add_member(archive, ZipInfo(_INDEX_MEMBER), iter([index]), len(index))
    for number, entry in enumerate(change.entries):
        if entry.new is not None:
            path = top / entry.name
            add_member(archive, ZipInfo(name_new_member(number)), iter_content(path), path.lstat().st_size)
    for number, old_path in enumerate(old_paths):
        if old_path is not None and change.entries[number].new is not None:
            with open_content(old_path) as content:
                text = read_text_content(content)
            if text is not None:
                add_member(archive, ZipInfo(name_old_member(number)), iter([text]), len(text))


def read_change_untrusted(archive: ZipFile) -> Change:
    """Every name of the result is inside the project and not reserved. Raise BadMessage, or as a damaged zip does."""
    try:
        with archive.open(_INDEX_MEMBER) as member:
            fields = json.loads(member.read(INDEX_BYTES_MAX))
        if fields["version"] != VERSION:
            raise BadMessage("it was written by a newer release of Coterie")
        change = Change(
            list(map(_decode_entry, fields["entries"])),
            list(map(require_safe_name, fields["made_directories"])),
            list(map(require_safe_name, fields["removed_directories"])),
            list(map(str, fields["left_behind"])),
            int(fields["left_count"]),
            list(map(_decode_time, fields.get("times", ()))),
            {require_safe_name(name): mode & 0o1777 for name, mode in dict(fields.get("directory_modes", ())).items()},
        )
    except (KeyError, TypeError, ValueError, OverflowError, RecursionError):
        raise BadMessage("its index is malformed") from None
    if len({entry.name for entry in change.entries}) < len(change.entries):
        raise BadMessage("it names a file twice")
    return change


def require_safe_name(name: object) -> str:
    """Raise BadMessage or ValueError."""
    if not isinstance(name, str) or os.fsdecode(os.fsencode(name)) != name or "\0" in name:
        raise BadMessage("it has an invalid name")
    if is_reserved(name) or not {"", ".", ".."}.isdisjoint(name.split("/")):
        raise BadMessage(f"{name!a} leads into .git or out of the project")
    return name


def _decode_entry(value: Any) -> Entry:
    name, old, new, is_ignored = value
    return Entry(require_safe_name(name), decode_version(old), decode_version(new), bool(is_ignored))


def _decode_time(value: Any) -> Time:
    name, id_, ns = value
    if ns is not None and (type(ns) is not int or ns.bit_length() > 63):
        raise ValueError("not a time")
    return Time(require_safe_name(name), str(id_), ns)


def decode_version(value: Any) -> Version | None:
    """Raise ValueError or TypeError."""
    if value is None:
        return None
    mode, id_ = value
    if not _BLOB_ID.fullmatch(id_) or not (mode & ~0o777 == stat.S_IFREG or mode == LINK_MODE):
        raise ValueError("not a version of a file")
    return Version(mode, id_)
