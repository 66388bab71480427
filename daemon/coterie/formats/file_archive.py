"""The zip files in which a command's files travel as they are. Jobs import this module, so it must load quickly.

A file is the member `files/NAME`, which any zip reader can extract. Zip itself cannot hold every name or an exact time,
so those are in an extra field: the header `_EXTRA_HEADER`, then `_METADATA`, and then the bytes of the name.
"""

import os
import re
import stat
import struct
import time
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, Self
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

FILES_DIR: Final = "files"
LEFT_DIR: Final = "left"
LEFT_PREFIX: Final = ".coterie-left/"
"""Begins the names of the files that are kept with a run, but not delivered. An archive has them in LEFT_DIR."""
CHUNK_BYTES: Final = 1024**2
CHANGED_WHILE_READ: Final = "it changed while it was read; wait for the process that writes it"
_EXTRA_ID: Final = 0x6F43
_EXTRA_VERSION: Final = 1
_EXTRA_HEADER: Final = struct.Struct("<HH")
"""The ID and the size of any extra field."""
_METADATA: Final = struct.Struct("<BHqI")
"""The version, the mode, and the seconds and nanoseconds of the modification time."""
_PERMISSIONS: Final = 0o1777
_NS_PER_S: Final = 10**9
_ZIP_TIME_S_MIN: Final = 315_532_800  # the start of 1980
_ZIP_TIME_S_MAX: Final = 4_354_819_198  # the end of 2107
_SAMPLE_BYTES: Final = 16 * 1024
_DEFLATED_BYTES_MIN: Final = 256
_DEFLATED_RATIO_MAX: Final = 0.9
_DEFLATE_LEVEL: Final = 1


class UnreadableContent(OSError):
    """One file could not be added. The archive is intact, and does not list that file."""


@dataclass(frozen=True, slots=True)
class FileEntry:
    """A regular file or a directory."""

    name: str
    """Relative to the command's directory, as `os.fsdecode` gives it."""
    mode: int
    """`st_mode` without setuid and setgid."""
    mtime_ns: int
    size: int

    @classmethod
    def from_status(cls, name: str, status: os.stat_result) -> Self:
        is_directory = stat.S_ISDIR(status.st_mode)
        size = 0 if is_directory else status.st_size
        return cls(name, _build_mode(status.st_mode, is_directory=is_directory), status.st_mtime_ns, size)

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)


@dataclass(frozen=True, slots=True)
class Scan:
    entries: list[FileEntry] = field(default_factory=list[FileEntry])
    """Each directory precedes its content."""
    problems: list[str] = field(default_factory=list[str])
    """What cannot be returned, and what to do about it. Each is one line of valid Unicode."""
    left: dict[str, Path] = field(default_factory=dict[str, Path])
    """The paths of the entries whose names begin with LEFT_PREFIX."""
    checked: dict[str, str] = field(default_factory=dict[str, str])
    """The entries that their maker has searched for secrets, each with what it has found, if anything."""

    def locate(self, directory: Path, entry: FileEntry) -> Path:
        return self.left.get(entry.name) or directory / entry.name

    def add_left(self, name: str, path: Path) -> None:
        """Keep a file outside the output directories, unless it has no content that could be read."""
        with suppress(UnreadableContent):
            self.entries.append(_inspect(str(path), LEFT_PREFIX + name))
            self.left[LEFT_PREFIX + name] = path


def _build_mode(mode: int, *, is_directory: bool) -> int:
    kind = stat.S_IFDIR if is_directory else stat.S_IFREG
    return kind | mode & _PERMISSIONS


def escape_name(name: str) -> str:
    """Return valid Unicode, in which each byte that is not UTF-8 is written as in a URL."""
    text = os.fsencode(name).decode(errors="surrogateescape")
    return re.sub("[\udc80-\udcff]", lambda match: f"%{ord(match[0]) & 0xFF:02X}", text)


def describe_unreturned(name: str, reason: str) -> str:
    shown = escape_name(name).replace("\n", "%0A")
    return f"{shown} was not returned, because {reason}"


