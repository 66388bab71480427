"""Streams the files and the standard output of a list as one zip file, with the layout of a command's artifact."""

import io
from collections.abc import Generator, Iterable, Iterator
from functools import partial
from pathlib import PurePosixPath
from typing import IO, Final
from zipfile import ZipFile, ZipInfo

from coterie.formats.file_archive import CHUNK_BYTES, FileEntry, build_info, deflate, read_range
from coterie.lists.reading import OutputReader
from coterie.lists.records import STDOUT_MEMBER, Record
from coterie_protocols.errors import UserError

FILES_MAX: Final = 200_000
"""The daemon keeps the directory of the zip file in memory until its end."""
_USE_COMMAND: Final = "use `coterie output`"


class _Sink(io.RawIOBase):
    """It cannot seek, so `ZipFile` never goes back to what has been taken."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []

    def write(self, data: object, /) -> int:
        assert isinstance(data, bytes), "ZipFile writes what it has compressed or packed"
        self._chunks.append(data)
        return len(data)

    def take(self) -> bytes:
        data = b"".join(self._chunks)
        self._chunks.clear()
        return data


def iter_archive(records: Iterable[Record], outputs: OutputReader, stdout: IO[bytes]) -> Generator[bytes]:
    """Like `coterie output`, include the files of failed items, but not their standard output. Raise UserError.

    A zip file is written one member at a time, so the standard output waits in `stdout`, an empty file.
    """
    sink = _Sink()
    with ZipFile(sink, "w") as archive:

        def add(info: ZipInfo, chunks: Iterable[bytes]) -> Iterator[bytes]:
            deflate(info)  # some programs cannot read a streamed member that is not compressed
            with archive.open(info, "w") as member:
                for chunk in chunks:
                    member.write(chunk)
                    yield sink.take()

        for record in records:
            for entry, content in outputs.iter_files(record):
                info = _name_member(archive, entry, record.row.number)
                if info is not None:
                    yield from add(info, iter(partial(content.read, CHUNK_BYTES), b""))
            if not record.row.error:
                stdout.writelines(outputs.iter_stdout(record))
        if size := stdout.tell():
            info = ZipInfo(STDOUT_MEMBER)
            info.file_size = size
            yield from add(info, read_range(stdout, 0, size))
    yield sink.take()


def _name_member(archive: ZipFile, entry: FileEntry, number: int) -> ZipInfo | None:
    """Return None for a directory that is there already. A name that is taken gets the item's number."""
    path = PurePosixPath(entry.name.replace("\\", "/"))  # Windows also divides names at a backslash
    if ".." in path.parts:
        raise UserError(f"the file {entry.name!r} leads out of its directory", _USE_COMMAND)
    if len(archive.filelist) >= FILES_MAX:
        raise UserError(f"a download can have {FILES_MAX:,} files", _USE_COMMAND)
    info = build_info(entry)
    suffix = f".batch-{number:03}"
    *directories, name = info.filename.split("/")  # the name of a directory is empty
    parent = ""
    for directory in directories:
        parent += directory
        while parent in archive.NameToInfo:  # another item has a file there
            parent += suffix
        parent += "/"
    info.filename = parent + name
    if entry.is_directory:
        return None if info.filename in archive.NameToInfo else info
    while info.filename in archive.NameToInfo or f"{info.filename}/" in archive.NameToInfo:
        info.filename += suffix
    return info
