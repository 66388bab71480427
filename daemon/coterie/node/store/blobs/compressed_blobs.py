"""Compressed, deduplicated storage for idle blobs. CIDs do not change, and readers get the original bytes."""

import hashlib
import sqlite3
import threading
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from io import BufferedReader
from typing import BinaryIO, Final

from coterie.node.ports.blobs import StoredBlob
from coterie.node.store.blobs.blob_database import BlobDatabase
from coterie.node.store.blobs.chunking import is_source_tree, split_into_chunks
from coterie.node.store.blobs.compressed_file import CHUNK_REF, CompressedFile
from coterie_protocols.encoding import Cid

BATCH_CHUNKS: Final = 64
"""The number of chunks written per transaction, at most 16 MiB."""
COMPRESSION_LEVEL: Final = 1
"""The zlib level. Level 6 takes twice as long and saves only a tenth more."""
HEAD_BYTES: Final = 64 * 1024
SMALL_BYTES: Final = 4096
"""Files below this size are always compressed, because a plain file occupies a whole disk block."""
_RATIO_MAX: Final = 0.8
_ROW_BYTES: Final = 200
"""The approximate storage overhead per blob, excluding its chunks."""


def is_worth_compressing(head: bytes) -> bool:
    """Return whether a file is worth compressing, based on its first HEAD_BYTES."""
    return len(head) < SMALL_BYTES or is_source_tree(head) or len(zlib.compress(head, 1)) < len(head) * _RATIO_MAX


class CompressedBlobs:
    """The compressed blobs in a database. Thread-safe; one blob is compressed at a time."""

    def __init__(self, database: BlobDatabase) -> None:
        self._database = database
        self._write_lock, self._open_lock = threading.Lock(), threading.RLock()  # reentrant: GC may close a reader
        self._reader_counts = Counter[Cid]()
        for (blob,) in database.fetch_all("SELECT blob FROM packed WHERE size IS NULL"):
            self.remove(blob)  # the daemon was killed while compressing it

    def get_size(self, cid: Cid) -> int | None:
        """Return a blob's uncompressed size, or None if it is not stored."""
        rows = self._database.fetch_all("SELECT size FROM packed WHERE blob = ? AND size IS NOT NULL", (cid,))
        return int(rows[0][0]) if rows else None

    def list_sizes(self) -> dict[Cid, int]:
        """Return the uncompressed size of each blob."""
        return dict(self._database.fetch_all("SELECT blob, size FROM packed WHERE size IS NOT NULL"))

    def open(self, cid: Cid) -> BufferedReader:
        """Open a blob for reading its uncompressed bytes. Raise KeyError if it is not stored."""
        with self._open_lock:  # makes opening and removal mutually exclusive
            rows = self._database.fetch_all("SELECT pieces FROM packed WHERE blob = ? AND size IS NOT NULL", (cid,))
            if not rows:
                raise KeyError(cid)
            self._reader_counts[cid] += 1
        return BufferedReader(CompressedFile(self._database, rows[0][0], lambda: self._close(cid)))

    def _close(self, cid: Cid) -> None:
        with self._open_lock:
            self._reader_counts[cid] -= 1
            if not self._reader_counts[cid]:
                del self._reader_counts[cid]

    def add(self, cid: Cid, file: BinaryIO, used_ms: int, checkpoint: Callable[[], None] = lambda: None) -> None:
        """Compress and store a blob, using constant memory. The blob is durable when this returns.

        `checkpoint` is called periodically and may raise to abort.
        """
        with self._write_lock:
            with self._database.transaction() as connection:
                _delete_blob(connection, cid)  # leftovers of an aborted attempt
                connection.execute("INSERT INTO packed VALUES (?, NULL, 0, ?, x'')", (cid, used_ms))
            chunk_refs, size = bytearray(), 0
            for batch in _batch_chunks(split_into_chunks(file)):
                checkpoint()
                compressed = self._compress_new(batch)
                with self._database.transaction() as connection:
                    for digest, chunk in batch:
                        size += len(chunk)
                        chunk_refs += CHUNK_REF.pack(_reference_chunk(connection, digest, chunk, compressed), size)
                    added = sum(map(len, compressed.values()))
                    connection.execute(
                        "UPDATE packed SET pieces = ?, added = added + ? WHERE blob = ?", (chunk_refs, added, cid)
                    )
            with self._database.transaction() as connection:
                connection.execute("UPDATE packed SET size = ? WHERE blob = ?", (size, cid))

    def _compress_new(self, batch: "_Batch") -> dict[bytes, bytes]:
        """Compress the chunks that are not stored yet, outside a transaction so that other writers can proceed."""
        query = "SELECT 1 FROM piece WHERE digest = ?"
        return {
            digest: zlib.compress(chunk, COMPRESSION_LEVEL)
            for digest, chunk in batch
            if not self._database.fetch_all(query, (digest,))
        }

    def get_added_bytes(self, cid: Cid) -> int:
        """Return the disk space that a blob added beyond the chunks that were already stored."""
        rows = self._database.fetch_all("SELECT added + ? FROM packed WHERE blob = ?", (_ROW_BYTES, cid))
        return int(rows[0][0]) if rows else 0  # it may have just been removed

    def mark_used(self, cid: Cid, used_ms: int) -> None:
        """Advance a blob's last-use time."""
        with self._database.transaction() as connection:
            connection.execute("UPDATE packed SET used_ms = max(used_ms, ?) WHERE blob = ?", (used_ms, cid))

    def remove(self, cid: Cid) -> bool:
        """Remove a blob. Return False if it is open for reading."""
        with self._write_lock, self._open_lock:
            if self._reader_counts[cid] > 0:
                return False
            with self._database.transaction() as connection:
                _delete_blob(connection, cid)
        return True

    def list_blobs(self) -> list[StoredBlob]:
        """Return all compressed blobs.

        The database size is divided among the blobs in proportion to the bytes that each blob added.
        """
        rows = self._database.fetch_all(
            "SELECT blob, added + ?, used_ms FROM packed WHERE size IS NOT NULL", (_ROW_BYTES,)
        )
        share = self._database.measure_used_bytes() / max(1, sum(added for _, added, _ in rows))
        return [StoredBlob(blob, int(added * share), used_ms, is_file=False) for blob, added, used_ms in rows]