def scan_outputs(directory: Path, names: Sequence[str]) -> Scan:
    """List what is below the output directories `names`. A link to a file counts as a copy of that file."""
    scan = Scan()
    pending: list[str] = []
    for name in reversed(names):
        if os.path.isdir(directory / name):
            pending.append(name)
        elif os.path.lexists(directory / name):
            scan.problems.append(describe_unreturned(name, "it is no longer a directory; write files into it"))
    while pending:
        parent = pending.pop()
        try:
            children = sorted(os.listdir(directory / parent))
        except OSError as error:
            scan.problems.append(describe_unreturned(parent, _explain_read_error(error)))
            continue
        for child in children:
            name = f"{parent}/{child}"
            try:
                entry = _inspect(f"{directory}/{name}", name)
            except UnreadableContent as error:
                scan.problems.append(describe_unreturned(name, str(error)))
                continue
            scan.entries.append(entry)
            if entry.is_directory:
                pending.append(name)
    return scan


def _inspect(path: str, name: str) -> FileEntry:
    try:
        status = os.lstat(path)
        if stat.S_ISLNK(status.st_mode) and os.path.isfile(path):
            status = os.stat(path)
    except OSError as error:
        raise UnreadableContent(_explain_read_error(error)) from None
    if stat.S_ISLNK(status.st_mode):
        raise UnreadableContent("it is a link that does not lead to a file; write a copy instead")
    if not stat.S_ISREG(status.st_mode) and not stat.S_ISDIR(status.st_mode):
        raise UnreadableContent("it is a socket, a pipe or a device; create it outside the output directories")
    if stat.S_ISREG(status.st_mode) and not os.access(path, os.R_OK):
        raise UnreadableContent("it is unreadable; change its mode")
    return FileEntry.from_status(name, status)


def _explain_read_error(error: OSError) -> str:
    if isinstance(error, PermissionError):
        return "it is unreadable; change its mode"
    return f"it cannot be read: {error.strerror or error}"


def add_file(archive: ZipFile, path: Path, entry: FileEntry) -> None:
    """Add an entry of a scan. Raise as `add_entry` does."""
    if entry.is_directory:
        add_entry(archive, entry, None)
        return
    with open_scanned(path) as content:
        add_entry(archive, entry, content)


def open_scanned(path: Path) -> IO[bytes]:
    """Open a file of a scan. Raise UnreadableContent."""
    try:  # if the file has become a pipe, an ordinary open would block
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    except OSError as error:
        raise UnreadableContent(_explain_read_error(error)) from None
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise UnreadableContent(CHANGED_WHILE_READ)
    return open(descriptor, "rb")


def add_entry(archive: ZipFile, entry: FileEntry, content: IO[bytes] | None, suffix: str = "") -> None:
    """Write the member `files/NAME` + `suffix`. `iter_entries` returns the name without the suffix.

    Raise UnreadableContent unless `content` has exactly `entry.size` bytes, and another OSError if writing fails.
    """
    info = build_info(entry, suffix)
    if entry.is_directory:
        archive.writestr(info, b"")
        return
    assert content is not None, "a file has content"
    try:
        add_member(archive, info, _read_exactly(content, entry.size), entry.size)
    except UnreadableContent:
        if archive.filelist and archive.filelist[-1] is info:  # readers find only what the directory lists
            archive.filelist.pop()
            del archive.NameToInfo[info.filename]
        raise


def build_info(entry: FileEntry, suffix: str = "") -> ZipInfo:
    seconds, nanoseconds = divmod(entry.mtime_ns, _NS_PER_S)
    zip_time = time.gmtime(min(max(seconds, _ZIP_TIME_S_MIN), _ZIP_TIME_S_MAX))[:6]
    top = LEFT_DIR if entry.name.startswith(LEFT_PREFIX) else FILES_DIR
    info = ZipInfo(f"{top}/{escape_name(entry.name.removeprefix(LEFT_PREFIX))}{suffix}", zip_time)
    info.external_attr = entry.mode << 16
    metadata = _METADATA.pack(_EXTRA_VERSION, entry.mode, seconds, nanoseconds) + os.fsencode(entry.name)
    info.extra = _EXTRA_HEADER.pack(_EXTRA_ID, len(metadata)) + metadata
    info.file_size = entry.size
    if entry.is_directory:
        info.filename += "/"
    return info


def add_member(archive: ZipFile, info: ZipInfo, chunks: Iterator[bytes], size: int) -> None:
    """Write a member of `size` bytes, and deflate it only if that shrinks a sample."""
    first = next(chunks, b"")
    info.file_size = size  # it determines whether the member needs ZIP64
    if _is_compressible(first):
        deflate(info)
    with archive.open(info, "w") as member:
        member.write(first)
        for chunk in chunks:
            member.write(chunk)


def deflate(info: ZipInfo) -> None:
    info.compress_type = ZIP_DEFLATED
    setattr(info, "_compresslevel", _DEFLATE_LEVEL)  # noqa: B010 - it has a public name only since Python 3.13


