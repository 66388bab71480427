"""The daemon's blob store: plain files, compressed copies of idle blobs, and a record of evictions.

Stored names cannot change, so some differ from the terms in the code:

    stored name                      term in the code
    table `piece`                    chunk
    table `packed`                   compressed blob
    table `removed`, column `why`    eviction record, and its reason
    table `given`                    pinned blobs
    table `found`                    legacy cutoff
    metadata key `found-runs`        `LEGACY_RUNS_KEY` in `retention/inventory.py` (stored with the events)
    its values `stay` and `go`       `RETAIN` and `PRUNE`
"""

import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from io import BufferedReader
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.node.ports.blobs import BlobRemoval, StoredBlob
from coterie.node.store.blobs.attachments.store import AttachmentStore
from coterie.node.store.blobs.blob_database import BlobDatabase
from coterie.node.store.blobs.blob_writer import append_sparse
from coterie.node.store.blobs.compressed_blobs import HEAD_BYTES, CompressedBlobs, is_worth_compressing
from coterie.node.store.blobs.file_blobs import FileBlobs, matches_cid
from coterie.node.store.blobs.reserve_file import allocate_reserve, release_reserve
from coterie.node.store.errors import ATTACHMENTS_FILE, BLOB_DATABASE_FILE, StoreFailed
from coterie.system.disk import is_disk_full, translate_disk_errors
from coterie.system.wall_clock import unix_ms
from coterie_protocols.encoding import Cid

REMOVALS_MAX: Final = 200_000
"""The number of eviction records to retain (about 25 MB). The oldest are deleted first."""
BLOCK_BYTES: Final = 512
"""The unit of `st_blocks`, regardless of the file system's block size."""
_PRUNE_REMOVALS: Final = """
DELETE FROM removed WHERE at_ms < (SELECT at_ms FROM removed ORDER BY at_ms DESC LIMIT 1 OFFSET ?)
"""
_CHUNK_BYTES: Final = 1024 * 1024
_NS_PER_MS: Final = 1_000_000

log = structlog.get_logger(__name__)


