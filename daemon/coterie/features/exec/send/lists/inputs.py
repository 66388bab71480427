"""Sends the files of `--each-file`, or the chunks of `--each-chunk`, in packs.

A large file is cut into pieces, and a pilot fetches what it needs. Each file is one Zstandard frame, because
compressing a byte takes less CPU time than sending it. A pack is a zip file with one uncompressed member, so that a
piece is a range of its blob.

A machine never fetches a pack that it has, so packs must repeat in later runs. A large file has its own, whatever its
name. Any other pack ends where the hash of a file's name says so, and a new file thus changes only one.
"""

import hashlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack
from typing import IO, Final
from zipfile import ZipFile

from zstandard import ZstdCompressor

from coterie.features.exec.send.lists.chunks import Chunks
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie.features.exec.send.uploads import Uploads
from coterie.formats.file_archive import read_range
from coterie.formats.humanize import format_binary_size
from coterie.lists.plan import InputFile, Item, Piece, name_pack
from coterie_protocols.errors import UserError

PACKS_MAX: Final = 290
"""A run can start with 300 artifacts."""
PACK_BYTES_USUAL: Final = 4 * 1024**2
"""The mean size of a pack, and the smallest of a large file. Machines seldom need the same one."""
PACK_BYTES_MAX: Final = 64 * 1024**2
"""Both sizes grow if there would be too many packs otherwise."""
_ZIP_OVERHEAD_BYTES: Final = 1024
_FRAME_OVERHEAD_BYTES: Final = 32
"""A large file that cannot be compressed grows by more, but by less than the spare artifacts allow."""


def measure_inputs(files: InputFiles, names: Iterable[str]) -> int:
    """Return the total size if nothing can be compressed. Raise UserError or OSError if a file could not be sent."""
    total = 0
    for path in map(files.locate, names):
        total += os.stat(path).st_size + _FRAME_OVERHEAD_BYTES
        if not os.access(path, os.R_OK):
            raise UserError(f"cannot read {os.path.relpath(path)}", "change its mode, or the pattern of --each-file")
    return total


def measure_chunks(chunks: Chunks, positions: Iterable[int]) -> int:
    return sum(chunks.measure(position) + _FRAME_OVERHEAD_BYTES for position in positions)


class InputPacker:
    """The constructor checks that `total` bytes can travel. It and the methods raise UserError or OSError."""

    def __init__(self, uploads: Uploads, total: int) -> None:
        capacity = uploads.blob_bytes_max - _ZIP_OVERHEAD_BYTES
        if total > PACKS_MAX * capacity:
            raise UserError(
                f"the items' files exceed {format_binary_size(PACKS_MAX * capacity)}",
                "divide them among several runs, use a volume, or increase blob_bytes_max on every machine",
            )
        self._uploads = uploads
        needed = 1 << (total // PACKS_MAX).bit_length()  # a power of two seldom changes as the list grows
        self._bytes_usual = min(capacity, max(PACK_BYTES_USUAL, needed))
        self._bytes_max = min(capacity, max(PACK_BYTES_MAX, 2 * self._bytes_usual))
        self._remaining = total
        self._compressor = ZstdCompressor(level=1)
        self._open = ExitStack()
        self._member: IO[bytes] | None = None
        self._count = 0
        self._start = 0
        """Where the content of the open pack begins in its file."""
        self._size = 0
        self.starts: list[int] = []
        """The first item of each pack."""

    def pack_files(self, files: InputFiles, names: Iterable[str], in_tree: Collection[str]) -> Iterator[Item]:
        """Yield the items. Of the files that are `in_tree`, only the modes and the times travel."""
        with self._open:
            for position, name in enumerate(names):
                item = self._uploads.tree.to_item(name)
                with open(files.locate(name), "rb", buffering=0) as file:
                    status = os.fstat(file.fileno())
                    content = read_range(file, 0, status.st_size)
                    pieces = None if name in in_tree else self._add(position, item, status.st_size, content)
                    _require_unchanged(item, status, os.fstat(file.fileno()))
                yield Item(item, InputFile(stat.S_IMODE(status.st_mode), status.st_mtime_ns, pieces))
            self._end_pack()

    def pack_chunks(self, chunks: Chunks, selected: Iterable[tuple[int, str]]) -> Iterator[Item]:
        """`selected` has the number and the name of each chunk that is to be sent."""
        with self._open, chunks.path.open("rb") as file:
            for position, (number, item) in enumerate(selected):
                pieces = self._add(position, item, chunks.measure(number), chunks.iter_content(file, number))
                yield Item(item, InputFile(0, 0, pieces))
            _require_unchanged(str(chunks.source), chunks.status, os.fstat(file.fileno()))
            self._end_pack()

    def _add(self, position: int, name: str, size: int, content: Iterable[bytes]) -> tuple[Piece, ...]:
        is_large = size >= self._bytes_usual
        if is_large:
            self._end_pack_if_rest_fits()
        pieces = self._write(position, content)
        self._remaining -= size + _FRAME_OVERHEAD_BYTES
        if is_large or _draw(name, self._bytes_usual) < pieces[-1].size:
            self._end_pack_if_rest_fits()
        return pieces

    def _end_pack_if_rest_fits(self) -> None:
        if self._remaining <= (PACKS_MAX - self._count - 1) * self._bytes_max:
            self._end_pack()

    def _write(self, position: int, content: Iterable[bytes]) -> tuple[Piece, ...]:
        pieces: list[Piece] = []
        offset = self._size
        for chunk in self._compress(content):
            remaining = memoryview(chunk)
            while remaining:
                if self._size == self._bytes_max:
                    pieces.append(self._describe_piece(offset))
                    self._end_pack()
                    offset = 0
                member = self._member or self._begin_pack(position)
                written = member.write(remaining[: self._bytes_max - self._size])
                self._size += written
                remaining = remaining[written:]
        pieces.append(self._describe_piece(offset))
        return tuple(pieces)

    def _compress(self, content: Iterable[bytes]) -> Iterator[bytes]:
        frame = self._compressor.compressobj()
        yield from map(frame.compress, content)
        yield frame.flush()

    def _describe_piece(self, offset: int) -> Piece:
        """Return the part of the open pack that begins at `offset` in its content."""
        return Piece(self._count, self._start + offset, self._size - offset)

    def _begin_pack(self, position: int) -> IO[bytes]:
        file = self._open.enter_context(self._uploads.archive.open("wb"))
        archive = self._open.enter_context(ZipFile(file, "w"))
        self._member = self._open.enter_context(archive.open("data", "w", force_zip64=True))
        self._start = file.tell()
        self.starts.append(position)
        return self._member

    def _end_pack(self) -> None:
        if self._member is None:
            return
        self._open.close()
        self._uploads.add_artifact(name_pack(self._count), self._uploads.archive)
        self._member = None
        self._size = 0
        self._count += 1


def _draw(name: str, limit: int) -> int:
    """Return a number below the limit that depends only on the name."""
    return int.from_bytes(hashlib.sha256(os.fsencode(name)).digest()) % limit


def _require_unchanged(name: str, before: os.stat_result, after: os.stat_result) -> None:
    if (before.st_size, before.st_mtime_ns) != (after.st_size, after.st_mtime_ns):
        raise UserError(f"{name} changed while it was read", "wait for the program that writes it, and try again")