def _is_compressible(chunk: bytes) -> bool:
    if len(chunk) < _DEFLATED_BYTES_MIN:
        return False
    sample = chunk[-_SAMPLE_BYTES:]  # compressed formats often begin with a plain header
    return len(zlib.compress(sample, _DEFLATE_LEVEL)) < _DEFLATED_RATIO_MAX * len(sample)


def _read_exactly(content: IO[bytes], size: int) -> Iterator[bytes]:
    remaining = size
    while True:
        try:
            chunk = content.read(min(remaining + 1, CHUNK_BYTES))
        except OSError as error:
            raise UnreadableContent(_explain_read_error(error)) from None
        remaining -= len(chunk)
        if not chunk or remaining < 0:
            break
        yield chunk
    if remaining:
        raise UnreadableContent(CHANGED_WHILE_READ)


def iter_entries(archive: ZipFile) -> Iterator[tuple[FileEntry, ZipInfo]]:
    """Yield the files and directories in their order. Any name can be hostile. Raise BadZipFile."""
    for info in archive.infolist():
        top, _, name = info.filename.partition("/")
        if top not in (FILES_DIR, LEFT_DIR) or not name:
            continue
        metadata = _find_metadata(info.extra)
        if metadata is None:  # zip's own time is in the unknown time zone of the machine that wrote it
            name = name.rstrip("/")
            mode = info.external_attr >> 16
            mtime_ns = time.time_ns()
        else:
            _, mode, seconds, nanoseconds = _METADATA.unpack_from(metadata)
            name = os.fsdecode(metadata[_METADATA.size :])
            mtime_ns = seconds * _NS_PER_S + nanoseconds % _NS_PER_S
        yield FileEntry(name, _build_mode(mode, is_directory=info.is_dir()), mtime_ns, info.file_size), info


def _find_metadata(extra: bytes) -> bytes | None:
    """Return None if the member has none, as in release 0.6.0, or that of a later version."""
    while len(extra) >= _EXTRA_HEADER.size:
        kind, size = _EXTRA_HEADER.unpack_from(extra)
        end = _EXTRA_HEADER.size + size
        data = extra[_EXTRA_HEADER.size : end]
        extra = extra[end:]
        if kind == _EXTRA_ID and data[:1] == bytes([_EXTRA_VERSION]):
            if len(data) <= _METADATA.size:
                raise BadZipFile("the metadata of a file is truncated")
            return data
    return None


class PartWriter:
    """A file for `ZipFile(..., "w")` that cuts the archive into parts. Their concatenation is the zip file.

    `create` returns the path for the next part. `on_part` gets each part once it is complete, and then owns the file.
    If the block raises, the unfinished part is deleted.
    """

    def __init__(self, create: Callable[[], Path], part_bytes: int, on_part: Callable[[Path], None]) -> None:
        assert part_bytes > 0, "a part has room for something"
        self._create = create
        self._part_bytes = part_bytes
        self._on_part = on_part
        self._file: IO[bytes] | None = None
        self._position = 0
        self._has_failed = False
        self.is_complete = False
        """Whether the archive has ended. `on_part` can tell the last part by it."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is None and not self._has_failed:
            self.close()
        elif self._file is not None:
            with self._file:
                os.unlink(self._file.name)

    def write(self, data: bytes, /) -> int:
        if self._has_failed:  # ZipFile writes its directory even while an error propagates
            return len(data)
        self._has_failed = True
        rest = memoryview(data)
        while rest:
            used = self._position % self._part_bytes
            if not used:  # a full part is handed over only now, when it is known not to be the last
                self._end_part()
                self._file = self._create().open("wb")
            assert self._file is not None, "a part is open"
            written = self._file.write(rest[: self._part_bytes - used])
            self._position += written
            rest = rest[written:]
        self._has_failed = False
        return len(data)

    def tell(self) -> int:
        return self._position

    def flush(self) -> None:
        """Nobody reads a part before it is complete, so there is nothing to do."""

    def close(self) -> None:
        self.is_complete = True
        self._end_part()

    def _end_part(self) -> None:
        file = self._file
        self._file = None
        if file is not None:
            file.close()
            self._on_part(Path(file.name))


def read_range(file: IO[bytes], start: int, end: int) -> Iterator[bytes]:
    """Yield less if the file is shorter."""
    file.seek(start)
    while start < end and (chunk := file.read(min(CHUNK_BYTES, end - start))):
        start += len(chunk)
        yield chunk
