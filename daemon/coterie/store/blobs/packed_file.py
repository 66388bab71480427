"""A file-like reader for a compressed blob."""

import errno
import io
import os
import zlib
from bisect import bisect_right
from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Final

from coterie.store.blobs.blob_database import BlobDatabase
from coterie.store.blobs.cutting import PIECE_BYTES_MAX

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

PLACE: Final = Struct("<QQ")
"""A reference to a chunk: its ID, and its end offset in the blob."""


class PackedFile(io.RawIOBase):
    """The concatenated content of the chunks in `chunk_refs`. `on_close` is called once."""

    def __init__(self, database: BlobDatabase, chunk_refs: bytes, on_close: Callable[[], None]) -> None:
        super().__init__()
        self._database = database
        self._ids = [id_ for id_, _ in PLACE.iter_unpack(chunk_refs)]
        self._ends = [end for _, end in PLACE.iter_unpack(chunk_refs)]
        self._on_close = on_close
        self._at = 0
        self._piece = -1
        self._data = b""

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        size = self._ends[-1] if self._ends else 0
        self._at = max(0, {os.SEEK_SET: 0, os.SEEK_CUR: self._at, os.SEEK_END: size}[whence] + offset)
        return self._at

    def readinto(self, buffer: "WriteableBuffer", /) -> int:
        """Read at most to the end of the current chunk. Raise OSError if the database is corrupt."""
        index = bisect_right(self._ends, self._at)
        if index == len(self._ends):
            return 0
        if index != self._piece:
            self._data, self._piece = self._read(index), index
        view = memoryview(buffer).cast("B")
        chunk_start = self._ends[index] - len(self._data)
        part = memoryview(self._data)[self._at - chunk_start :][: len(view)]
        view[: len(part)] = part
        self._at += len(part)
        return len(part)

    def _read(self, index: int) -> bytes:
        rows = self._database.rows("SELECT data FROM content WHERE piece = ?", (self._ids[index],))
        try:
            return zlib.decompress(rows[0][0], bufsize=PIECE_BYTES_MAX)
        except (IndexError, zlib.error) as error:
            raise OSError(errno.EIO, f"corrupt chunk in a compressed blob ({error})", self._database.path) from error

    def close(self) -> None:
        """Close the reader, so that the blob can be removed."""
        if not self.closed:
            self._on_close()
        super().close()
