"""The content of a large result, as a file object."""

import io
from collections.abc import Generator, Sequence
from typing import Any

from coterie.formats.parts import Part


class LargeContent(io.BufferedReader):
    """`chunks` is the concatenation of the `parts`. Their CIDs are thus also those of any copy."""

    def __init__(self, parts: Sequence[Part], chunks: Generator[bytes]) -> None:
        super().__init__(_ChunkStream(chunks))
        self.parts = parts


class _ChunkStream(io.RawIOBase):
    def __init__(self, chunks: Generator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any, /) -> int:
        if not self._rest:
            self._rest = memoryview(next(filter(None, self._chunks), b""))
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size

    def close(self) -> None:
        self._chunks.close()
        super().close()
