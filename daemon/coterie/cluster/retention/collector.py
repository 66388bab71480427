"""Enforces the retention limits: compresses idle blobs, and evicts expired and excess blobs."""

import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

import structlog
import trio

from coterie.actions.runner.home_caches import HomeCache
from coterie.cluster.retention.eviction import (
    DAY_S,
    GRACE_PERIOD_MS,
    SIZE_LIMIT_REASON,
    ClockJumpDetector,
    Eviction,
    RetentionLimits,
    plan_evictions,
    select_by_size_and_age,
    select_least_recently_used,
)
from coterie.cluster.retention.freed_runs import FREED_REASON, FreedBlobs
from coterie.cluster.retention.inventory import BlobListing, Inventory
from coterie.formats.humanize import format_binary_size
from coterie.node.ports.blobs import BlobRemoval, StoredBlob
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie.system.changes import ChangeNotifier
from coterie.system.error_boundaries import contain_errors
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.notes import FREED_TOPIC, NoteValue

INTERVAL_S: Final = 300.0
"""The interval between collections while runs are changing, and the delay before the first collection.

The initial delay keeps startup fast, and the system time may still be wrong just after boot.
"""
IDLE_INTERVAL_S: Final = 86_400.0
"""The interval between collections when nothing changes, since files still expire."""
COMPRESSION_S_MAX: Final = 300.0

log = structlog.get_logger(__name__)


class CollectableBlobs(Protocol):
    """The blob store operations that the collector needs. All methods are thread-safe."""

    def compress(self, blob: StoredBlob, checkpoint: Callable[[], None]) -> StoredBlob | None:
        """Compress a blob unless it has been used since it was listed, and return its entry with the new size."""
        ...

    def evict(self, blobs: Sequence[StoredBlob], removal: BlobRemoval) -> list[StoredBlob]:
        """Delete the blobs that have not been used since they were listed, and return them."""
        ...

    def vacuum(self) -> None:
        """Return the space of deleted blobs to the file system."""
        ...

    def allocate_reserve(self) -> None:
        """Set aside the space that eviction needs on a full disk, if the disk can spare it."""
        ...

    def has(self, cid: Cid) -> bool:
        """Return whether the complete blob is stored locally."""
        ...


class CollectableLogs(Protocol):
    """The log file operations that the collector needs."""

    def runs(self) -> list[RunId]:
        """Return the runs that have log files on this machine."""
        ...

    def forget(self, run: RunId, task: str, attempt: int) -> list[str]:
        """Delete the file of a closed log, and return the deleted names."""
        ...

    def forget_old(self, since_s: float, until_s: float) -> list[str]:
        """Delete the files that were last modified between two Unix times, and return their names."""
        ...