_Batch = list[tuple[bytes, bytes]]
"""A list of (digest, chunk) pairs."""


def _batch_chunks(chunks: Iterable[bytes]) -> Iterator[_Batch]:
    batch: _Batch = []
    for chunk in chunks:
        batch.append((hashlib.sha256(chunk).digest(), chunk))
        if len(batch) == BATCH_CHUNKS:
            yield batch
            batch = []
    if batch:
        yield batch


def _delete_blob(connection: sqlite3.Connection, cid: Cid) -> None:
    rows = connection.execute("SELECT pieces FROM packed WHERE blob = ?", (cid,)).fetchall()
    for (chunk_refs,) in rows:
        ids = [(id_,) for id_, _ in CHUNK_REF.iter_unpack(chunk_refs)]
        connection.executemany("UPDATE piece SET uses = uses - 1 WHERE id = ?", ids)
    connection.execute("DELETE FROM content WHERE piece IN (SELECT id FROM piece WHERE uses = 0)")
    connection.execute("DELETE FROM piece WHERE uses = 0")
    connection.execute("DELETE FROM packed WHERE blob = ?", (cid,))


def _reference_chunk(
    connection: sqlite3.Connection, digest: bytes, chunk: bytes, compressed: Mapping[bytes, bytes]
) -> int:
    """Store a chunk or increment its reference count, and return its ID."""
    rows = connection.execute("SELECT id FROM piece WHERE digest = ?", (digest,)).fetchall()
    if rows:
        id_ = int(rows[0][0])
        connection.execute("UPDATE piece SET uses = uses + 1 WHERE id = ?", (id_,))
        return id_
    id_ = connection.execute("INSERT INTO piece (digest, uses) VALUES (?, 1)", (digest,)).lastrowid or 0
    data = compressed.get(digest) or zlib.compress(chunk, COMPRESSION_LEVEL)  # the chunk was removed after the lookup
    connection.execute("INSERT INTO content VALUES (?, ?)", (id_, data))
    return id_
