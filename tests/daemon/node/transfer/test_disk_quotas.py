"""Tests the disk quota that applies to the runs of each other member."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from coterie.node.ports.blobs import StoredBlob
from coterie.node.store.blobs import FileBlobs
from coterie.node.transfer.disk_quotas import DiskQuotas, QuotaExceeded
from coterie_protocols.encoding import Cid
from coterie_protocols.stimuli import DiskQuotaChanged
from protocols.builders import key

ME, BEA, CHRIS = (key(number).peer_id for number in (1, 2, 3))


@pytest.fixture
def blobs(tmp_path: Path) -> FileBlobs:
    return FileBlobs(tmp_path / "blobs", 10**6)


def make_file(tmp_path: Path, size: int, letter: str = "x") -> Path:
    path = tmp_path / f"{letter}{size}"
    path.write_text(letter * size)
    return path


def test_blob_is_charged_once_to_the_first_member(tmp_path: Path, blobs: FileBlobs) -> None:
    quotas = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    for member in (BEA, CHRIS, BEA):
        quotas.put_file(blobs, make_file(tmp_path, 40), member)
    assert quotas.get_all_usage() == {BEA: 40}


def test_quota_applies_per_member_and_not_to_the_owner(tmp_path: Path, blobs: FileBlobs) -> None:
    quotas = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    quotas.put_file(blobs, make_file(tmp_path, 90), BEA)
    with pytest.raises(QuotaExceeded, match="allows 100 bytes per machine, and this machine uses 90 bytes"):
        quotas.put_file(blobs, make_file(tmp_path, 20), BEA)
    assert quotas.get_usage(BEA) == 90
    quotas.put_file(blobs, make_file(tmp_path, 99), CHRIS)
    quotas.put_file(blobs, make_file(tmp_path, 999), ME)
    assert quotas.get_all_usage() == {CHRIS: 99, BEA: 90}
    assert [usage.member for usage in quotas.find_exhausted()] == [CHRIS]


def test_events_count_toward_the_quota(tmp_path: Path, blobs: FileBlobs) -> None:
    quotas = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 30)
    with pytest.raises(QuotaExceeded):
        quotas.put_file(blobs, make_file(tmp_path, 71), BEA)
    quotas.put_file(blobs, make_file(tmp_path, 70), BEA)


def test_events_alone_can_exhaust_the_quota(tmp_path: Path, blobs: FileBlobs) -> None:
    quotas = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 101)
    with pytest.raises(QuotaExceeded):
        quotas.put_file(blobs, make_file(tmp_path, 1), BEA)
    assert [(usage.member, usage.used) for usage in quotas.find_exhausted()] == [(BEA, 101)]


def test_usage_persists_across_restarts_until_refunded(tmp_path: Path, blobs: FileBlobs) -> None:
    first = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    blob = first.put_file(blobs, make_file(tmp_path, 70), BEA)
    first.charge_blob(
        blobs, blobs.put_file(make_file(tmp_path, 50)), BEA
    )  # already stored, so charged despite the quota
    first.close()
    reopened = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    assert reopened.get_usage(BEA) == 120
    reopened.refund((blob, blob))
    assert reopened.get_usage(BEA) == 50


def test_compression_reduces_usage(tmp_path: Path, blobs: FileBlobs) -> None:
    quotas = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    blob = quotas.put_file(blobs, make_file(tmp_path, 90), BEA)
    quotas.shrink([StoredBlob(blob, 20, 0, is_file=False), StoredBlob(Cid("nobody's"), 7, 0)])
    assert quotas.get_usage(BEA) == 20
    quotas.close()
    reopened = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    reopened.refund([blob])
    assert reopened.get_usage(BEA) == 0


def test_corrupt_database_is_recreated(tmp_path: Path) -> None:
    (tmp_path / "room.db").write_text("no database" * 100)
    assert DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0).get_all_usage() == {}


async def test_default_quota_follows_the_free_space(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = SimpleNamespace(free=20)
    monkeypatch.setattr("shutil.disk_usage", lambda _: disk)
    quotas = DiskQuotas(tmp_path / "room.db", ME, None, lambda member: 0)
    quotas.charge("log", BEA, 10)
    sender, receiver = trio.open_memory_channel[DiskQuotaChanged](0)
    with trio.fail_after(600):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(quotas.report_changes, sender.send, str)
            await receiver.receive()
            disk.free = 990
            assert await receiver.receive() == DiskQuotaChanged(())
            nursery.cancel_scope.cancel()
    assert quotas.bytes_max == 500


def test_default_quota_is_derived_from_the_disk_size(tmp_path: Path, blobs: FileBlobs) -> None:
    first = DiskQuotas(tmp_path / "room.db", ME, None, lambda member: 0)
    assert 0 < first.bytes_max < 2**60
    first.put_file(blobs, make_file(tmp_path, 70), BEA)


async def test_a_rejected_download_does_not_leave_its_member_full(tmp_path: Path, autojump_clock: MockClock) -> None:
    quotas = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    sender, receiver = trio.open_memory_channel[DiskQuotaChanged](0)
    with trio.fail_after(600):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(quotas.report_changes, sender.send, str)
            with quotas.open_reservation(BEA) as reservation:
                reservation.add(95)
                with pytest.raises(QuotaExceeded):
                    reservation.add(10)
                assert (await receiver.receive()).reached
            assert await receiver.receive() == DiskQuotaChanged(())
            nursery.cancel_scope.cancel()


async def test_reports_exhausted_quotas(tmp_path: Path, blobs: FileBlobs) -> None:
    quotas = DiskQuotas(tmp_path / "room.db", ME, 100, lambda member: 0)
    sender, receiver = trio.open_memory_channel[DiskQuotaChanged](9)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(quotas.report_changes, sender.send, str)
        blob = await trio.to_thread.run_sync(quotas.put_file, blobs, make_file(tmp_path, 95), BEA)
        assert [(usage.member, usage.used, usage.quota) for usage in (await receiver.receive()).reached] == [
            (BEA, 95, 100)
        ]
        quotas.refund((blob,))
        assert await receiver.receive() == DiskQuotaChanged(())
        nursery.cancel_scope.cancel()
