"""Tests for evicting the files of finished runs, and for the disk usage report."""

import os
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.actions.runner.home_caches import HOME_CACHES_DIR, HomeCaches
from coterie.actions.runner.images.image_space import ImageSpace
from coterie.actions.runner.job_images.store import ImageIndex, JobImageStore
from coterie.actions.runner.spares import Recipe, SpareKey, Spares
from coterie.cluster.retention.collector import BlobCollector
from coterie.cluster.retention.disk import HOME_CACHES, IMAGE_LAYERS, IMAGES, SPARE_COPIES, USER_BLOBS, DiskService
from coterie.cluster.retention.eviction import DAY_MS, GRACE_PERIOD_MS, ClockJumpDetector, RetentionLimits
from coterie.cluster.retention.inventory import LEGACY_RUNS_KEY, RETAIN, Inventory
from coterie.cluster.runs.missing_blobs import FileGone
from coterie.sandbox.isolation.isolation import NOT_CONFINED, Isolation
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.stimuli import TaskResult
from protocols.builders import EventBuilder
from support.image_stores import make_store
from support.service_harness import OTHER, REQUEST, ServiceHarness


class RetentionHarness:
    """A member whose blob collector runs `days` days in the future."""

    def __init__(self, directory: Path, history: EventBuilder | None = None, **options) -> None:
        self.node = ServiceHarness(directory, history, **options)
        self.days = 0.0
        self.limits = RetentionLimits(30.0, None)
        peer_harness = self.node.peer_harness
        self.inventory = Inventory(
            replica=peer_harness.replica,
            store=peer_harness.store,
            blobs=self.node.blobs,
            sources=set,
            limits=lambda capacity: self.limits,
            free_bytes=lambda: 10**9,
        )
        self.collector = BlobCollector(
            inventory=self.inventory,
            changes=peer_harness.peer.node.changes,
            blobs=self.node.blobs,
            logs=self.node.logs,
            quotas=peer_harness.blob_fetcher.quotas,
            cache_bytes_max=10**9,
            wall_ms=lambda: unix_ms() + int(self.days * DAY_MS),
        )
        self.disk = DiskService(directory, self.inventory, self.collector)

    async def run(self, status: str = "success") -> RunId:
        """Submit a run and wait until it has `status`. The peer must be running."""
        for job in ("build", "test (a)", "test (b)"):
            self.node.peer_harness.runner.finish(job, TaskResult("success"))
        run = (await self.node.service.submit(REQUEST)).run
        await self.node.wait_for_status(run, status)
        return RunId(run)

    async def collect(self, days: float) -> None:
        """Release legacy data on the first call, advance by `days`, and collect."""
        if self.node.blobs.get_legacy_cutoff_ms() is None:
            self.inventory.release_legacy_data()
        await self.advance(days)
        await self.collector.collect()

    async def advance(self, days: float) -> None:
        """Advance the clock by `days` without triggering clock jump detection."""
        self.days += days
        self.collector.clock = ClockJumpDetector()

    def list_blobs(self) -> set[Cid]:
        return {blob.cid for blob in self.node.blobs.list_blobs()}


@pytest.fixture
def harness(tmp_path: Path) -> RetentionHarness:
    return RetentionHarness(tmp_path)