@dataclass(slots=True)
class BlobCollector:
    """Evicts and compresses the blobs that `inventory` lists.

    Each of the `cleaners` deletes other recoverable data that has not been used since the given Unix time.
    """

    inventory: Inventory
    changes: ChangeNotifier[RunId | None]
    blobs: CollectableBlobs
    logs: CollectableLogs
    quotas: DiskQuotas
    cache_bytes_max: int
    wall_ms: Callable[[], int]
    cleaners: Sequence[Callable[[float], None]] = ()
    is_settled: bool = True
    """Whether the last collection left no work: no idle blob was in its grace period, and none was compressed.

    If false, another collection is due soon.
    """
    clock: ClockJumpDetector = field(default_factory=ClockJumpDetector)
    _lock: trio.Lock = field(default_factory=trio.Lock)
    _freed: FreedBlobs = field(init=False)

    def __post_init__(self) -> None:
        self._freed = FreedBlobs(self.inventory)

    async def follow_freed_runs(self) -> None:
        """Delete the files of freed runs until cancelled. A collection removes any that were in use at that time."""
        handled: Mapping[str, NoteValue] = {}
        with self.changes.watch() as changes:
            while True:
                if (notes := self.inventory.replica.coterie.get_notes(FREED_TOPIC)) != handled:
                    handled = notes
                    await self._log_errors(self._remove_duplicate_logs)
                    await self._log_errors(self._remove_freed)
                await anext(changes)

    async def _remove_freed(self) -> None:
        async with self._lock:
            await self._evict(Eviction(await self._freed.find(), FREED_REASON))

    async def run(self) -> None:
        """Collect periodically until cancelled. Disk errors are logged, and the next collection retries."""
        # Take a baseline: the time may jump soon after boot.
        self.clock.is_steady(self.wall_ms() / 1000, trio.current_time())
        await self.scan()
        while True:
            await self._log_errors(partial(trio.to_thread.run_sync, self.blobs.allocate_reserve))
            with self.changes.watch() as changes:
                await trio.sleep(INTERVAL_S)
                await self._log_errors(self.collect)
                with trio.move_on_after(IDLE_INTERVAL_S if self.is_settled else 0):
                    while await anext(changes) is None:
                        pass

    async def scan(self) -> None:
        """Update the inventory's sizes. Disk errors are logged."""
        async with self._lock:
            await self._log_errors(self.inventory.scan)

    async def _log_errors(self, operation: Callable[[], Awaitable[object]]) -> None:
        try:
            with contain_errors():
                await operation()
        except UserError as error:
            log.warning("cannot delete the files of old runs", reason=error.message, remedy=error.hint)

    async def collect(self) -> None:
        """Run one collection. May raise UserError."""
        await self._remove_duplicate_logs()
        await self._remove_freed()
        listing = await self._remove_expired()
        cold = [blob for blob in listing.idle if blob.used_ms < self.wall_ms() - GRACE_PERIOD_MS]
        compressed = await trio.to_thread.run_sync(self._compress, [blob for blob in cold if blob.is_file])
        self.quotas.shrink(compressed)
        self.is_settled = len(cold) == len(listing.idle) and not compressed
        await self._remove_excess()  # Do this now, because compression may already have freed enough space.
        await self.inventory.remove_obsolete_attachments()

    async def _remove_expired(self) -> BlobListing:
        """Delete expired files, and return the listing from before the deletion."""
        async with self._lock:
            listing, now_ms, legacy_cutoff_ms = (
                await self.inventory.scan(),
                self.wall_ms(),
                self.inventory.get_legacy_cutoff_ms(),
            )
            days = self.inventory.compute_limits(listing.evictable).days
            is_steady = self.clock.is_steady(now_ms / 1000, trio.current_time())
            for eviction in plan_evictions(
                self._exclude_legacy(listing), RetentionLimits(days if is_steady else None, None), now_ms
            ):
                await self._evict(eviction)
            if days is not None and is_steady:
                cutoff_s = now_ms / 1000 - days * DAY_S
                self.quotas.refund(
                    await trio.to_thread.run_sync(self.logs.forget_old, legacy_cutoff_ms / 1000, cutoff_s)
                )
                for clean in self.cleaners:
                    await trio.to_thread.run_sync(clean, cutoff_s)
            return listing

    async def _remove_excess(self) -> None:
        """Evict spare copies, images and blobs until the size limits are met."""
        async with self._lock:
            listing, now_ms, caches = await self.inventory.scan(), self.wall_ms(), self.inventory.get_cache_blobs()
            if (spares := self.inventory.spares) is not None:
                await spares.trim(self.inventory.compute_spare_bytes_max(), self.blobs.has)
            if (images := self.inventory.images) is not None:
                await images.trim(self.inventory.compute_image_bytes_max())
            cache_blobs = [blob for blob in listing.stored if blob.cid in caches and blob.cid not in listing.attached]
            evicted = set(await self._evict_caches(cache_blobs, now_ms))
            candidates = [blob for blob in self._exclude_legacy(listing) if blob not in evicted]
            limits = RetentionLimits(None, self.inventory.compute_blob_limits(candidates).bytes_max)
            for eviction in plan_evictions(candidates, limits, now_ms, listing.cached):
                await self._evict(eviction)

    async def _evict_caches(self, blobs: Sequence[StoredBlob], now_ms: int) -> Sequence[StoredBlob]:
        """The caches of workflows and the `~/.cache` directories share one limit. Return the evicted blobs."""
        homes = self.inventory.home_caches
        caches: list[StoredBlob | HomeCache] = [*blobs, *(await homes.scan() if homes else ())]
        excess = select_least_recently_used(caches, self.cache_bytes_max, now_ms)
        if homes is not None:
            await homes.remove(cache for cache in excess if isinstance(cache, HomeCache))
        return await self._evict(
            Eviction([cache for cache in excess if isinstance(cache, StoredBlob)], SIZE_LIMIT_REASON)
        )

    def _exclude_legacy(self, listing: BlobListing) -> list[StoredBlob]:
        """Return the evictable blobs, except legacy blobs that are still exempt from retention."""
        legacy_cutoff_ms = self.inventory.get_legacy_cutoff_ms()
        return [blob for blob in listing.evictable if blob.used_ms >= legacy_cutoff_ms]

    async def free_space(self, target_bytes: int, *, dry_run: bool = False) -> list[Eviction]:
        """Evict everything that exceeds the limits, including legacy data, then more until `target_bytes` are freed.

        With `dry_run`, only return what would be evicted. May raise UserError.
        """
        async with self._lock:
            listing, now_ms = await self.inventory.scan(), self.wall_ms()
            limits = self.inventory.compute_blob_limits(listing.evictable)
            evictions = list(plan_evictions(listing.evictable, limits, now_ms, listing.cached))
            selected = {blob for eviction in evictions for blob in eviction.blobs}
            remaining = [blob for blob in listing.evictable if blob not in selected]
            lacking_bytes = target_bytes - sum(blob.bytes for blob in selected)
            additional = select_by_size_and_age(remaining, lacking_bytes, now_ms, listing.cached)
            evictions += [Eviction(additional, SIZE_LIMIT_REASON)] if additional else []
            if dry_run:
                return evictions
            evicted = [Eviction(await self._evict(eviction), eviction.reason) for eviction in evictions]
            self.inventory.release_legacy_data()  # Do this last, because the disk may have been too full to write to.
            return evicted

    async def _remove_duplicate_logs(self) -> None:
        """Delete the log files whose contents are now stored as blobs, according to the clock."""
        runs = self.inventory.replica.runs
        for run in filter(None, map(runs.get, self.logs.runs())):
            await trio.lowlevel.checkpoint()
            for task in run.specs:
                done = runs.get_result(run, task)
                if done is not None and done.op.log is not None and self.blobs.has(done.op.log):
                    files = self.logs.forget(run.id, task, done.op.attempt)
                    self.quotas.refund(files)  # Release 0.1.0 also counted these files against member quotas.

    async def _evict(self, eviction: Eviction) -> Sequence[StoredBlob]:
        if not eviction.blobs:
            return ()
        removal = BlobRemoval(self.wall_ms(), eviction.reason)
        evicted = await trio.to_thread.run_sync(self.blobs.evict, eviction.blobs, removal)
        self.quotas.refund(blob.cid for blob in evicted)
        await trio.to_thread.run_sync(self.blobs.vacuum)
        if evicted:
            size = format_binary_size(sum(blob.bytes for blob in evicted))
            log.info("deleted files of old runs", files=len(evicted), size=size, why=eviction.reason)
        return evicted

    def _compress(self, blobs: Iterable[StoredBlob]) -> list[StoredBlob]:
        """Compress blobs. After each blob, sleep for as long as its compression took, so that jobs get CPU time.

        Stop after COMPRESSION_S_MAX and leave the remainder to the next collection, because there may be many gigabytes
        after an upgrade.
        """
        compressed: list[StoredBlob] = []
        deadline = time.monotonic() + COMPRESSION_S_MAX
        for blob in blobs:
            trio.from_thread.check_cancelled()
            if (started := time.monotonic()) > deadline:
                break
            if (compressed_blob := self.blobs.compress(blob, trio.from_thread.check_cancelled)) is not None:
                compressed.append(compressed_blob)
            time.sleep(time.monotonic() - started)
        return compressed
