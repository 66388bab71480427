"""Tests the removal of files of ended runs, and what the owner of a machine is told of its disk."""

import os
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.runs.missing_blobs import FileGone
from coterie.retention.collector import BlobCollector
from coterie.retention.disk import USER_BLOBS, DiskService
from coterie.retention.eviction import DAY_MS, GRACE_PERIOD_MS, ClockJumpDetector, RetentionLimits
from coterie.retention.inventory import LEGACY_RUNS_KEY, RETAIN, Inventory
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.stimuli import TaskResult
from protocols.building import Pen
from support.service_harness import OTHER, REQUEST, ServiceHarness


class Keeper:
    """A house whose disk is tidied up `days` from now."""

    def __init__(self, folder: Path, pen: Pen | None = None) -> None:
        self.house = ServiceHarness(folder, pen)
        self.days = 0.0
        self.limits = RetentionLimits(30.0, None)
        home = self.house.peer_harness
        self.inventory = Inventory(
            replica=home.replica,
            store=home.store,
            blobs=self.house.blobs,
            sources=set,
            limits=lambda room: self.limits,
            free_bytes=lambda: 10**9,
        )
        self.tidying = BlobCollector(
            inventory=self.inventory,
            changes=home.peer.changes,
            blobs=self.house.blobs,
            logs=self.house.logs,
            quotas=home.blob_fetcher.quotas,
            cache_bytes_max=10**9,
            wall_ms=lambda: unix_ms() + int(self.days * DAY_MS),
        )
        self.disk = DiskService(folder, self.inventory, self.tidying)

    async def run(self, status: str = "success") -> RunId:
        """A run that ends so, within `home.up()`."""
        for job in ("build", "test (a)", "test (b)"):
            self.house.peer_harness.runner.finish(job, TaskResult("success"))
        run = (await self.house.service.submit(REQUEST)).run
        await self.house.wait_for_status(run, status)
        return RunId(run)

    async def collect(self, days: float) -> None:
        """Looks first if it never did, and then again after so many days."""
        if self.house.blobs.get_legacy_cutoff_ms() is None:
            self.inventory.release_legacy_data()
        await self.wait(days)
        await self.tidying.collect()

    async def wait(self, days: float) -> None:
        """Lets days go by."""
        self.days += days
        self.tidying.clock = ClockJumpDetector()

    def blobs(self) -> set[Cid]:
        return {blob.cid for blob in self.house.blobs.list_blobs()}


@pytest.fixture
def keeper(tmp_path: Path) -> Keeper:
    return Keeper(tmp_path)


