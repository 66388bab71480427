"""A part of a file that another process has opened."""

import os
from collections.abc import Iterator
from typing import Final, NamedTuple

_CHUNK_BYTES: Final = 1024**2


class FileRange(NamedTuple):
    """It is read only through `descriptor`. Reopening it through /proc would use the reader's permissions."""

    descriptor: int
    offset: int
    size: int

    def iter_chunks(self) -> Iterator[bytes]:
        """Yield less if the file is shorter. The position of the descriptor does not change. Raise OSError."""
        position = self.offset
        end = self.offset + self.size
        while position < end and (chunk := os.pread(self.descriptor, min(_CHUNK_BYTES, end - position), position)):
            position += len(chunk)
            yield chunk
