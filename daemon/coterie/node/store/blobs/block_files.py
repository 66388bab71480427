"""Implements the `Blocks` port. Blocks are read from blobs on demand, using an index of their locations."""

import hashlib
import sqlite3
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import libipld
import structlog
import trio

from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie_protocols.encoding import Cid, blob_cid_from_digest
from coterie_protocols.formats.protobuf import DAG_PB_PREFIX, RAW_PREFIX, DagLink
from coterie_protocols.formats.unixfs import LEAF_BYTES, FileTree

log = structlog.get_logger(__name__)

BLOCKS_MAX: Final = 1 << 20
"""The index is cleared when it exceeds this many blocks. A full index takes about 120 MB and covers 256 GiB."""
_TABLE: Final = """
CREATE TABLE IF NOT EXISTS block (digest BLOB PRIMARY KEY, blob TEXT NOT NULL, leaf INTEGER, node BLOB) WITHOUT ROWID
"""

BLOCK_BYTES_MAX: Final = 2 * 1024 * 1024
"""The block size limit of IPFS nodes. Only a blob that is addressed by one hash of its whole content can be larger."""


@dataclass(frozen=True, slots=True)
class Block:
    """A block of a blob: either the leaf with the zero-based index `leaf`, or an inner `node`."""

    digest: bytes
    blob: Cid
    leaf: int | None = None
    node: bytes | None = None


class BlockIndex:
    """An index of the blocks of all blobs that have been requested over bitswap."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._connection = self._open()

    def find(self, digest: bytes) -> Block | None:
        """Return the location of a block. Its blob may have been removed since it was indexed."""
        try:
            row = self._connection.execute("SELECT blob, leaf, node FROM block WHERE digest = ?", (digest,)).fetchone()
        except sqlite3.Error as error:
            self._fall_back_to_memory(error)
            return None
        return None if row is None else Block(digest, *row)

    def add(self, blocks: Iterable[Block]) -> None:
        """Record all blocks of a blob, replacing their previous locations."""
        rows = [(block.digest, block.blob, block.leaf, block.node) for block in blocks]
        try:
            with self._connection:
                if self._connection.execute("SELECT count(*) FROM block").fetchone()[0] > BLOCKS_MAX:
                    self._connection.execute("DELETE FROM block")
                self._connection.executemany("INSERT OR REPLACE INTO block VALUES (?, ?, ?, ?)", rows)
        except sqlite3.Error as error:
            self._fall_back_to_memory(error)

    def close(self) -> None:
        self._connection.close()

    def _open(self) -> sqlite3.Connection:
        for _ in range(2):
            connection = sqlite3.connect(self._file)
            try:
                connection.execute("PRAGMA synchronous = OFF")
                connection.execute("PRAGMA journal_mode = MEMORY")
                connection.execute(_TABLE)
            except sqlite3.Error as error:
                connection.close()
                log.warning("rebuilding the block index", reason=str(error))
                with suppress(OSError):
                    self._file.unlink(missing_ok=True)
            else:
                return connection
        return _open_in_memory()

    def _fall_back_to_memory(self, error: sqlite3.Error) -> None:
        """Switch to an in-memory index. Reporting the disk failure is left to the components that depend on the
        disk.
        """
        log.warning("falling back to an in-memory block index", reason=str(error))
        self._connection.close()
        self._connection = _open_in_memory()


def _open_in_memory() -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:")
    connection.execute(_TABLE)
    return connection


class BlockFiles:
    """The blocks of `blobs`. A large blob is read and indexed once, when its root node is first requested."""

    def __init__(self, blobs: FileBlobs, index: BlockIndex) -> None:
        self._blobs = blobs
        self._index = index
        self._indexing: dict[Cid, trio.Event] = {}
        self._readers = trio.CapacityLimiter(1)

    async def has(self, digest: bytes) -> bool:
        """Return whether a block is available. A leaf is only available once its blob has been requested."""
        await trio.lowlevel.checkpoint()
        if any(map(self._blobs.has, (blob_cid_from_digest(digest), _make_root_cid(digest)))):
            return True
        block = self._index.find(digest)
        return block is not None and self._blobs.has(block.blob)

    async def read(self, digest: bytes) -> bytes | None:
        """Return a block, or None if it is not available."""
        raw_cid, root = blob_cid_from_digest(digest), _make_root_cid(digest)
        if self._blobs.has(raw_cid):
            return await trio.to_thread.run_sync(self._read_range, raw_cid, 0, BLOCK_BYTES_MAX + 1)
        if self._blobs.has(root) and self._index.find(digest) is None:
            await self._make_index(root)
        block = self._index.find(digest)
        if block is None or not self._blobs.has(block.blob):
            return None
        if block.leaf is None:
            return block.node
        return await trio.to_thread.run_sync(self._read_range, block.blob, block.leaf * LEAF_BYTES, LEAF_BYTES)

    def _read_range(self, blob: Cid, start: int, length: int) -> bytes | None:
        """Read a byte range of a blob. Return None if the blob was removed or the data does not fit in a block."""
        try:
            with self._blobs.open_blob(blob) as file:
                file.seek(start)
                data = file.read(length)
        except (KeyError, FileNotFoundError):
            return None
        return data if len(data) <= BLOCK_BYTES_MAX else None

    async def _make_index(self, blob: Cid) -> None:
        """Index a blob. Concurrent callers share one pass."""
        if in_progress := self._indexing.get(blob):
            await in_progress.wait()
            return
        done = self._indexing[blob] = trio.Event()
        try:
            self._index.add(await trio.to_thread.run_sync(self._compute_blocks, blob, limiter=self._readers))
        finally:
            del self._indexing[blob]
            done.set()

    def _compute_blocks(self, blob: Cid) -> list[Block]:
        blocks = list[Block]()
        tree = FileTree(lambda digest, node: blocks.append(Block(digest, blob, node=node)))
        with self._blobs.open_blob(blob) as file:
            for number, leaf in enumerate(iter(partial(file.read, LEAF_BYTES), b"")):
                digest = hashlib.sha256(leaf).digest()
                blocks.append(Block(digest, blob, leaf=number))
                tree.add(DagLink(RAW_PREFIX + digest, len(leaf), len(leaf)))
        tree.finish()
        return blocks


def _make_root_cid(digest: bytes) -> Cid:
    return Cid(libipld.encode_cid(DAG_PB_PREFIX + digest))
