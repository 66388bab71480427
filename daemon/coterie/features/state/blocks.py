"""Blocks, and the trees in which they form a sequence of items: the pieces of a file, or the entries of a directory.

An *item* is a block with data. A *branch* has only links. Where a branch ends depends on the digests of its links, so a
change, an insertion or a deletion replaces only the branches above it.
"""

import hashlib
from collections.abc import Callable, Container, Iterator
from typing import Final, NamedTuple

from coterie_protocols.errors import BadMessage

DIGEST_BYTES: Final = 32
DATA_BYTES_MAX: Final = 16 * 1024
"""Small, because a database changes scattered pages."""
LINKS_MAX: Final = 128
BLOCK_BYTES_MAX: Final = 1 + LINKS_MAX * DIGEST_BYTES + DATA_BYTES_MAX
DEPTH_MAX: Final = 48
_AVERAGE_LINKS: Final = 16


class Block(NamedTuple):
    data: bytes = b""
    links: tuple[bytes, ...] = ()

    def encode(self) -> bytes:
        return b"".join((bytes([len(self.links)]), *self.links, self.data))


def decode_block_untrusted(encoded: bytes) -> Block:
    if not encoded or encoded[0] > LINKS_MAX:
        raise BadMessage("a block has an invalid number of links")
    end = 1 + encoded[0] * DIGEST_BYTES
    if not end <= len(encoded) <= end + DATA_BYTES_MAX:
        raise BadMessage("a block has an invalid size")
    return Block(encoded[end:], split_digests(encoded[1:end]))


def split_digests(data: bytes) -> tuple[bytes, ...]:
    return tuple(data[start : start + DIGEST_BYTES] for start in range(0, len(data), DIGEST_BYTES))


def compute_digest(encoded: bytes) -> bytes:
    return hashlib.sha256(encoded).digest()


class TreeBuilder:
    """Builds a tree from the digests of its items, in constant memory. `put` stores a block and returns its digest."""

    def __init__(self, put: Callable[[Block], bytes]) -> None:
        self._put = put
        self._levels: list[list[bytes]] = []

    def add(self, digest: bytes, level: int = 0) -> None:
        if level == len(self._levels):
            self._levels.append([])
        links = self._levels[level]
        links.append(digest)
        is_boundary = len(links) > 1 and digest[0] % _AVERAGE_LINKS == 0
        if is_boundary or len(links) == LINKS_MAX:
            self.add(self._put(Block(links=tuple(links))), level + 1)
            links.clear()

    def finish(self) -> bytes:
        """Return the digest of the root."""
        links: tuple[bytes, ...] = ()
        for level in self._levels:
            links = (*level, *links)
            if len(links) > 1:
                links = (self._put(Block(links=links)),)
        return links[0] if links else self._put(Block())


def iter_items_untrusted(
    get: Callable[[bytes], Block], root: bytes, depth: int = 0, *, whole: Container[Block] = ()
) -> Iterator[Block]:
    """Yield the items of a tree in order. Every branch leads to one, so a limit on the items also limits the work.

    The branches in `whole` are yielded in place of their items.
    """
    block = get(root)
    if block.data or block in whole:
        yield block
        return
    if depth > DEPTH_MAX or (depth and not block.links):
        raise BadMessage("a tree is too deep, or has an empty branch")
    for link in block.links:
        yield from iter_items_untrusted(get, link, depth + 1, whole=whole)
