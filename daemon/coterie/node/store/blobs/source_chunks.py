"""Implements the `SourceChunks` port: lists the chunks of source trees, and finds chunks in the stored trees."""

import hashlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby, islice
from os import SEEK_END
from typing import Final

import trio

from coterie.node.ports.blobs import StoredChunk
from coterie.node.store.blobs.blob_store import BlobStore
from coterie.node.store.blobs.chunking import TAR_HEADER_BYTES, is_source_tree, split_into_chunks
from coterie.node.store.errors import StoreFailed
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.encoding import Cid
from coterie_protocols.formats.chunk_list import CHUNKS_MAX, Chunk, decode_chunk_list_untrusted, encode_chunk_list

TREE_BYTES_MIN: Final = 1024 * 1024
"""Smaller trees are quicker to download than to search for."""
CACHED_LISTS_MAX: Final = 16
CACHED_BYTES_MAX: Final = 32 * 1024 * 1024
SCANNED_TREES_MAX: Final = 2
"""How many stored trees one search may read in order to list their chunks."""
SIZE_RATIO_MAX: Final = 4
"""Trees that differ more than this in size are assumed to be unrelated."""
ENOUGH_FRACTION: Final = 0.95
"""The fraction of chunks at which a search stops."""
_READ_ERRORS: Final = (KeyError, OSError, StoreFailed)
"""The blob was evicted or is damaged. The chunks then come from a peer."""


class StoredSourceChunks:
    """The chunks of the source trees in a blob store. Chunk lists are computed on demand and cached in memory."""

    def __init__(self, blobs: BlobStore) -> None:
        self._blobs = blobs
        self._computed = BoundedCache[Cid, bytes](CACHED_LISTS_MAX, max_weight=CACHED_BYTES_MAX)
        self._searchable = BoundedCache[Cid, bytes](CACHED_LISTS_MAX, max_weight=CACHED_BYTES_MAX)
        """Also has the lists that peers sent. These may be wrong, so they are never passed on."""
        self._computing = trio.Lock()

    def is_tree(self, head: bytes) -> bool:
        """Return whether a blob that starts with `head` is a source tree."""
        return is_source_tree(head)

    async def has_tree(self, cid: Cid) -> bool:
        """Return whether a blob is a stored source tree that is large enough to have a chunk list."""
        return await trio.to_thread.run_sync(self._is_large_tree, cid)

    async def list_chunks(self, cid: Cid) -> bytes | None:
        """Return the encoded chunk list of a large stored source tree, or None for any other blob."""
        if not await self.has_tree(cid):
            return None
        if (encoded := self._computed.get(cid)) is not None:
            return encoded
        async with self._computing:  # all workers ask for a new tree at the same time
            encoded = self._computed.get(cid) or await trio.to_thread.run_sync(self._compute_list, cid)
            if encoded is not None:
                self._computed.put(cid, encoded, len(encoded))
                self.remember(cid, encoded)
            return encoded

    def remember(self, cid: Cid, chunk_list: bytes) -> None:
        """Cache the chunk list of a stored tree, so that a search does not have to read the tree."""
        self._searchable.put(cid, chunk_list, len(chunk_list))

    async def find(self, chunks: Sequence[Chunk]) -> dict[bytes, StoredChunk]:
        """Return the locations of those chunks that the most promising stored trees have, by digest."""
        digests, locations = {chunk.digest for chunk in chunks}, dict[bytes, StoredChunk]()
        cached = [(cid, self._searchable.peek(cid)) for cid in reversed(self._searchable.list_keys())]

        def search(cid: Cid, chunk_list: bytes | None) -> bool:
            """Add the tree's chunks to `locations`, and return whether that is enough."""
            if chunk_list and self._blobs.has(cid):
                for chunk in decode_chunk_list_untrusted(chunk_list):
                    if chunk.digest in digests and chunk.digest not in locations:
                        locations[chunk.digest] = StoredChunk(cid, chunk)
            return len(locations) >= len(digests) * ENOUGH_FRACTION

        for cid, chunk_list in cached:
            if await trio.to_thread.run_sync(search, cid, chunk_list):
                return locations
        trees = self._find_similar_trees(chunks[-1].end, {cid for cid, _ in cached})
        for cid in await trio.to_thread.run_sync(list, islice(trees, SCANNED_TREES_MAX)):
            if await trio.to_thread.run_sync(search, cid, await self.list_chunks(cid)):
                break
        return locations

    async def read(self, chunks: Sequence[StoredChunk]) -> bytes | None:
        """Return the concatenated chunks, or None if one is no longer stored or does not match its digest."""
        return await trio.to_thread.run_sync(self._read, chunks)

    def _read(self, chunks: Sequence[StoredChunk]) -> bytes | None:
        parts = list[bytes]()
        try:
            for cid, group in groupby(chunks, lambda stored: stored.blob):
                with self._blobs.open_blob(cid) as file:
                    for _, chunk in group:
                        file.seek(chunk.start)
                        parts.append(file.read(chunk.end - chunk.start))
                        if hashlib.sha256(parts[-1]).digest() != chunk.digest:
                            return None
        except _READ_ERRORS:
            return None
        return b"".join(parts)

    def _find_similar_trees(self, size: int, excluded: set[Cid]) -> Iterator[Cid]:
        """Yield the stored source trees, closest in size first."""
        sizes = self._blobs.list_sizes()
        similar = [cid for cid in sizes.keys() - excluded if 1 / SIZE_RATIO_MAX <= sizes[cid] / size <= SIZE_RATIO_MAX]
        yield from filter(self._is_large_tree, sorted(similar, key=lambda cid: abs(sizes[cid] - size)))

    def _is_large_tree(self, cid: Cid) -> bool:
        with suppress(*_READ_ERRORS), self._blobs.open_blob(cid) as file:
            return is_source_tree(file.read(TAR_HEADER_BYTES)) and file.seek(0, SEEK_END) >= TREE_BYTES_MIN
        return False

    def _compute_list(self, cid: Cid) -> bytes | None:
        chunks, start = list[Chunk](), 0
        try:
            if not self._blobs.verify_sync(cid):  # the list is cached, and would outlive a damaged copy
                return None
            with self._blobs.open_blob(cid) as file:
                for data in split_into_chunks(file):
                    if len(chunks) == CHUNKS_MAX:
                        return None
                    trio.from_thread.check_cancelled()
                    chunks.append(Chunk(hashlib.sha256(data).digest(), start, start + len(data)))
                    start += len(data)
        except _READ_ERRORS:
            return None
        return encode_chunk_list(chunks)