class BlobStore(FileBlobs):
    """A blob store that can compress and evict blobs. All synchronous methods are thread-safe."""

    def __init__(self, directory: Path, blob_bytes_max: int) -> None:
        super().__init__(directory, blob_bytes_max)
        self._database = BlobDatabase(directory / BLOB_DATABASE_FILE)
        self._compressed = CompressedBlobs(self._database)
        self.attachments = AttachmentStore(directory / ATTACHMENTS_FILE)
        self._removal_lock = threading.Lock()
        self._incompressible = set[Cid]()
        self._used_ms: dict[Cid, int] = {}
        """The last-use times of compressed blobs that were used since the last listing."""

    # -- reading ------------------------------------------------------------------------------------------------------

    def has(self, cid: Cid) -> bool:
        """Return whether the complete blob is stored."""
        return super().has(cid) or self._compressed.get_size(cid) is not None

    def touch(self, cid: Cid) -> bool:
        """Return whether the complete blob is stored, and mark it as recently used to delay its eviction."""
        with self._removal_lock:
            if super()._touch(cid):
                return True
            is_compressed = self._compressed.get_size(cid) is not None
            if is_compressed:
                self._used_ms[cid] = unix_ms()
            return is_compressed

    def backdate(self, cid: Cid, used_ms: int) -> None:
        """Give a blob that has just been received the age that it has on another machine."""
        with translate_disk_errors(self._directory):
            os.utime(self._get_blob_path(cid), ns=(used_ms * _NS_PER_MS,) * 2)

    def verify_sync(self, cid: Cid) -> bool:
        """Return whether an intact copy of the blob is stored. Delete any damaged copy that would be read instead."""
        return self._verify_file(cid) or self._verify_compressed(cid)

    def _verify_compressed(self, cid: Cid) -> bool:
        try:
            if matches_cid(cid, partial(self._compressed.open, cid)):
                return True
        except KeyError:
            return False
        self._compressed.remove(cid)
        self._report_damage(cid)
        return False

    def _report_damage(self, cid: Cid) -> None:
        log.warning("deleted a damaged copy of a blob", blob=cid, hint="check the disk, and run: coterie store verify")

    def get_path(self, cid: Cid) -> Path:
        """Return the path of the blob's file, decompressing the blob if necessary, and mark the blob as used.

        Raise KeyError if the blob is not stored.
        """
        if not self._touch(cid):
            self._materialize(cid)
        return super().get_path(cid)

    async def materialize(self, cid: Cid) -> Path:
        """Return the blob's path like `get_path`, but decompress in a thread."""
        if super().has(cid):
            return await super().materialize(cid)
        return await trio.to_thread.run_sync(self.get_path, cid)

    def open_blob(self, cid: Cid) -> BufferedReader:
        """Open a blob for reading. Raise KeyError if it is not stored."""
        try:
            return self._get_blob_path(cid).open("rb")
        except FileNotFoundError:  # it may have just been compressed
            return self._compressed.open(cid)

    def get_size(self, cid: Cid) -> int:
        """Return a blob's size in bytes. Raise KeyError if it is not stored."""
        with self.open_blob(cid) as file:
            return file.seek(0, os.SEEK_END)

    def _materialize(self, cid: Cid) -> None:
        """Write a compressed blob to a plain file.

        The compressed copy remains, so the plain file can be deleted at any time.
        """
        with (
            translate_disk_errors(self._directory),
            self._compressed.open(cid) as compressed,
            self._open_temp_file() as (file, name),
        ):
            while chunk := compressed.read(_CHUNK_BYTES):
                append_sparse(file, chunk)
            self._commit(file, name, cid)

    # -- eviction -----------------------------------------------------------------------------------------------------

    def list_blobs(self) -> list[StoredBlob]:
        """Return all stored blobs in arbitrary order."""
        with self._removal_lock:
            used, self._used_ms = self._used_ms, {}
        for cid, used_ms in used.items():
            self._compressed.mark_used(cid, used_ms)
        blobs = {blob.cid: blob for blob in self._compressed.list_blobs()}
        for file in self._scan_files():
            compressed = blobs.get(file.cid, StoredBlob(file.cid, 0, 0))
            blobs[file.cid] = StoredBlob(file.cid, file.bytes + compressed.bytes, max(file.used_ms, compressed.used_ms))
        self._incompressible &= blobs.keys()
        return list(blobs.values())

    def list_cids(self) -> list[Cid]:
        """Return the CIDs of all stored blobs."""
        return list({*super().list_cids(), *(blob.cid for blob in self._compressed.list_blobs())})

    def list_sizes(self) -> dict[Cid, int]:
        """Return the approximate uncompressed size of each stored blob."""
        return {file.cid: file.bytes for file in self._scan_files()} | self._compressed.list_sizes()

    def _scan_files(self) -> Iterator[StoredBlob]:
        with translate_disk_errors(self._directory):
            for entry in self._scan_blob_files():
                with suppress(FileNotFoundError):
                    status = entry.stat()
                    yield StoredBlob(Cid(entry.name), status.st_blocks * BLOCK_BYTES, status.st_mtime_ns // _NS_PER_MS)

    def compress(self, blob: StoredBlob, checkpoint: Callable[[], None] = lambda: None) -> StoredBlob | None:
        """Compress a blob and return its new disk usage.

        The plain file is removed unless the blob was used after it was listed. Return None if compression would not
        save space. `checkpoint` is called periodically and may raise to abort.
        """
        if blob.cid in self._incompressible or not super().has(blob.cid):
            return None  # incompressible, or removed or compressed in the meantime
        with translate_disk_errors(self._directory), self.open_blob(blob.cid) as file:
            if self._compressed.get_size(blob.cid) is not None:
                self._compressed.mark_used(blob.cid, blob.used_ms)
            elif is_worth_compressing(file.read(HEAD_BYTES)):
                file.seek(0)
                self._compressed.add(blob.cid, file, blob.used_ms, checkpoint)
            else:
                self._incompressible.add(blob.cid)
                return None
        if not self._verify_compressed(blob.cid):  # the file is damaged, or a chunk that it shares with another blob
            if self._verify_file(blob.cid):
                self._incompressible.add(blob.cid)
            return None
        self._remove_file(blob)
        return StoredBlob(blob.cid, self._compressed.get_added_bytes(blob.cid), blob.used_ms, is_file=False)

    def evict(self, blobs: Sequence[StoredBlob], removal: BlobRemoval) -> list[StoredBlob]:
        """Evict blobs, except those that were used since they were listed. Return the evicted blobs."""
        if self._database.is_low_on_space():
            return self._evict_gradually(blobs, removal)
        try:
            self._record_removals(blobs, removal)  # safe to do first: the record is ignored while the blob exists
        except StoreFailed:  # a quota can be exhausted although the disk has space
            return self._evict_gradually(blobs, removal)
        return [blob for blob in blobs if self._remove_file(blob) and self._compressed.remove(blob.cid)]

    def _evict_gradually(self, blobs: Sequence[StoredBlob], removal: BlobRemoval) -> list[StoredBlob]:
        """Evict blobs from a nearly full disk, where each deletion has to provide the space for the next one.

        Deleting a plain file needs no space. Deleting a compressed copy needs more space the larger the copy is.
        """
        if is_disk_full(self._directory):
            release_reserve(self._directory)
        evicted: list[StoredBlob] = []
        for blob in sorted(filter(self._remove_file, blobs), key=lambda blob: blob.bytes):
            is_compressed = self._compressed.get_size(blob.cid) is not None
            if not is_compressed or self._compressed.remove(blob.cid):
                evicted.append(blob)
            if is_compressed and self._database.is_low_on_space():
                self.vacuum()
        self._record_removals(evicted, removal)
        return evicted

    def allocate_reserve(self) -> None:
        """Set aside the space that eviction needs on a full disk, if the disk can spare it."""
        allocate_reserve(self._directory)

    def _record_removals(self, blobs: Iterable[StoredBlob], removal: BlobRemoval) -> None:
        with self._database.transaction() as connection:
            rows = [(blob.cid, removal.at_ms, removal.why) for blob in blobs]
            connection.executemany("INSERT OR REPLACE INTO removed VALUES (?, ?, ?)", rows)
            connection.execute(_PRUNE_REMOVALS, (REMOVALS_MAX,))

    def _remove_file(self, blob: StoredBlob) -> bool:
        """Remove a blob's file if it exists. Return False if the blob was used since it was listed."""
        blob_path = self._get_blob_path(blob.cid)
        with translate_disk_errors(self._directory), self._removal_lock:
            if blob.cid in self._used_ms:
                return False
            try:
                if blob_path.stat().st_mtime_ns // _NS_PER_MS > blob.used_ms:
                    return False
                blob_path.unlink()
            except FileNotFoundError:
                pass
        return True

    def _touch(self, cid: Cid) -> bool:
        with self._removal_lock:
            return super()._touch(cid)

    def remove(self, cid: Cid) -> None:
        """Remove a blob if it is stored.

        Readers that have the blob open can continue. A compressed copy that is open is not removed yet.
        """
        super().remove(cid)
        self._compressed.remove(cid)

    def vacuum(self) -> None:
        """Release the disk space of removed blobs to the file system."""
        while self._database.vacuum_step():
            pass

    def get_removal(self, cid: Cid) -> BlobRemoval | None:
        """Return when and why a blob was evicted. Return None if it was never evicted or has been fetched again."""
        rows = self._database.fetch_all("SELECT at_ms, why FROM removed WHERE blob = ?", (cid,))
        return BlobRemoval(*rows[0]) if rows and not self.has(cid) else None

    # -- blobs pinned by the owner ------------------------------------------------------------------------------------

    def pin(self, cids: Iterable[Cid]) -> None:
        """Pin blobs that the machine's owner added, so that they are not evicted."""
        with self._database.transaction() as connection:
            connection.executemany("INSERT OR IGNORE INTO given VALUES (?)", [(cid,) for cid in cids])

    def get_pinned(self) -> frozenset[Cid]:
        """Return the blobs that the machine's owner has pinned."""
        return frozenset(cid for (cid,) in self._database.fetch_all("SELECT blob FROM given"))

    def get_legacy_cutoff_ms(self) -> int | None:
        """Return the cutoff time for legacy blobs, which predate the first version with eviction.

        Blobs that were last used before the cutoff are retained until the machine's owner decides whether to keep them.
        Return 0 if there are no legacy blobs, and None if no cutoff is recorded.
        """
        rows = self._database.fetch_all("SELECT until_ms FROM found")
        return int(rows[0][0]) if rows else None

    def set_legacy_cutoff(self, until_ms: int) -> None:
        """Record the cutoff for legacy blobs. It is stored with the blobs, so it survives joining another coterie."""
        with self._database.transaction() as connection:
            connection.execute("INSERT OR REPLACE INTO found VALUES (1, ?)", (until_ms,))

    def unpin_and_remove(self, cid: Cid) -> None:
        """Unpin and remove a blob that the owner added."""
        with self._database.transaction() as connection:
            connection.execute("DELETE FROM given WHERE blob = ?", (cid,))
        self.remove(cid)

    def close(self) -> None:
        self.attachments.close()
        self._database.close()
