"""Interfaces for blobs: content-addressed files that are stored outside the clock."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from coterie.system.file_range import FileRange
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from io import BufferedReader

    from coterie_protocols.encoding import Cid
    from coterie_protocols.formats.chunk_list import Chunk
    from coterie_protocols.names import RunId


class BlobTooLarge(UserError):
    """The content exceeds the setting `blob_bytes_max`."""


@dataclass(frozen=True, slots=True)
class BlobRemoval:
    """When a blob was evicted, in Unix milliseconds, and why, for example "after 30 days"."""

    at_ms: int
    why: str


class StoredBlob(NamedTuple):
    """A stored blob, with its size on disk and its last use in Unix milliseconds.

    `is_file` is true for a plain file and false for a compressed blob.
    """

    cid: Cid
    bytes: int
    used_ms: int
    is_file: bool = True


class Attachment(NamedTuple):
    """The record that a blob belongs to a series of runs, which the ID of its first run identifies."""

    blob: Cid
    series: RunId
    attached_ms: int


class Blobs(Protocol):
    """A store of content-addressed files.

    A blob matches its hash when it is stored, but the disk can damage it later. Call `verify` before using its path or
    opening it.
    """

    def has(self, cid: Cid) -> bool:
        """Return whether the blob is stored locally."""
        ...

    def touch(self, cid: Cid) -> bool:
        """Return whether the blob is stored locally and, if so, protect it from eviction for a while."""
        ...

    async def verify(self, cid: Cid) -> bool:
        """Like `has`, but also check the content against the CID, and delete the blob if it is damaged."""
        ...

    async def release_cache(self, cid: Cid) -> None:
        """Remove a blob from the page cache after its last expected use. The next `verify` reads it from the disk."""
        ...

    def get_path(self, cid: Cid) -> Path:
        """Return the path of a file with the blob's content. Raise KeyError if the blob is not stored."""
        ...

    async def materialize(self, cid: Cid) -> Path:
        """Like `get_path`, but asynchronous, for large blobs that may first have to be reassembled into a file."""
        ...

    def open_blob(self, cid: Cid) -> BufferedReader:
        """Open the blob for reading. Raise KeyError if it is not stored."""
        ...

    def read_bytes(self, cid: Cid) -> bytes:
        """Return the content of a small blob. Raise KeyError if it is not stored, or BadMessage if it is damaged."""
        ...

    def get_size(self, cid: Cid) -> int:
        """Return the blob's size in bytes. Raise KeyError if it is not stored."""
        ...

    def put(self, data: bytes) -> Cid:
        """Store bytes durably and return their CID."""
        ...

    def put_file(self, path: Path) -> Cid:
        """Store a file durably, using constant memory, and return its CID."""
        ...

    def put_range(self, content: FileRange) -> Cid:
        """Like `put_file`, for a part of an open file."""
        ...

    async def add(self, chunks: AsyncIterator[bytes]) -> Cid:
        """Store a stream durably, and return its CID. Raise BadMessage if it exceeds the size limit."""
        ...

    async def adopt(self, path: Path) -> Cid:
        """Store an immutable file, without copying it if possible, and return its CID."""
        ...

    async def receive(self, cid: Cid, chunks: AsyncIterator[bytes], offset: int = 0) -> None:
        """Store a stream of chunks. Raise BadMessage if the data does not hash to `cid` or is too large.

        If the stream is interrupted, its data may be retained. A later stream can then start at an `offset` of at most
        `get_partial_size`. Only one stream per blob may be received at a time.
        """
        ...

    def get_partial_size(self, cid: Cid) -> int:
        """Return how many bytes of an unfinished blob have been received."""
        ...

    def remove(self, cid: Cid) -> None:
        """Delete a blob if it is stored. Readers that have it open can continue."""
        ...

    def list_cids(self) -> list[Cid]:
        """Return the CIDs of all stored blobs."""
        ...

    def get_removal(self, cid: Cid) -> BlobRemoval | None:
        """Return when and why a blob was evicted, or None if it was never evicted or has been fetched again."""
        ...


class StoredChunk(NamedTuple):
    """A chunk of a stored blob."""

    blob: Cid
    chunk: Chunk


class SourceChunks(Protocol):
    """The content-defined chunks of the stored source trees. Successive commits share most of their chunks."""

    def is_tree(self, head: bytes) -> bool:
        """Return whether a blob that starts with `head` is a source tree. No other blob has a chunk list."""
        ...

    async def has_tree(self, cid: Cid) -> bool:
        """Return whether a blob is a stored source tree that is large enough to have a chunk list."""
        ...

    async def list_chunks(self, cid: Cid) -> bytes | None:
        """Return the encoded chunk list of a stored source tree, or None for any other blob."""
        ...

    def remember(self, cid: Cid, chunk_list: bytes) -> None:
        """Cache the well-formed chunk list with which a stored tree was downloaded."""
        ...

    async def find(self, chunks: Sequence[Chunk]) -> dict[bytes, StoredChunk]:
        """Return the locations of stored copies of the chunks, by digest. The search is not exhaustive."""
        ...

    async def read(self, chunks: Sequence[StoredChunk]) -> bytes | None:
        """Return the concatenated chunks, or None if one is no longer stored or does not match its digest."""
        ...


class Blocks(Protocol):
    """The blocks of the local blobs (see SPEC.md section 1), by SHA-256 digest. A block is at most 2 MiB."""

    async def has(self, digest: bytes) -> bool:
        """Return whether the block is stored locally."""
        ...

    async def read(self, digest: bytes) -> bytes | None:
        """Return the block, or None if it is not stored."""
        ...
