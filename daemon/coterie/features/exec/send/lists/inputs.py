"""Sends the files of `--each-file`, or the chunks of `--each-chunk`.

A large one is stored as it is, so its blob is the same under any name, in any run, and as a result. Small ones travel
in packs, where each is one Zstandard frame.

A machine never fetches a pack that it has, so packs must repeat in later runs. A pack ends where the hash of a file's
name says so, and a new file thus changes only one.
"""

import hashlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Final

from zstandard import ZstdCompressor

from coterie.features.exec.send.input_blobs import InputBlobs
from coterie.features.exec.send.lists.chunks import Chunks
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie.features.exec.send.uploads import Uploads
from coterie.formats.file_archive import read_range
from coterie.formats.parts import Part
from coterie.lists.plan import InputFile, Item, Piece
from coterie.source.file_cids import FileCids
from coterie.system.file_copy import has_holes
from coterie_protocols.errors import UserError

PACK_BYTES_USUAL: Final = 4 * 1024**2
"""The mean size of a pack. Machines seldom need the same one."""
PACK_BYTES_MAX: Final = 64 * 1024**2


def measure_inputs(files: InputFiles, names: Iterable[str]) -> int:
    """Return the total size. Raise UserError or OSError if a file could not be sent."""
    total = 0
    for path in map(files.locate, names):
        total += os.stat(path).st_size
        if not os.access(path, os.R_OK):
            raise UserError(f"cannot read {os.path.relpath(path)}", "change its mode, or the pattern of --each-file")
    return total


class InputPacker:
    """The methods raise UserError or OSError."""

    def __init__(self, uploads: Uploads, blobs: InputBlobs) -> None:
        self._tree = uploads.tree
        self._blobs = blobs
        self._path = uploads.scratch / "pack"
        self._bytes_max = min(uploads.blob_bytes_max, PACK_BYTES_MAX)
        self._compressor = ZstdCompressor(level=1)
        self._open = ExitStack()
        self._pack: IO[bytes] | None = None
        self._size = 0

    def pack_files(self, files: InputFiles, names: Iterable[str], in_tree: Collection[str]) -> Iterator[Item]:
        """Yield the items. Of the files that are `in_tree`, only the modes and the times travel."""
        with self._open:
            for name in names:
                item = self._tree.to_item(name)
                yield Item(item, self._send_file(item, files.locate(name), is_in_tree=name in in_tree))
            self._end_pack()

    def _send_file(self, item: str, path: str, *, is_in_tree: bool) -> InputFile:
        with open(path, "rb", buffering=0) as file:
            status = os.fstat(file.fileno())
            mode = stat.S_IMODE(status.st_mode)
            if is_in_tree:
                return InputFile(mode, status.st_mtime_ns)
            if status.st_size > self._blobs.small_bytes_max:
                parts = self._store_file(item, file, Path(path), status)
                return InputFile(mode, status.st_mtime_ns, (), parts, has_holes(status))
            piece = self._add(item, read_range(file, 0, status.st_size))
            _require_unchanged(item, status, os.fstat(file.fileno()))
            return InputFile(mode, status.st_mtime_ns, (piece,))

    def pack_chunks(self, chunks: Chunks, selected: Iterable[tuple[int, str]]) -> Iterator[Item]:
        """`selected` has the number and the name of each chunk that is to be sent."""
        with self._open, chunks.path.open("rb") as file:
            cids = FileCids(file.fileno())
            for number, item in selected:
                if chunks.measure(number) > self._blobs.small_bytes_max:
                    yield Item(item, InputFile(0, 0, (), self._store_large(file, chunks.list_ranges(number), cids)))
                else:
                    yield Item(item, InputFile(0, 0, (self._add(item, chunks.iter_content(file, number)),)))
            _require_unchanged(str(chunks.source), chunks.status, os.fstat(file.fileno()))
            if chunks.path == chunks.source:  # any other is a temporary copy of a stream
                cids.save()
            self._end_pack()

    def _store_file(self, item: str, file: IO[bytes], path: Path, status: os.stat_result) -> tuple[Part, ...]:
        """The upload opens the path again, so that must still lead to the same file."""
        cids = FileCids(file.fileno())
        try:
            parts = self._store_large(file, [range(status.st_size)], cids, path)
        finally:  # a change of the size also breaks an upload, and is the better explanation
            _require_unchanged(item, status, path.stat())
        cids.save()
        return parts

    def _store_large(
        self, file: IO[bytes], ranges: Sequence[range], cids: FileCids, path: Path | None = None
    ) -> tuple[Part, ...]:
        parts = self._blobs.store_large(file, ranges, cids, path)
        self._blobs.parts += (part.blob for part in parts)
        return parts

    def _add(self, name: str, content: Iterable[bytes]) -> Piece:
        frame = self._compress(content)
        if self._size + len(frame) > self._bytes_max:
            self._end_pack()
        if self._pack is None:
            self._pack = self._open.enter_context(self._path.open("wb"))
        piece = Piece(len(self._blobs.packs), self._size, len(frame))
        self._size += self._pack.write(frame)
        if _draw(name, PACK_BYTES_USUAL) < len(frame):
            self._end_pack()
        return piece

    def _compress(self, content: Iterable[bytes]) -> bytes:
        return self._compressor.compress(b"".join(content))

    def _end_pack(self) -> None:
        if self._pack is None:
            return
        self._open.close()
        self._blobs.packs.append(self._blobs.store_pack(self._path))
        self._pack = None
        self._size = 0


def _draw(name: str, limit: int) -> int:
    """Return a number below the limit that depends only on the name."""
    return int.from_bytes(hashlib.sha256(os.fsencode(name)).digest()) % limit


def _require_unchanged(name: str, before: os.stat_result, after: os.stat_result) -> None:
    is_same_version = (before.st_size, before.st_mtime_ns) == (after.st_size, after.st_mtime_ns)
    if not is_same_version or not os.path.samestat(before, after):
        raise UserError(f"{name} changed while it was read", "wait for the program that writes it, and try again")
