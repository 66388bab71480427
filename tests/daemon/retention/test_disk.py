"""Tests the removal of files of ended runs, and what the owner of a machine is told of its disk."""

import os
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.runs.missing_blobs import FileGone
from coterie.retention.choosing import DAY_MS, FRESH_MS, Limits, SteadyClock
from coterie.retention.disk import GIVEN, Disk
from coterie.retention.inventory import FOUND_RUNS_NOTE, STAY, Inventory
from coterie.retention.tidying import Tidying
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.stimuli import TaskResult
from protocols.building import Pen
from support.service_house import OTHER, REQUEST, House


class Keeper:
    """A house whose disk is tidied up `days` from now."""

    def __init__(self, folder: Path, pen: Pen | None = None) -> None:
        self.house = House(folder, pen)
        self.days = 0.0
        self.limits = Limits(30.0, None)
        home = self.house.home
        self.inventory = Inventory(
            replica=home.replica,
            store=home.store,
            blobs=self.house.blobs,
            sources=set,
            limits=lambda room: self.limits,
            free_bytes=lambda: 10**9,
        )
        self.tidying = Tidying(
            inventory=self.inventory,
            changes=home.peer.changes,
            blobs=self.house.blobs,
            logs=self.house.logs,
            quotas=home.copies.quotas,
            cache_bytes_max=10**9,
            wall_ms=lambda: unix_ms() + int(self.days * DAY_MS),
        )
        self.disk = Disk(folder, self.inventory, self.tidying)

    async def run(self, status: str = "success") -> RunId:
        """A run that ends so, within `home.up()`."""
        for job in ("build", "test (a)", "test (b)"):
            self.house.home.runner.end(job, TaskResult("success"))
        run = (await self.house.service.submit(REQUEST)).run
        await self.house.until(run, status)
        return RunId(run)

    async def tidy(self, days: float) -> None:
        """Looks first if it never did, and then again after so many days."""
        if self.house.blobs.found_until_ms() is None:
            self.inventory.decide()
        await self.wait(days)
        await self.tidying.tidy()

    async def wait(self, days: float) -> None:
        """Lets days go by."""
        self.days += days
        self.tidying.clock = SteadyClock()

    def blobs(self) -> set[Cid]:
        return {blob.cid for blob in self.house.blobs.kept()}


@pytest.fixture
def keeper(tmp_path: Path) -> Keeper:
    return Keeper(tmp_path)