@pytest.mark.slow
async def test_a_finished_log_is_stored_once_and_compressed(
    harness: RetentionHarness, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with harness.node.peer_harness.start():
        run = await harness.run()
        before = await harness.node.read_log(run, "build")
        (charged,) = [f"{run}/{path.name}" for path in (tmp_path / "logs" / run).iterdir()][:1]
        harness.collector.quotas.charge(charged, OTHER, 100)  # Release 0.1.0 charged logs this way.
        await harness.collect(days=0.1)
        assert list((tmp_path / "logs").rglob("*")) == []
        assert harness.collector.quotas.get_usage(OTHER) == 0
        assert list((tmp_path / "blobs").rglob("bafk*")) == []
        assert await harness.node.read_log(run, "build") == before


async def test_expired_files_are_evicted_and_reported_as_gone(
    harness: RetentionHarness, autojump_clock: MockClock
) -> None:
    async with harness.node.peer_harness.start():
        run = await harness.run()
        await harness.collect(days=29)
        assert await harness.node.read_log(run, "build")
        await harness.collect(days=2)
        assert harness.list_blobs() == set()
        with pytest.raises(FileGone, match=r"the log of build was deleted from this machine on 2\S+ after 30 days"):
            await harness.node.read_log(run, "build")


async def test_nothing_expires_right_after_a_clock_jump(harness: RetentionHarness, autojump_clock: MockClock) -> None:
    async with harness.node.peer_harness.start():
        await harness.run()
        await harness.collect(days=1)
        before = harness.list_blobs()
        harness.days += 400
        await harness.collector.collect()
        assert harness.list_blobs() == before != set()


async def test_evicted_blobs_are_not_fetched_again(harness: RetentionHarness, autojump_clock: MockClock) -> None:
    async with harness.node.peer_harness.start():
        await harness.run()
        evicted = harness.list_blobs()
        await harness.collect(days=31)
        harness.node.peer_harness.network.connected_peers = {OTHER}
        harness.node.peer_harness.blob_fetcher.prefetch(tuple(evicted), (OTHER,))
        await harness.collect(days=1)
    assert harness.node.peer_harness.network.fetches == []


async def test_an_active_run_keeps_its_files(harness: RetentionHarness, autojump_clock: MockClock) -> None:
    async with harness.node.peer_harness.start():
        run = (await harness.node.service.submit(REQUEST)).run
        await harness.node.peer_harness.runner.wait_until_started(1)
        needed = harness.list_blobs()
        await harness.collect(days=400)
        assert harness.list_blobs() == needed != set()
        assert (await harness.node.read_log(run, "build")).endswith(b"build begins\n")


async def test_a_pinned_run_is_retained_until_it_is_unpinned(
    harness: RetentionHarness, autojump_clock: MockClock
) -> None:
    async with harness.node.peer_harness.start():
        pinned, other = await harness.run(), await harness.run()
        assert (await harness.node.service.set_pinned(pinned[:8], keep=True)).run == pinned
        await harness.collect(days=400)
        assert await harness.node.read_log(pinned, "build")
        assert (await harness.disk.measure_usage()).kept_runs == (pinned,)
        with pytest.raises(FileGone):
            await harness.node.read_log(other, "test (a)")
        await harness.node.service.set_pinned(pinned, keep=False)
        await harness.collect(days=1)
        with pytest.raises(FileGone):
            await harness.node.read_log(pinned, "build")


async def test_the_largest_blob_is_evicted_when_over_quota(
    harness: RetentionHarness, autojump_clock: MockClock
) -> None:
    async with harness.node.peer_harness.start():
        await harness.run()
        large, empty = harness.node.blobs.put(os.urandom(200_000)), harness.node.blobs.put(b"x" * 900_000)
        harness.limits = RetentionLimits(None, 150_000)
        await harness.collect(days=0.5)
        assert large not in harness.list_blobs()
        assert empty in harness.list_blobs(), "it takes almost no space when compressed"
        assert len(harness.list_blobs()) > 3


@pytest.mark.slow
async def test_legacy_data_is_retained_until_the_owner_frees_it(
    harness: RetentionHarness, autojump_clock: MockClock
) -> None:
    async with harness.node.peer_harness.start():
        run = await harness.run()
        user_blob = harness.node.blobs.put(b"a model of mine")
        harness.inventory.started_ms = unix_ms() + 1000
        await harness.inventory.scan()
        await harness.advance(days=400)
        await harness.collector.collect()
        assert await harness.node.read_log(run, "build")
        assert (await harness.disk.measure_usage()).found_bytes > 0
        preview = await harness.disk.free(0, dry_run=True)
        assert await harness.node.read_log(run, "build")
        assert await harness.disk.free(0, dry_run=False) == preview
        assert [eviction.why for eviction in preview.gone] == ["after 30 days"]
        assert harness.list_blobs() == {user_blob}
        (harness.disk.data_dir / "nowhere").symlink_to("gone")
        usage = await harness.disk.measure_usage()
    assert usage.found_bytes == 0
    assert USER_BLOBS in {part.name for part in usage.parts}


async def test_legacy_runs_in_the_event_log_count_until_they_are_freed(
    harness: RetentionHarness, autojump_clock: MockClock
) -> None:
    harness.inventory.clock_bytes = lambda: 12_345
    async with harness.node.peer_harness.start():
        harness.node.peer_harness.store.set_metadata(LEGACY_RUNS_KEY, RETAIN)
        assert (await harness.disk.measure_usage()).found_bytes == 12_345
        await harness.disk.free(0, dry_run=True)
        assert (await harness.disk.measure_usage()).found_bytes == 12_345
        await harness.disk.free(0, dry_run=False)
        assert (await harness.disk.measure_usage()).found_bytes == 0


async def test_files_of_a_former_membership_expire_by_age(
    harness: RetentionHarness, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with harness.node.peer_harness.start():
        await harness.inventory.scan()
        await harness.run()
    rejoined = RetentionHarness(tmp_path)  # A new event log with the same blobs.
    rejoined.inventory.started_ms = unix_ms() + 1000
    async with rejoined.node.peer_harness.start():
        await rejoined.inventory.scan()
        assert rejoined.inventory.legacy_bytes == 0
        assert rejoined.list_blobs() != set()
        await rejoined.collect(days=31)
    assert rejoined.list_blobs() == set()


async def test_configured_limits_also_apply_to_legacy_data(
    harness: RetentionHarness, autojump_clock: MockClock
) -> None:
    async with harness.node.peer_harness.start():
        await harness.run()
        user_blob = harness.node.blobs.put(b"a model of mine")
        harness.inventory.is_configured = True
        harness.inventory.started_ms = unix_ms() + 1000
        await harness.inventory.scan()
        await harness.advance(days=400)
        await harness.collector.collect()
    assert harness.list_blobs() == {user_blob}


async def test_space_can_be_freed_before_files_expire(harness: RetentionHarness, autojump_clock: MockClock) -> None:
    async with harness.node.peer_harness.start():
        await harness.run()
        large = harness.node.blobs.put(b"x" * 200_000)
        assert (await harness.disk.free(1, dry_run=False)).gone == ()
        harness.days = 2 * GRACE_PERIOD_MS / DAY_MS
        (eviction,) = (await harness.disk.free(1, dry_run=False)).gone
    assert (eviction.files, eviction.why) == (1, "to free disk space")
    assert large not in harness.list_blobs()


async def test_usage_is_broken_down_by_category_and_workflow(
    harness: RetentionHarness, autojump_clock: MockClock
) -> None:
    async with harness.node.peer_harness.start():
        await harness.run()
        usage = await harness.disk.measure_usage()
    parts = {part.name: part for part in usage.parts}
    assert parts["logs"].files == 3
    assert parts["logs"].bound == "30 days"
    assert [entry.workflow for entry in usage.workflows] == ["ci"]


async def test_images_and_blobs_share_the_size_limit(harness: RetentionHarness, tmp_path: Path) -> None:
    harness.inventory.images, size = ImageSpace(tmp_path / "images"), 100_000
    await harness.collect(days=0)
    stores = [make_store(tmp_path / "images" / str(used_s), {"app": (used_s, size)}) for used_s in range(1, 7)]
    harness.limits = RetentionLimits(30.0, 5 * size + size // 2)
    await harness.collect(days=1)
    assert [store.directory.exists() for store in stores] == [False, *[True] * 5]

    blobs = {harness.node.blobs.put(os.urandom(size)) for _ in range(5)}
    await harness.collect(days=1)
    assert [store.directory.exists() for store in stores] == [*[False] * 4, True, True]
    assert len(blobs & harness.list_blobs()) == 3

    planned = await harness.disk.free(size, dry_run=True)
    assert [(gone.files, gone.bytes, gone.why) for gone in planned.gone] == [(1, size, f"kept as {IMAGES}")]
    assert await harness.disk.free(size, dry_run=False) == planned
    assert [store.directory.exists() for store in stores[-2:]] == [False, True]


async def test_home_caches_are_shown_and_evicted_unless_a_job_has_them(harness: RetentionHarness, tmp_path) -> None:
    homes = harness.inventory.home_caches = HomeCaches(tmp_path / HOME_CACHES_DIR)
    size = 1_000_000
    for age, name in enumerate(("newest", "newer", "older", "busy")):
        with homes.use(name) as path:
            (path / "model").write_bytes(os.urandom(size))
        os.utime(path, (1000 - age, 1000 - age))
    parts = {part.name: part.bytes for part in (await harness.disk.measure_usage()).parts}
    assert parts[HOME_CACHES] >= 4 * size

    with homes.use("busy"):
        harness.collector.cache_bytes_max = 5 * size // 2
        await harness.collect(days=1)
        assert sorted(os.listdir(tmp_path / HOME_CACHES_DIR)) == ["busy", "newer", "newest"]
        await harness.disk.free(size, dry_run=False)
        assert sorted(os.listdir(tmp_path / HOME_CACHES_DIR)) == ["busy", "newest"]


async def test_spare_copies_are_shown_and_evicted_first(harness: RetentionHarness, tmp_path: Path) -> None:
    spares = harness.inventory.spares = Spares(tmp_path / "work")
    await harness.collect(days=0)
    blob, size = harness.node.blobs.put(os.urandom(100_000)), 1_000_000
    for name in ("oldest", "older", "newer", "newest"):
        (directory := spares.directory / name).mkdir(parents=True)
        (directory / "file").write_bytes(os.urandom(size))
        spares.request(key := SpareKey("checkout", name), Recipe("", blob, {}), Isolation(NOT_CONFINED), "job")
        spares.publish(key, directory, size)
    parts = {part.name: part.bytes for part in (await harness.disk.measure_usage()).parts}
    assert parts[SPARE_COPIES] >= 4 * size > 10 * parts.get("running jobs", 0)

    harness.limits = RetentionLimits(30.0, 4 * size)
    await harness.collect(days=1)
    assert sorted(os.listdir(spares.directory)) == ["newer", "newest", "older"]
    planned = await harness.disk.free(size, dry_run=True)
    assert [(gone.files, gone.bytes) for gone in planned.gone] == [(1, size)]
    assert await harness.disk.free(size, dry_run=False) == planned
    assert sorted(os.listdir(spares.directory)) == ["newer", "newest"]
    assert blob in harness.list_blobs()

    await harness.collect(days=40)
    assert not os.listdir(spares.directory)


async def test_the_images_of_labels_count_toward_the_limit(
    harness: RetentionHarness, tmp_path: Path, autojump_clock: MockClock
) -> None:
    harness.limits, layer = RetentionLimits(30.0, 1_000_000), harness.node.blobs.put(os.urandom(100_000))
    store = harness.inventory.job_images = JobImageStore(tmp_path / "job-images")
    store.publish(ImageIndex(blobs=[layer]))
    (store.directory / "it/root").mkdir(parents=True)
    (store.directory / "it/image.json").write_text('{"digest": "", "env": {}, "bytes": 300000}')
    async with harness.node.peer_harness.start():
        await harness.collect(days=40)
        parts = {part.name: part.bytes for part in (await harness.disk.measure_usage()).parts}
        assert parts[IMAGE_LAYERS] >= 100_000
        assert "others" not in parts
        remainder = 1_000_000 - 300_000 - parts[IMAGE_LAYERS]
        assert harness.inventory.compute_blob_limits([]).bytes_max == remainder
        assert harness.inventory.compute_image_bytes_max() == remainder

        store.publish(ImageIndex())
        assert store.remove_others(())
        await harness.collect(days=40)
        assert layer not in harness.list_blobs()
        assert harness.inventory.compute_blob_limits([]).bytes_max == 1_000_000
