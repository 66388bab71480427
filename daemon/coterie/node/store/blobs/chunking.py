"""Content-defined chunking, so that similar source trees share most of their chunks.

A boundary is one of a quarter of the tar headers, or a byte pair that is absent from text and occurs every 16 KiB in
compressed data. Whether a position is such a boundary depends only on the bytes there, so a change in one place does
not move boundaries elsewhere. A chunk that has become large ends at any tar header.
"""

import re
import zlib
from collections.abc import Iterator
from typing import BinaryIO, Final

from coterie_protocols.formats.chunk_list import CHUNK_BYTES_MAX

CHUNK_BYTES_MIN: Final = 4 * 1024
READ_BYTES: Final = 1024 * 1024
TAR_HEADER_BYTES: Final = 512
_MAGIC: Final = b"ustar"
_MAGIC_OFFSET: Final = 257
"""The offset of the magic string in a tar header (POSIX.1-2001)."""
_HEADER_MODULUS: Final = 4
_PAIR: Final = re.compile(rb"\x0f[\xf0-\xf3]")
_SEARCH_BYTES: Final = 16 * 1024
"""How far each kind of boundary is searched for at a time. One search for both kinds is several times slower."""


def split_into_chunks(file: BinaryIO) -> Iterator[bytes]:
    """Yield the chunks of a file, starting at its current position."""
    buffer, start, at_end = b"", 0, False
    while True:
        while not at_end and len(buffer) - start < CHUNK_BYTES_MAX:
            data = file.read(READ_BYTES)
            buffer, start, at_end = buffer[start:] + data, 0, not data
        if start == len(buffer):
            return
        end = _find_chunk_end(buffer, start)
        yield buffer[start:end]
        start = end


def is_source_tree(head: bytes) -> bool:
    """Return whether `head` is the start of a tar file."""
    return head[_MAGIC_OFFSET : _MAGIC_OFFSET + len(_MAGIC)] == _MAGIC


def _find_chunk_end(buffer: bytes, start: int) -> int:
    last = min(start + CHUNK_BYTES_MAX, len(buffer))
    for low in range(start + CHUNK_BYTES_MIN, last, _SEARCH_BYTES):
        high = min(low + _SEARCH_BYTES, last)
        pair = _PAIR.search(buffer, low, min(high + 1, last))
        header = _find_header(buffer, low, pair.start() if pair else high, last, low - start >= _SEARCH_BYTES)
        if header is not None:
            return header
        if pair:
            return pair.start()
    return last


def _find_header(buffer: bytes, low: int, high: int, last: int, is_large: bool) -> int | None:
    """Return the first tar header from `low` to `high` that is a boundary. No byte from `last` on is examined."""
    end = min(high + _MAGIC_OFFSET + len(_MAGIC) - 1, last)
    while (magic := buffer.find(_MAGIC, low + _MAGIC_OFFSET, end)) >= 0:
        header = magic - _MAGIC_OFFSET
        if is_large or not zlib.crc32(buffer[header:magic]) % _HEADER_MODULUS:
            return header
        low = header + 1
    return None