async def test_the_log_of_an_ended_job_lies_there_once_and_packed(
    keeper: Keeper, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with keeper.house.peer_harness.start():
        run = await keeper.run()
        before = await keeper.house.read_log(run, "build")
        (charged,) = [f"{run}/{path.name}" for path in (tmp_path / "logs" / run).iterdir()][:1]
        keeper.tidying.quotas.charge(charged, OTHER, 100)  # as release 0.1.0 did
        await keeper.collect(days=0.1)
        assert list((tmp_path / "logs").rglob("*")) == []
        assert keeper.tidying.quotas.get_usage(OTHER) == 0
        assert list((tmp_path / "blobs").rglob("bafk*")) == []
        assert await keeper.house.read_log(run, "build") == before


async def test_old_files_go_and_are_told_of(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        run = await keeper.run()
        await keeper.collect(days=29)
        assert await keeper.house.read_log(run, "build")
        await keeper.collect(days=2)
        assert keeper.blobs() == set()
        with pytest.raises(FileGone, match=r"the log of build was removed here on 2\S+ after 30 days"):
            await keeper.house.read_log(run, "build")


async def test_nothing_is_old_by_a_clock_that_was_set_just_now(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        await keeper.run()
        await keeper.collect(days=1)
        kept = keeper.blobs()
        keeper.days += 400
        await keeper.tidying.collect()
        assert keeper.blobs() == kept != set()


async def test_nobody_fetches_again_what_went(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        await keeper.run()
        gone = keeper.blobs()
        await keeper.collect(days=31)
        keeper.house.peer_harness.network.connected_peers = {OTHER}
        keeper.house.peer_harness.blob_fetcher.prefetch(tuple(gone), (OTHER,))
        await keeper.collect(days=1)
    assert keeper.house.peer_harness.network.fetches == []


async def test_a_run_that_goes_on_keeps_its_files(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        run = (await keeper.house.service.submit(REQUEST)).run
        await keeper.house.peer_harness.runner.wait_until_started(1)
        needed = keeper.blobs()
        await keeper.collect(days=400)
        assert keeper.blobs() == needed != set()
        assert (await keeper.house.read_log(run, "build")).endswith(b"build begins\n")


async def test_a_run_that_somebody_keeps_stays_until_nobody_does(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        kept, other = await keeper.run(), await keeper.run()
        assert (await keeper.house.service.set_pinned(kept[:8], keep=True)).run == kept
        await keeper.collect(days=400)
        assert await keeper.house.read_log(kept, "build")
        assert (await keeper.disk.measure_usage()).kept_runs == (kept,)
        with pytest.raises(FileGone):
            await keeper.house.read_log(other, "test (a)")
        await keeper.house.service.set_pinned(kept, keep=False)
        await keeper.collect(days=1)
        with pytest.raises(FileGone):
            await keeper.house.read_log(kept, "build")


async def test_beyond_its_room_the_largest_goes(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        await keeper.run()
        large, empty = keeper.house.blobs.put(os.urandom(200_000)), keeper.house.blobs.put(bytes(900_000))
        keeper.limits = RetentionLimits(None, 150_000)
        await keeper.collect(days=0.5)
        assert large not in keeper.blobs()
        assert empty in keeper.blobs(), "packed it takes no room"
        assert len(keeper.blobs()) > 3


async def test_what_an_upgrade_finds_stays_until_the_owner_decides(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        run = await keeper.run()
        mine = keeper.house.blobs.put(b"a model of mine")
        keeper.inventory.started_ms = unix_ms() + 1000
        await keeper.inventory.scan()
        await keeper.wait(days=400)
        await keeper.tidying.collect()
        assert await keeper.house.read_log(run, "build")
        assert (await keeper.disk.measure_usage()).found_bytes > 0
        told = await keeper.disk.free(0, dry_run=True)
        assert await keeper.house.read_log(run, "build")
        assert await keeper.disk.free(0, dry_run=False) == told
        assert [gone.why for gone in told.gone] == ["after 30 days"]
        assert keeper.blobs() == {mine}
        (keeper.disk.data_dir / "nowhere").symlink_to("gone")
        usage = await keeper.disk.measure_usage()
    assert usage.found_bytes == 0
    assert USER_BLOBS in {part.name for part in usage.parts}


async def test_runs_that_an_upgrade_finds_in_the_clock_count_until_then(
    keeper: Keeper, autojump_clock: MockClock
) -> None:
    keeper.inventory.clock_bytes = lambda: 12_345
    async with keeper.house.peer_harness.start():
        keeper.house.peer_harness.store.set_metadata(LEGACY_RUNS_KEY, RETAIN)
        assert (await keeper.disk.measure_usage()).found_bytes == 12_345
        await keeper.disk.free(0, dry_run=True)
        assert (await keeper.disk.measure_usage()).found_bytes == 12_345
        await keeper.disk.free(0, dry_run=False)
        assert (await keeper.disk.measure_usage()).found_bytes == 0


async def test_files_of_a_former_membership_go_by_age(
    keeper: Keeper, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with keeper.house.peer_harness.start():
        await keeper.inventory.scan()
        await keeper.run()
    anew = Keeper(tmp_path)  # with another clock, beside the same blobs
    anew.inventory.started_ms = unix_ms() + 1000
    async with anew.house.peer_harness.start():
        await anew.inventory.scan()
        assert anew.inventory.legacy_bytes == 0
        assert anew.blobs() != set()
        await anew.collect(days=31)
    assert anew.blobs() == set()


async def test_an_owner_who_set_the_limits_has_decided(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        await keeper.run()
        mine = keeper.house.blobs.put(b"a model of mine")
        keeper.inventory.is_configured = True
        keeper.inventory.started_ms = unix_ms() + 1000
        await keeper.inventory.scan()
        await keeper.wait(days=400)
        await keeper.tidying.collect()
    assert keeper.blobs() == {mine}


async def test_room_can_be_made_before_its_time(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        await keeper.run()
        large = keeper.house.blobs.put(bytes(200_000))
        assert (await keeper.disk.free(1, dry_run=False)).gone == ()
        keeper.days = 2 * GRACE_PERIOD_MS / DAY_MS
        (gone,) = (await keeper.disk.free(1, dry_run=False)).gone
    assert (gone.files, gone.why) == (1, "to make room")
    assert large not in keeper.blobs()


async def test_the_owner_sees_who_takes_what(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.peer_harness.start():
        await keeper.run()
        usage = await keeper.disk.measure_usage()
    parts = {part.name: part for part in usage.parts}
    assert parts["logs"].files == 3
    assert parts["logs"].bound == "30 days"
    assert [each.workflow for each in usage.workflows] == ["ci"]
