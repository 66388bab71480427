"""The blobs of a daemon: whole under their names, whether they lie as files or packed."""

import os
import random
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from coterie.ports.blobs import BlobRemoval, StoredBlob
from coterie.store.blobs import BlobStore
from coterie.store.blobs.blob_database import BlobDatabase
from coterie.store.errors import StoreFailed
from coterie_protocols.encoding import Cid
from coterie_protocols.formats.unixfs import compute_file_cid

LOG = b"".join(b"2026-11-21T14:31:00.123Z line %d\n" % number for number in range(40_000))
DAY_MS = 24 * 3600 * 1000
LONG_AGO_MS = 1_700_000_000_000
GONE = BlobRemoval(LONG_AGO_MS + 30 * DAY_MS, "after 30 days")


@pytest.fixture
def blobs(tmp_path: Path) -> Iterator[BlobStore]:
    made = opened(tmp_path)
    yield made
    made.close()


def opened(folder: Path) -> BlobStore:
    return BlobStore(folder / "blobs", 10**9)


def put(blobs: BlobStore, data: bytes, used_ms: int = LONG_AGO_MS) -> Cid:
    """A blob that was last used then."""
    cid = blobs.put(data)
    os.utime(blobs.get_path(cid), ns=(0, used_ms * 1_000_000))
    return cid


def listed(blobs: BlobStore, cid: Cid) -> StoredBlob:
    (found,) = [blob for blob in blobs.list_blobs() if blob.cid == cid]
    return found


def is_file(folder: Path, cid: Cid) -> bool:
    return (folder / "blobs" / cid[-2:] / cid).exists()


def test_a_packed_blob_is_there_all_the_same(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, LOG)
    before = listed(blobs, cid)
    assert blobs.compress(before)
    assert not is_file(tmp_path, cid)
    assert blobs.has(cid)
    assert blobs.get_size(cid) == len(LOG)
    with blobs.open_blob(cid) as file:
        assert file.read() == LOG
        for place in (0, 300_000, len(LOG) - 5, len(LOG)):
            file.seek(place)
            assert file.read(100) == LOG[place : place + 100]
    after = listed(blobs, cid)
    assert after.used_ms == before.used_ms == LONG_AGO_MS
    assert after.bytes < before.bytes / 4


def test_who_wants_a_file_gets_one(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, LOG)
    blobs.compress(listed(blobs, cid))
    assert blobs.get_path(cid).read_bytes() == LOG
    again = listed(blobs, cid)
    assert again.used_ms > LONG_AGO_MS
    assert blobs.compress(again)
    assert not is_file(tmp_path, cid)
    assert listed(blobs, cid).used_ms == again.used_ms


def test_what_is_not_there_is_a_key_error(blobs: BlobStore) -> None:
    for ask in (blobs.get_path, blobs.open_blob, blobs.get_size):
        with pytest.raises(KeyError):
            ask(compute_file_cid(b"nowhere"))


def test_what_two_blobs_share_lies_there_once(blobs: BlobStore) -> None:
    tree = random.Random(1).randbytes(2_000_000)
    versions = [b"ustar".rjust(262, b"\0") + tree + b"%d" % number for number in range(5)]
    cids = [put(blobs, version) for version in versions]
    for cid in cids:
        assert blobs.compress(listed(blobs, cid))
    assert sum(blob.bytes for blob in blobs.list_blobs()) < 2.5 * len(tree)
    blobs.evict([listed(blobs, cids[0])], GONE)
    blobs.give_back()
    for cid, version in list(zip(cids, versions, strict=True))[1:]:
        with blobs.open_blob(cid) as file:
            assert file.read() == version
    blobs.evict(blobs.list_blobs(), GONE)
    blobs.give_back()
    assert sum(path.stat().st_size for path in blobs.get_path(blobs.put(b"x")).parents[1].glob("packed.db")) < 100_000


def test_what_gets_no_smaller_stays_a_file(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, os.urandom(100_000))
    assert not blobs.compress(listed(blobs, cid))
    assert is_file(tmp_path, cid)


def test_what_is_used_meanwhile_stays(blobs: BlobStore, tmp_path: Path) -> None:
    cid = put(blobs, LOG)
    before = listed(blobs, cid)
    assert blobs.put(LOG) == cid
    assert blobs.evict([before], GONE) == []
    assert blobs.has(cid)
    assert blobs.get_removal(cid) is None
    blobs.compress(before)
    assert is_file(tmp_path, cid)


def test_what_somebody_is_about_to_use_stays(blobs: BlobStore) -> None:
    cid = put(blobs, LOG)
    blobs.compress(listed(blobs, cid))
    before = listed(blobs, cid)
    assert blobs.touch(cid)
    assert blobs.evict([before], GONE) == []
    after = listed(blobs, cid)
    assert after.used_ms > before.used_ms
    assert blobs.evict([after], GONE) == [after]
    assert not blobs.touch(cid)


def test_what_is_read_meanwhile_stays(blobs: BlobStore) -> None:
    cid = put(blobs, LOG)
    blobs.compress(listed(blobs, cid))
    with blobs.open_blob(cid) as file:
        file.read(1)
        assert blobs.evict([listed(blobs, cid)], GONE) == []
        assert file.read() == LOG[1:]
    assert [blob.cid for blob in blobs.evict([listed(blobs, cid)], GONE)] == [cid]
    assert not blobs.has(cid)


