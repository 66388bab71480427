"""Tests that the blob store returns the same content for plain and compressed blobs."""

import os
import random
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing
from pathlib import Path

import pytest

from coterie.node.ports.blobs import BlobRemoval, StoredBlob
from coterie.node.store.blobs import BlobStore
from coterie.node.store.blobs.blob_database import BlobDatabase
from coterie.node.store.errors import StoreFailed
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.unixfs import compute_file_cid

LOG = b"".join(b"2026-11-21T14:31:00.123Z line %d\n" % number for number in range(40_000))
DAY_MS = 24 * 3600 * 1000
LONG_AGO_MS = 1_700_000_000_000
REMOVAL = BlobRemoval(LONG_AGO_MS + 30 * DAY_MS, "after 30 days")


@pytest.fixture
def blobs(tmp_path: Path) -> Iterator[BlobStore]:
    store = open_store(tmp_path)
    yield store
    store.close()


def open_store(directory: Path) -> BlobStore:
    return BlobStore(directory / "blobs", 10**9)


def put(blobs: BlobStore, data: bytes, used_ms: int = LONG_AGO_MS) -> Cid:
    """Store a blob with the given last-use time."""
    cid = blobs.put(data)
    os.utime(blobs.get_path(cid), ns=(0, used_ms * 1_000_000))
    return cid


def find_blob(blobs: BlobStore, cid: Cid) -> StoredBlob:
    (match,) = [blob for blob in blobs.list_blobs() if blob.cid == cid]
    return match


def is_file(directory: Path, cid: Cid) -> bool:
    return (directory / "blobs" / cid[-2:] / cid).exists()


def test_compressed_blob_is_readable(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, LOG)
    before = find_blob(blobs, cid)
    assert blobs.compress(before)
    assert not is_file(tmp_path, cid)
    assert blobs.has(cid)
    assert blobs.get_size(cid) == len(LOG)
    with blobs.open_blob(cid) as file:
        assert file.read() == LOG
        for offset in (0, 300_000, len(LOG) - 5, len(LOG)):
            file.seek(offset)
            assert file.read(100) == LOG[offset : offset + 100]
    after = find_blob(blobs, cid)
    assert after.used_ms == before.used_ms == LONG_AGO_MS
    assert after.bytes < before.bytes / 4


def test_get_path_decompresses_the_blob(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, LOG)
    blobs.compress(find_blob(blobs, cid))
    assert blobs.get_path(cid).read_bytes() == LOG
    decompressed = find_blob(blobs, cid)
    assert decompressed.used_ms > LONG_AGO_MS
    assert blobs.compress(decompressed)
    assert not is_file(tmp_path, cid)
    assert find_blob(blobs, cid).used_ms == decompressed.used_ms


def test_missing_blob_raises_key_error(blobs: BlobStore) -> None:
    for method in (blobs.get_path, blobs.open_blob, blobs.get_size):
        with pytest.raises(KeyError):
            method(compute_file_cid(b"nowhere"))


@pytest.mark.slow
def test_shared_chunks_are_stored_once(blobs: BlobStore) -> None:
    tree = random.Random(1).randbytes(2_000_000)
    versions = [b"ustar".rjust(262, b"\0") + tree + b"%d" % number for number in range(5)]
    cids = [put(blobs, version) for version in versions]
    for cid in cids:
        assert blobs.compress(find_blob(blobs, cid))
    assert sum(blob.bytes for blob in blobs.list_blobs()) < 2.5 * len(tree)
    blobs.evict([find_blob(blobs, cids[0])], REMOVAL)
    blobs.vacuum()
    for cid, version in list(zip(cids, versions, strict=True))[1:]:
        with blobs.open_blob(cid) as file:
            assert file.read() == version
    blobs.evict(blobs.list_blobs(), REMOVAL)
    blobs.vacuum()
    assert sum(path.stat().st_size for path in blobs.get_path(blobs.put(b"x")).parents[1].glob("packed.db")) < 100_000


def test_incompressible_blob_stays_a_file(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, os.urandom(100_000))
    assert not blobs.compress(find_blob(blobs, cid))
    assert is_file(tmp_path, cid)


