"""Tests the limits of the room that runs of each other member take on this disk."""

from pathlib import Path

import pytest
import trio

from coterie.peer.disk_quotas import DiskQuotas, QuotaExceeded
from coterie.ports.blobs import StoredBlob
from coterie.store.blobs import FileBlobs
from coterie_protocols.encoding import Cid
from coterie_protocols.stimuli import DiskQuotaChanged
from protocols.building import key

ME, BEA, CHRIS = (key(number).peer_id for number in (1, 2, 3))


@pytest.fixture
def blobs(tmp_path: Path) -> FileBlobs:
    return FileBlobs(tmp_path / "blobs", 10**6)


def file_of(tmp_path: Path, size: int, letter: str = "x") -> Path:
    path = tmp_path / f"{letter}{size}"
    path.write_text(letter * size)
    return path


def test_a_blob_is_charged_once_and_to_the_first(tmp_path: Path, blobs: FileBlobs) -> None:
    mine = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    for member in (BEA, CHRIS, BEA):
        mine.put_file(blobs, file_of(tmp_path, 40), member)
    assert mine.get_all_usage() == {BEA: 40}


def test_beyond_its_room_a_member_stores_nothing_and_others_and_the_owner_do(tmp_path: Path, blobs: FileBlobs) -> None:
    mine = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    mine.put_file(blobs, file_of(tmp_path, 90), BEA)
    with pytest.raises(QuotaExceeded, match="keeps 100 bytes for the runs of one member, and has 90 bytes"):
        mine.put_file(blobs, file_of(tmp_path, 20), BEA)
    assert mine.get_usage(BEA) == 90
    mine.put_file(blobs, file_of(tmp_path, 99), CHRIS)
    mine.put_file(blobs, file_of(tmp_path, 999), ME)
    assert mine.get_all_usage() == {CHRIS: 99, BEA: 90}
    assert [each.member for each in mine.find_exhausted()] == [CHRIS]


def test_events_count_too(tmp_path: Path, blobs: FileBlobs) -> None:
    mine = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 30)
    with pytest.raises(QuotaExceeded):
        mine.put_file(blobs, file_of(tmp_path, 71), BEA)
    mine.put_file(blobs, file_of(tmp_path, 70), BEA)


def test_who_has_used_up_its_room_by_events_alone_is_known_to_be_full(tmp_path: Path, blobs: FileBlobs) -> None:
    mine = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 101)
    with pytest.raises(QuotaExceeded):
        mine.put_file(blobs, file_of(tmp_path, 1), BEA)
    assert [(each.member, each.used) for each in mine.find_exhausted()] == [(BEA, 101)]


def test_it_is_known_after_a_restart_until_the_blob_is_removed(tmp_path: Path, blobs: FileBlobs) -> None:
    first = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    blob = first.put_file(blobs, file_of(tmp_path, 70), BEA)
    first.charge_blob(blobs, blobs.put_file(file_of(tmp_path, 50)), BEA)  # it is there, room or not
    first.close()
    again = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    assert again.get_usage(BEA) == 120
    again.refund((blob, blob))
    assert again.get_usage(BEA) == 50


def test_a_member_is_charged_less_for_what_was_packed(tmp_path: Path, blobs: FileBlobs) -> None:
    mine = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    blob = mine.put_file(blobs, file_of(tmp_path, 90), BEA)
    mine.shrink([StoredBlob(blob, 20, 0, is_file=False), StoredBlob(Cid("nobody's"), 7, 0)])
    assert mine.get_usage(BEA) == 20
    mine.close()
    again = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    again.refund([blob])
    assert again.get_usage(BEA) == 0


def test_a_damaged_file_is_begun_anew(tmp_path: Path) -> None:
    (tmp_path / "room.db").write_text("no database" * 100)
    assert DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0).get_all_usage() == {}


def test_unless_the_owner_says_more_a_member_may_have_half_of_the_disk(tmp_path: Path, blobs: FileBlobs) -> None:
    first = DiskQuotas(tmp_path / "room.db", ME, None, lambda member: 0)
    assert 0 < first.bytes_max < 2**60
    first.put_file(blobs, file_of(tmp_path, 70), BEA)


async def test_the_peer_is_told_who_has_no_room_left(tmp_path: Path, blobs: FileBlobs) -> None:
    mine = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    told, news = trio.open_memory_channel[DiskQuotaChanged](9)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mine.report_changes, told.send, str)
        blob = await trio.to_thread.run_sync(mine.put_file, blobs, file_of(tmp_path, 95), BEA)
        assert [(each.member, each.used, each.quota) for each in (await news.receive()).reached] == [(BEA, 95, 100)]
        mine.refund((blob,))
        assert await news.receive() == DiskQuotaChanged(())
        nursery.cancel_scope.cancel()
