"""A tree as a stream of bytes, between the commands and the daemon.

Each block follows its length, and the blocks that it links to. The last one is the root.
"""

from collections.abc import Iterator
from typing import Final

from coterie.features.state.blocks import BLOCK_BYTES_MAX, decode_block_untrusted
from coterie.features.state.database import StateDatabase
from coterie_protocols.errors import BadMessage, UserError

CHUNK_BYTES: Final = 1024**2
_LENGTH_BYTES: Final = 4


def encode_tree(database: StateDatabase, root: str) -> Iterator[bytes]:
    """Yield the stream in chunks. An empty frame ends it, so that a part cannot pass for the whole."""
    chunk = bytearray()
    for encoded in _walk(database, bytes.fromhex(root), set()):
        chunk += len(encoded).to_bytes(_LENGTH_BYTES) + encoded
        if len(chunk) >= CHUNK_BYTES:
            yield bytes(chunk)
            chunk.clear()
    yield bytes(chunk) + bytes(_LENGTH_BYTES)


def _walk(database: StateDatabase, digest: bytes, seen: set[bytes]) -> Iterator[bytes]:
    if digest not in seen:
        seen.add(digest)
        block = database.get(digest)
        for link in block.links:
            yield from _walk(database, link, seen)
        yield block.encode()


class TreeDecoder:
    """Stores the blocks of a stream. The methods raise UserError."""

    def __init__(self, database: StateDatabase) -> None:
        self._database = database
        self._buffer = bytearray()
        self._root = b""
        self._is_complete = False

    def feed(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= _LENGTH_BYTES:
            size = int.from_bytes(self._buffer[:_LENGTH_BYTES])
            if size > BLOCK_BYTES_MAX:
                raise UserError("the state has an oversized block")
            end = _LENGTH_BYTES + size
            if len(self._buffer) < end:
                return
            self._is_complete = not size
            if size:
                self._store(bytes(self._buffer[_LENGTH_BYTES:end]))
            del self._buffer[:end]

    def _store(self, encoded: bytes) -> None:
        try:
            block = decode_block_untrusted(encoded)
        except BadMessage as error:
            raise UserError(f"the state has a malformed block: {error}") from None
        if self._database.select_missing(block.links):
            raise UserError("the state lacks a block")
        self._root = self._database.put(block)

    def finish(self) -> str:
        """Return the root."""
        if not self._is_complete or not self._root or self._buffer:
            raise UserError("the transfer of the state was interrupted", "try again")
        return self._root.hex()
