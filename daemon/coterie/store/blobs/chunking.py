"""Content-defined chunking, so that similar source trees share most of their chunks.

A candidate boundary is a tar header, or a byte pair that is rare in text and common in compressed data. A hash of the
bytes at the candidate decides whether the candidate becomes a boundary. The decision depends only on those bytes, so a
change in one place does not move boundaries elsewhere.
"""

import re
import zlib
from collections.abc import Iterator
from typing import BinaryIO, Final

from coterie_protocols.formats.unixfs import LEAF_BYTES

CHUNK_BYTES_MIN: Final = 4 * 1024
CHUNK_BYTES_MAX: Final = LEAF_BYTES
"""The chunk size for data without boundaries, such as logs. An IPFS block then spans at most two chunks."""
READ_BYTES: Final = 1024 * 1024
_MAGIC: Final = b"ustar"
_MAGIC_OFFSET: Final = 257
"""The offset of the magic string in a tar header (POSIX.1-2001)."""
_CANDIDATES: Final = re.compile(_MAGIC + rb"|[\x00-\x0f][\xf0-\xff]")
_HASHED_BYTES: Final = 32
_HEADER_MODULUS: Final = 4
_PAIR_MODULUS: Final = 64
"""One in 256 byte pairs of compressed data is a candidate, so this gives an average chunk size of 16 KiB."""


def split_into_chunks(file: BinaryIO) -> Iterator[bytes]:
    """Yield the chunks of a file, starting at its current position."""
    buffer, start, at_end = b"", 0, False
    while True:
        while not at_end and len(buffer) - start < CHUNK_BYTES_MAX + _HASHED_BYTES:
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
    for match in _CANDIDATES.finditer(buffer, start + CHUNK_BYTES_MIN, last):
        offset = match.start()
        if match[0] == _MAGIC:
            header = offset - _MAGIC_OFFSET
            if header > start and not zlib.crc32(buffer[header:offset]) % _HEADER_MODULUS:
                return header
        elif not zlib.crc32(buffer[offset : offset + _HASHED_BYTES]) % _PAIR_MODULUS:
            return offset
    return last