async def test_the_log_of_an_ended_job_lies_there_once_and_packed(
    keeper: Keeper, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with keeper.house.home.up():
        run = await keeper.run()
        before = await keeper.house.log(run, "build")
        (charged,) = [f"{run}/{path.name}" for path in (tmp_path / "logs" / run).iterdir()][:1]
        keeper.tidying.quotas.note(charged, OTHER, 100)  # as release 0.1.0 did
        await keeper.tidy(days=0.1)
        assert list((tmp_path / "logs").rglob("*")) == []
        assert keeper.tidying.quotas.used(OTHER) == 0
        assert list((tmp_path / "blobs").rglob("bafk*")) == []
        assert await keeper.house.log(run, "build") == before


async def test_old_files_go_and_are_told_of(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        run = await keeper.run()
        await keeper.tidy(days=29)
        assert await keeper.house.log(run, "build")
        await keeper.tidy(days=2)
        assert keeper.blobs() == set()
        with pytest.raises(FileGone, match=r"the log of build was removed here on 2\S+ after 30 days"):
            await keeper.house.log(run, "build")


async def test_nothing_is_old_by_a_clock_that_was_set_just_now(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        await keeper.run()
        await keeper.tidy(days=1)
        kept = keeper.blobs()
        keeper.days += 400
        await keeper.tidying.tidy()
        assert keeper.blobs() == kept != set()


async def test_nobody_fetches_again_what_went(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        await keeper.run()
        gone = keeper.blobs()
        await keeper.tidy(days=31)
        keeper.house.home.network.reached = {OTHER}
        keeper.house.home.copies.want(tuple(gone), (OTHER,))
        await keeper.tidy(days=1)
    assert keeper.house.home.network.fetches == []


async def test_a_run_that_goes_on_keeps_its_files(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        run = (await keeper.house.service.submit(REQUEST)).run
        await keeper.house.home.runner.begun(1)
        needed = keeper.blobs()
        await keeper.tidy(days=400)
        assert keeper.blobs() == needed != set()
        assert (await keeper.house.log(run, "build")).endswith(b"build begins\n")


async def test_a_run_that_somebody_keeps_stays_until_nobody_does(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        kept, other = await keeper.run(), await keeper.run()
        assert (await keeper.house.service.keep(kept[:8], keep=True)).run == kept
        await keeper.tidy(days=400)
        assert await keeper.house.log(kept, "build")
        assert (await keeper.disk.usage()).kept_runs == (kept,)
        with pytest.raises(FileGone):
            await keeper.house.log(other, "test (a)")
        await keeper.house.service.keep(kept, keep=False)
        await keeper.tidy(days=1)
        with pytest.raises(FileGone):
            await keeper.house.log(kept, "build")


async def test_beyond_its_room_the_largest_goes(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        await keeper.run()
        large, empty = keeper.house.blobs.put(os.urandom(200_000)), keeper.house.blobs.put(bytes(900_000))
        keeper.limits = Limits(None, 150_000)
        await keeper.tidy(days=0.5)
        assert large not in keeper.blobs()
        assert empty in keeper.blobs(), "packed it takes no room"
        assert len(keeper.blobs()) > 3


async def test_what_an_upgrade_finds_stays_until_the_owner_decides(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        run = await keeper.run()
        mine = keeper.house.blobs.put(b"a model of mine")
        keeper.inventory.started_ms = unix_ms() + 1000
        await keeper.inventory.look()
        await keeper.wait(days=400)
        await keeper.tidying.tidy()
        assert await keeper.house.log(run, "build")
        assert (await keeper.disk.usage()).found_bytes > 0
        told = await keeper.disk.free(0, try_only=True)
        assert await keeper.house.log(run, "build")
        assert await keeper.disk.free(0, try_only=False) == told
        assert [gone.why for gone in told.gone] == ["after 30 days"]
        assert keeper.blobs() == {mine}
        (keeper.disk.data_dir / "nowhere").symlink_to("gone")
        usage = await keeper.disk.usage()
    assert usage.found_bytes == 0
    assert GIVEN in {part.name for part in usage.parts}


async def test_runs_that_an_upgrade_finds_in_the_clock_count_until_then(
    keeper: Keeper, autojump_clock: MockClock
) -> None:
    keeper.inventory.clock_bytes = lambda: 12_345
    async with keeper.house.home.up():
        keeper.house.home.store.note(FOUND_RUNS_NOTE, STAY)
        assert (await keeper.disk.usage()).found_bytes == 12_345
        await keeper.disk.free(0, try_only=True)
        assert (await keeper.disk.usage()).found_bytes == 12_345
        await keeper.disk.free(0, try_only=False)
        assert (await keeper.disk.usage()).found_bytes == 0


async def test_files_of_a_former_membership_go_by_age(
    keeper: Keeper, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with keeper.house.home.up():
        await keeper.inventory.look()
        await keeper.run()
    anew = Keeper(tmp_path)  # with another clock, beside the same blobs
    anew.inventory.started_ms = unix_ms() + 1000
    async with anew.house.home.up():
        await anew.inventory.look()
        assert anew.inventory.found_bytes == 0
        assert anew.blobs() != set()
        await anew.tidy(days=31)
    assert anew.blobs() == set()


async def test_an_owner_who_set_the_limits_has_decided(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        await keeper.run()
        mine = keeper.house.blobs.put(b"a model of mine")
        keeper.inventory.has_decided = True
        keeper.inventory.started_ms = unix_ms() + 1000
        await keeper.inventory.look()
        await keeper.wait(days=400)
        await keeper.tidying.tidy()
    assert keeper.blobs() == {mine}


async def test_room_can_be_made_before_its_time(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        await keeper.run()
        large = keeper.house.blobs.put(bytes(200_000))
        assert (await keeper.disk.free(1, try_only=False)).gone == ()
        keeper.days = 2 * FRESH_MS / DAY_MS
        (gone,) = (await keeper.disk.free(1, try_only=False)).gone
    assert (gone.files, gone.why) == (1, "to make room")
    assert large not in keeper.blobs()


async def test_the_owner_sees_who_takes_what(keeper: Keeper, autojump_clock: MockClock) -> None:
    async with keeper.house.home.up():
        await keeper.run()
        usage = await keeper.disk.usage()
    parts = {part.name: part for part in usage.parts}
    assert parts["logs"].files == 3
    assert parts["logs"].bound == "30 days"
    assert [each.workflow for each in usage.workflows] == ["ci"]