@pytest.mark.parametrize("is_packed", [False, True])
def test_it_is_remembered_what_went_and_why(tmp_path: Path, is_packed: bool) -> None:
    blobs = opened(tmp_path)
    cid = put(blobs, LOG)
    if is_packed:
        blobs.compress(listed(blobs, cid))
    blobs.evict(blobs.list_blobs(), GONE)
    blobs.close()
    again = opened(tmp_path)
    assert not again.has(cid)
    assert again.get_removal(cid) == GONE
    again.put(LOG)
    assert again.get_removal(cid) is None
    again.close()


def test_files_can_go_where_not_a_word_has_room(blobs: BlobStore, monkeypatch: pytest.MonkeyPatch) -> None:
    packed, plain = put(blobs, LOG), put(blobs, os.urandom(50_000))
    blobs.compress(listed(blobs, packed))
    transaction = BlobDatabase.transaction

    def refuse(database: BlobDatabase) -> AbstractContextManager[sqlite3.Connection]:
        if blobs.has(plain):
            raise StoreFailed("no room is left")
        return transaction(database)

    monkeypatch.setattr(BlobDatabase, "transaction", refuse)
    assert [blob.cid for blob in blobs.evict(blobs.list_blobs(), GONE)] == [plain]
    assert blobs.get_removal(plain) == GONE
    assert blobs.has(packed)


def test_only_so_many_removals_are_remembered(blobs: BlobStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.store.blobs.blob_store.REMOVALS_MAX", 2)
    cids = [put(blobs, b"%d" % number) for number in range(4)]
    for number, cid in enumerate(cids):
        blobs.evict([listed(blobs, cid)], BlobRemoval(number, "to make room"))
    assert [blobs.get_removal(cid) is None for cid in cids] == [True, False, False, False]


def test_what_the_owner_handed_over_is_known_until_it_is_taken_back(tmp_path: Path) -> None:
    blobs = opened(tmp_path)
    cid = blobs.put(b"a model")
    blobs.pin([cid, cid])
    blobs.close()
    again = opened(tmp_path)
    assert again.get_pinned() == {cid}
    again.unpin_and_remove(cid)
    assert not again.get_pinned()
    assert not again.has(cid)
    again.close()


def test_a_daemon_that_was_killed_while_it_packed_leaves_nothing_behind(tmp_path: Path) -> None:
    blobs = opened(tmp_path)
    cid = put(blobs, LOG)
    blobs.compress(listed(blobs, cid))
    blobs.close()
    with sqlite3.connect(tmp_path / "blobs" / "packed.db") as database:
        database.execute("UPDATE packed SET size = NULL")
    database.close()
    (tmp_path / "blobs" / cid[-2:] / cid).write_bytes(LOG)  # which goes last
    again = opened(tmp_path)
    assert again.get_path(cid).read_bytes() == LOG
    assert again.compress(listed(again, cid))
    with again.open_blob(cid) as file:
        assert file.read() == LOG
    again.close()


def test_packing_can_be_stopped_and_begun_again(blobs: BlobStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.store.blobs.compressed_blobs.BATCH_CHUNKS", 2)
    cid, groups = put(blobs, LOG), list[int]()

    def checkpoint() -> None:
        groups.append(1)
        if len(groups) == 3:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        blobs.compress(listed(blobs, cid), checkpoint)
    assert blobs.read_bytes(cid) == LOG
    assert blobs.compress(listed(blobs, cid), checkpoint)
    assert blobs.read_bytes(cid) == LOG
    blobs.evict(blobs.list_blobs(), GONE)
    assert blobs.list_blobs() == []


def test_a_damaged_piece_is_a_fault_of_the_disk(tmp_path: Path) -> None:
    blobs = opened(tmp_path)
    cid = put(blobs, LOG)
    blobs.compress(listed(blobs, cid))
    blobs.close()
    with sqlite3.connect(tmp_path / "blobs" / "packed.db") as database:
        database.execute("UPDATE content SET data = x'00'")
    database.close()
    again = opened(tmp_path)
    with again.open_blob(cid) as file, pytest.raises(OSError, match="damaged"):
        file.read()
    again.close()


def test_threads_may_pack_read_and_remove_at_the_same_time(blobs: BlobStore) -> None:
    texts = [b"%d " % number * 30_000 for number in range(24)]
    cids = [put(blobs, text) for text in texts]
    faults: list[BaseException] = []

    def work(part: int) -> None:
        try:
            for cid, text in list(zip(cids, texts, strict=True))[part::3]:
                blobs.compress(StoredBlob(cid, 0, LONG_AGO_MS))
                with blobs.open_blob(cid) as file:
                    assert file.read() == text
                if part == 0:
                    assert blobs.evict([StoredBlob(cid, 0, LONG_AGO_MS)], GONE)
        except BaseException as fault:  # noqa: BLE001 - a thread's own would be lost
            faults.append(fault)

    threads = [threading.Thread(target=work, args=(part,)) for part in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not faults
    assert [blobs.has(cid) for cid in cids] == [number % 3 != 0 for number in range(24)]