def test_blob_stored_again_is_not_evicted(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, LOG)
    before = find_blob(blobs, cid)
    assert blobs.put(LOG) == cid
    assert blobs.evict([before], REMOVAL) == []
    assert blobs.has(cid)
    assert blobs.get_removal(cid) is None
    blobs.compress(before)
    assert is_file(tmp_path, cid)


def test_touched_blob_is_not_evicted(blobs: BlobStore) -> None:
    cid = put(blobs, LOG)
    blobs.compress(find_blob(blobs, cid))
    before = find_blob(blobs, cid)
    assert blobs.touch(cid)
    assert blobs.evict([before], REMOVAL) == []
    after = find_blob(blobs, cid)
    assert after.used_ms > before.used_ms
    assert blobs.evict([after], REMOVAL) == [after]
    assert not blobs.touch(cid)


def test_open_blob_is_not_evicted(blobs: BlobStore) -> None:
    cid = put(blobs, LOG)
    blobs.compress(find_blob(blobs, cid))
    with blobs.open_blob(cid) as file:
        file.read(1)
        assert blobs.evict([find_blob(blobs, cid)], REMOVAL) == []
        assert file.read() == LOG[1:]
    assert [blob.cid for blob in blobs.evict([find_blob(blobs, cid)], REMOVAL)] == [cid]
    assert not blobs.has(cid)


@pytest.mark.parametrize("is_packed", [False, True])
def test_removal_reason_is_persisted(tmp_path: Path, is_packed: bool) -> None:
    blobs = open_store(tmp_path)
    cid = put(blobs, LOG)
    if is_packed:
        blobs.compress(find_blob(blobs, cid))
    blobs.evict(blobs.list_blobs(), REMOVAL)
    blobs.close()
    reopened = open_store(tmp_path)
    assert not reopened.has(cid)
    assert reopened.get_removal(cid) == REMOVAL
    reopened.put(LOG)
    assert reopened.get_removal(cid) is None
    reopened.close()


