"""A file-like reader for a compressed blob."""

import errno
import io
import os
import zlib
from bisect import bisect_right
from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Final

from coterie.node.store.blobs.blob_database import BlobDatabase
from coterie_protocols.formats.chunk_list import CHUNK_BYTES_MAX

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

CHUNK_REF: Final = Struct("<QQ")
"""A reference to a chunk: its ID, and its end offset in the blob."""


class CompressedFile(io.RawIOBase):
    """The concatenated content of the chunks in `chunk_refs`. `on_close` is called once."""

    def __init__(self, database: BlobDatabase, chunk_refs: bytes, on_close: Callable[[], None]) -> None:
        super().__init__()
        self._database = database
        self._chunk_refs = chunk_refs  # unpacked on demand, because many readers need only a few chunks
        self._count = len(chunk_refs) // CHUNK_REF.size
        self._on_close = on_close
        self._position = 0
        self._chunk_index = -1
        self._data = b""

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        size = self._get_end(self._count - 1) if self._count else 0
        self._position = max(0, {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: size}[whence] + offset)
        return self._position

    def readinto(self, buffer: "WriteableBuffer", /) -> int:
        """Read at most to the end of the current chunk. Raise OSError if the database is corrupt."""
        index = bisect_right(range(self._count), self._position, key=self._get_end)
        if index == self._count:
            return 0
        if index != self._chunk_index:
            self._data, self._chunk_index = self._read_chunk(index), index
        view = memoryview(buffer).cast("B")
        chunk_start = self._get_end(index) - len(self._data)
        part = memoryview(self._data)[self._position - chunk_start :][: len(view)]
        view[: len(part)] = part
        self._position += len(part)
        return len(part)

    def _get_end(self, index: int) -> int:
        end: int = CHUNK_REF.unpack_from(self._chunk_refs, index * CHUNK_REF.size)[1]
        return end

    def _read_chunk(self, index: int) -> bytes:
        id_, _ = CHUNK_REF.unpack_from(self._chunk_refs, index * CHUNK_REF.size)
        rows = self._database.fetch_all("SELECT data FROM content WHERE piece = ?", (id_,))
        try:
            return zlib.decompress(rows[0][0], bufsize=CHUNK_BYTES_MAX)
        except (IndexError, zlib.error) as error:
            raise OSError(errno.EIO, f"corrupt chunk in a compressed blob ({error})", self._database.path) from error

    def close(self) -> None:
        """Close the reader, so that the blob can be removed."""
        if not self.closed:
            self._on_close()
        super().close()
