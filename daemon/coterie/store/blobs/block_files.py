"""The port `Blocks`: blocks are cut out of the files of blobs on demand, by an index of their places."""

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

from coterie.store.blobs.file_blobs import FileBlobs
from coterie_protocols.encoding import Cid, cid_of_blob
from coterie_protocols.formats.protobuf import DAG_PB_PREFIX, RAW_PREFIX, DagLink
from coterie_protocols.formats.unixfs import LEAF_BYTES, FileTree

log = structlog.get_logger(__name__)

BLOCKS_MAX: Final = 1 << 20
"""Leaves of 256 GiB of blobs, in about 120 MB. Beyond it the table is begun anew."""
_TABLE: Final = """
CREATE TABLE IF NOT EXISTS block (digest BLOB PRIMARY KEY, blob TEXT NOT NULL, leaf INTEGER, node BLOB) WITHOUT ROWID
"""

BLOCK_BYTES_MAX: Final = 2 * 1024 * 1024
"""The limit of IPFS nodes. Only a blob under the hash of all its bytes can have more."""


@dataclass(frozen=True, slots=True)
class Block:
    """A block of a blob: its leaf of that number (from 0), or a node over the leaves."""

    digest: bytes
    blob: Cid
    leaf: int | None = None
    node: bytes | None = None


class BlockIndex:
    """The blocks of all blobs that somebody has asked for by bitswap."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._table = self._open()

    def find(self, digest: bytes) -> Block | None:
        """The place of a block, which may be out of date: its blob may be gone."""
        try:
            row = self._table.execute("SELECT blob, leaf, node FROM block WHERE digest = ?", (digest,)).fetchone()
        except sqlite3.Error as error:
            self._renew(error)
            return None
        return None if row is None else Block(digest, *row)

    def add(self, blocks: Iterable[Block]) -> None:
        """Notes all blocks of a blob, instead of where they were before."""
        rows = [(block.digest, block.blob, block.leaf, block.node) for block in blocks]
        try:
            with self._table:
                if self._table.execute("SELECT count(*) FROM block").fetchone()[0] > BLOCKS_MAX:
                    self._table.execute("DELETE FROM block")
                self._table.executemany("INSERT OR REPLACE INTO block VALUES (?, ?, ?, ?)", rows)
        except sqlite3.Error as error:
            self._renew(error)

    def close(self) -> None:
        """Ends the use of the file."""
        self._table.close()

    def _open(self) -> sqlite3.Connection:
        for _ in range(2):
            table = sqlite3.connect(self._file)
            try:
                table.execute("PRAGMA synchronous = OFF")
                table.execute("PRAGMA journal_mode = MEMORY")
                table.execute(_TABLE)
            except sqlite3.Error as error:
                table.close()
                log.warning("rebuilding the block index", reason=str(error))
                with suppress(OSError):
                    self._file.unlink(missing_ok=True)
            else:
                return table
        return _in_memory()

    def _renew(self, error: sqlite3.Error) -> None:
        """A disk that is full or broken is told of by those who need it; this table goes on in memory."""
        log.warning("falling back to an in-memory block index", reason=str(error))
        self._table.close()
        self._table = _in_memory()


def _in_memory() -> sqlite3.Connection:
    table = sqlite3.connect(":memory:")
    table.execute(_TABLE)
    return table


class BlockFiles:
    """The blocks of `blobs`. A large blob is read through once, when the node that names it is first asked for."""

    def __init__(self, blobs: FileBlobs, index: BlockIndex) -> None:
        self._blobs = blobs
        self._index = index
        self._indexing: dict[Cid, trio.Event] = {}
        self._readers = trio.CapacityLimiter(1)

    async def has(self, digest: bytes) -> bool:
        """Is the block here? A leaf only counts once its blob was asked for."""
        await trio.lowlevel.checkpoint()
        if any(map(self._blobs.has, (cid_of_blob(digest), _cid_of_root(digest)))):
            return True
        block = self._index.find(digest)
        return block is not None and self._blobs.has(block.blob)

    async def read(self, digest: bytes) -> bytes | None:
        """The block, or None if it is not here."""
        small, root = cid_of_blob(digest), _cid_of_root(digest)
        if self._blobs.has(small):
            return await trio.to_thread.run_sync(self._cut, small, 0, BLOCK_BYTES_MAX + 1)
        if self._blobs.has(root) and self._index.find(digest) is None:
            await self._make_index(root)
        block = self._index.find(digest)
        if block is None or not self._blobs.has(block.blob):
            return None
        if block.leaf is None:
            return block.node
        return await trio.to_thread.run_sync(self._cut, block.blob, block.leaf * LEAF_BYTES, LEAF_BYTES)

    def _cut(self, blob: Cid, start: int, length: int) -> bytes | None:
        """None where the blob was removed meanwhile, or has more than fits into a block."""
        try:
            with self._blobs.opened(blob) as file:
                file.seek(start)
                data = file.read(length)
        except (KeyError, FileNotFoundError):
            return None
        return data if len(data) <= BLOCK_BYTES_MAX else None

    async def _make_index(self, blob: Cid) -> None:
        """Once, however many ask for it."""
        if under_way := self._indexing.get(blob):
            await under_way.wait()
            return
        done = self._indexing[blob] = trio.Event()
        try:
            self._index.add(await trio.to_thread.run_sync(self._blocks_of, blob, limiter=self._readers))
        finally:
            del self._indexing[blob]
            done.set()

    def _blocks_of(self, blob: Cid) -> list[Block]:
        blocks = list[Block]()
        tree = FileTree(lambda digest, node: blocks.append(Block(digest, blob, node=node)))
        with self._blobs.opened(blob) as file:
            for number, leaf in enumerate(iter(partial(file.read, LEAF_BYTES), b"")):
                digest = hashlib.sha256(leaf).digest()
                blocks.append(Block(digest, blob, leaf=number))
                tree.add(DagLink(RAW_PREFIX + digest, len(leaf), len(leaf)))
        tree.root()
        return blocks


def _cid_of_root(digest: bytes) -> Cid:
    return Cid(libipld.encode_cid(DAG_PB_PREFIX + digest))