def test_plain_files_are_evicted_first_when_the_database_cannot_be_written(
    blobs: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    packed, plain = put(blobs, LOG), put(blobs, os.urandom(50_000))
    blobs.compress(find_blob(blobs, packed))
    transaction = BlobDatabase.transaction

    def refuse(database: BlobDatabase) -> AbstractContextManager[sqlite3.Connection]:
        if blobs.has(plain):
            raise StoreFailed("no space is left")
        return transaction(database)

    monkeypatch.setattr(BlobDatabase, "transaction", refuse)
    assert {blob.cid for blob in blobs.evict(blobs.list_blobs(), REMOVAL)} == {plain, packed}
    assert blobs.get_removal(plain) == blobs.get_removal(packed) == REMOVAL


def test_removal_records_are_bounded(blobs: BlobStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.node.store.blobs.blob_store.REMOVALS_MAX", 2)
    cids = [put(blobs, b"%d" % number) for number in range(4)]
    for number, cid in enumerate(cids):
        blobs.evict([find_blob(blobs, cid)], BlobRemoval(number, "to free disk space"))
    assert [blobs.get_removal(cid) is None for cid in cids] == [True, False, False, False]


def test_pin_persists_until_removed(tmp_path: Path) -> None:
    blobs = open_store(tmp_path)
    cid = blobs.put(b"a model")
    blobs.pin([cid, cid])
    blobs.close()
    reopened = open_store(tmp_path)
    assert reopened.get_pinned() == {cid}
    reopened.unpin_and_remove(cid)
    assert not reopened.get_pinned()
    assert not reopened.has(cid)
    reopened.close()


def test_recovers_from_a_crash_during_compression(tmp_path: Path) -> None:
    blobs = open_store(tmp_path)
    cid = put(blobs, LOG)
    blobs.compress(find_blob(blobs, cid))
    blobs.close()
    with closing(sqlite3.connect(tmp_path / "blobs" / "packed.db")) as database, database:
        database.execute("UPDATE packed SET size = NULL")
    database.close()
    (tmp_path / "blobs" / cid[-2:] / cid).write_bytes(LOG)  # the plain file is deleted last
    reopened = open_store(tmp_path)
    assert reopened.get_path(cid).read_bytes() == LOG
    assert reopened.compress(find_blob(reopened, cid))
    with reopened.open_blob(cid) as file:
        assert file.read() == LOG
    reopened.close()


def test_interrupted_compression_can_be_retried(blobs: BlobStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.node.store.blobs.compressed_blobs.BATCH_CHUNKS", 2)
    cid, groups = put(blobs, LOG), list[int]()

    def checkpoint() -> None:
        groups.append(1)
        if len(groups) == 3:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        blobs.compress(find_blob(blobs, cid), checkpoint)
    assert blobs.read_bytes(cid) == LOG
    assert blobs.compress(find_blob(blobs, cid), checkpoint)
    assert blobs.read_bytes(cid) == LOG
    blobs.evict(blobs.list_blobs(), REMOVAL)
    assert blobs.list_blobs() == []


def test_corrupt_chunk_raises_os_error(tmp_path: Path) -> None:
    blobs = open_store(tmp_path)
    cid = put(blobs, LOG)
    blobs.compress(find_blob(blobs, cid))
    blobs.close()
    with closing(sqlite3.connect(tmp_path / "blobs" / "packed.db")) as database, database:
        database.execute("UPDATE content SET data = x'00'")
    database.close()
    reopened = open_store(tmp_path)
    with reopened.open_blob(cid) as file, pytest.raises(OSError, match="corrupt"):
        file.read()
    reopened.close()


def test_concurrent_compress_read_and_evict(blobs: BlobStore) -> None:
    texts = [b"%d " % number * 30_000 for number in range(24)]
    cids = [put(blobs, text) for text in texts]
    errors: list[BaseException] = []

    def work(part: int) -> None:
        try:
            for cid, text in list(zip(cids, texts, strict=True))[part::3]:
                blobs.compress(StoredBlob(cid, 0, LONG_AGO_MS))
                with blobs.open_blob(cid) as file:
                    assert file.read() == text
                if part == 0:
                    assert blobs.evict([StoredBlob(cid, 0, LONG_AGO_MS)], REMOVAL)
        except BaseException as fault:  # noqa: BLE001 - would be lost in the thread
            errors.append(fault)

    threads = [threading.Thread(target=work, args=(part,)) for part in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not errors
    assert [blobs.has(cid) for cid in cids] == [number % 3 != 0 for number in range(24)]


def flip_bit(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize("data", [b"price=100", LOG], ids=["small", "large"])
async def test_damaged_blob_is_deleted_when_it_is_verified(blobs: BlobStore, data: bytes) -> None:
    cid = blobs.put(data)
    assert await blobs.verify(cid)
    flip_bit(blobs.get_path(cid))
    assert (await blobs.verify(cid), blobs.has(cid)) == (False, False)


def test_damaged_blob_is_never_read(blobs: BlobStore) -> None:
    cid = blobs.put(b"price=100")
    flip_bit(blobs.get_path(cid))
    with pytest.raises(BadMessage, match="damaged"):
        blobs.read_bytes(cid)


def test_next_upload_replaces_a_damaged_blob(blobs: BlobStore) -> None:
    cid = blobs.put(LOG)
    flip_bit(blobs.get_path(cid))
    assert blobs.get_path(blobs.put(LOG)).read_bytes() == LOG


def test_compressed_copy_replaces_a_damaged_file(blobs: BlobStore) -> None:
    cid = put(blobs, LOG)
    blobs.compress(find_blob(blobs, cid))
    flip_bit(blobs.get_path(cid))
    assert blobs.read_bytes(cid) == LOG


def test_intact_file_is_not_replaced_with_a_damaged_compressed_copy(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, LOG)
    blobs.compress(find_blob(blobs, cid))
    with closing(sqlite3.connect(tmp_path / "blobs" / "packed.db")) as connection, connection:
        connection.execute("UPDATE content SET data = x'00'")
    put(blobs, LOG)
    assert blobs.compress(find_blob(blobs, cid)) is None
    assert blobs.read_bytes(cid) == LOG


def test_foreign_files_do_not_count_as_blobs(tmp_path):
    with closing(BlobStore(tmp_path, 1000)) as blobs:
        cid = blobs.put(b"content")
        for path in ("damaged/packed.db", f"lost+found/{cid}", f"{cid[-2:]}/.DS_Store", f"{cid[-2:]}/{cid}~", "ab"):
            (tmp_path / path).parent.mkdir(exist_ok=True)
            (tmp_path / path).write_text("x")
        assert blobs.list_cids() == [blob.cid for blob in blobs.list_blobs()] == [cid]
