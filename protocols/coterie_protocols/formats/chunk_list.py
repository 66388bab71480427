"""The list of a blob's chunks, with which a peer finds the parts of the blob that it already has."""

from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple

from coterie_protocols.errors import BadMessage

CHUNK_BYTES_MAX: Final = 256 * 1024
CHUNKS_MAX: Final = 2**19
_ENTRY: Final = Struct(">32sI")
CHUNK_LIST_BYTES_MAX: Final = CHUNKS_MAX * _ENTRY.size


class Chunk(NamedTuple):
    """A part of a blob, with the SHA-256 hash of its bytes."""

    digest: bytes
    start: int
    end: int


def encode_chunk_list(chunks: Iterable[Chunk]) -> bytes:
    """Encode the consecutive chunks of a blob."""
    return b"".join(_ENTRY.pack(chunk.digest, chunk.end - chunk.start) for chunk in chunks)


def decode_chunk_list_untrusted(data: bytes) -> list[Chunk]:
    """Decode a chunk list. Raise BadMessage if it is malformed. Only the blob's CID can show that it is correct."""
    if len(data) % _ENTRY.size or not 0 < len(data) <= CHUNK_LIST_BYTES_MAX:
        raise BadMessage(f"chunk list: empty, truncated, or more than {CHUNKS_MAX} chunks")
    chunks, start = list[Chunk](), 0
    for digest, length in _ENTRY.iter_unpack(data):
        if not 0 < length <= CHUNK_BYTES_MAX:
            raise BadMessage(f"chunk list: a chunk must have 1 to {CHUNK_BYTES_MAX} bytes")
        chunks.append(Chunk(digest, start, start + length))
        start += length
    return chunks
