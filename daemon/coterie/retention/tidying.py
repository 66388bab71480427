"""Enforces the retention limits: compresses idle blobs, and evicts expired and excess blobs."""

import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

import structlog
import trio

from coterie.peer.disk_quotas import DiskQuotas
from coterie.ports.blobs import KeptBlob, Removal
from coterie.retention.choosing import (
    DAY_S,
    FRESH_MS,
    TO_MAKE_ROOM,
    Choice,
    Limits,
    SteadyClock,
    choose,
    largest,
    longest_unused,
)
from coterie.retention.inventory import BlobsHere, Inventory
from coterie.sandbox.processes.limits import size_text
from coterie.system.changes import Changes
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError

EVERY_S: Final = 300.0
"""The interval between collections while runs are changing, and the delay before the first collection.

The initial delay keeps startup fast, and the system time may still be wrong just after boot.
"""
IDLE_S: Final = 86_400.0
"""The interval between collections when nothing changes, since files still expire."""
PACKING_S_MAX: Final = 300.0

log = structlog.get_logger(__name__)


class TidyBlobs(Protocol):
    """The blob store operations that the collector needs. All methods are thread-safe."""

    def pack(self, blob: KeptBlob, checkpoint: Callable[[], None]) -> KeptBlob | None:
        """Compress a blob unless it has been used since it was listed, and return its entry with the new size."""
        ...

    def let_go(self, blobs: Sequence[KeptBlob], removal: Removal) -> list[KeptBlob]:
        """Delete the blobs that have not been used since they were listed, and return them."""
        ...

    def give_back(self) -> None:
        """Return the space of deleted blobs to the file system."""
        ...

    def has(self, cid: Cid) -> bool:
        """Return whether the complete blob is stored locally."""
        ...


class TidyLogs(Protocol):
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
class Tidying:
    """Evicts and compresses the blobs that `inventory` lists.

    Each of the `cleaners` deletes other recoverable data that has not been used since the given Unix time.
    """

    inventory: Inventory
    changes: Changes[RunId | None]
    blobs: TidyBlobs
    logs: TidyLogs
    quotas: DiskQuotas
    cache_bytes_max: int
    wall_ms: Callable[[], int]
    others: Sequence[Callable[[float], None]] = ()
    all_cool: bool = True
    """Whether the last collection found no recently used blobs and compressed none. If not, another is due soon."""
    clock: SteadyClock = field(default_factory=SteadyClock)
    _turn: trio.Lock = field(default_factory=trio.Lock)

    async def run(self) -> None:
        """Collect periodically until cancelled. Disk errors are logged, and the next collection retries."""
        # Take a baseline: the time may jump soon after boot.
        self.clock.is_steady(self.wall_ms() / 1000, trio.current_time())
        await self._try(self.inventory.look)
        while True:
            with self.changes.watch() as changes:
                await trio.sleep(EVERY_S)
                await self._try(self.tidy)
                with trio.move_on_after(IDLE_S if self.all_cool else 0):
                    while await anext(changes) is None:
                        pass

    async def _try(self, operation: Callable[[], Awaitable[object]]) -> None:
        try:
            await operation()
        except UserError as error:
            log.warning("cannot delete the files of old runs", reason=error.message, remedy=error.hint)

    async def tidy(self) -> None:
        """Run one collection. May raise UserError."""
        await self._forget_doubles()
        listing = await self._remove_old()
        cold = [blob for blob in listing.idle if blob.used_ms < self.wall_ms() - FRESH_MS]
        compressed = await trio.to_thread.run_sync(self._pack, [blob for blob in cold if blob.is_file])
        self.quotas.shrink(compressed)
        self.all_cool = len(cold) == len(listing.idle) and not compressed
        await self._remove_excess()  # Do this last, because compression may already have freed enough space.

    async def _remove_old(self) -> BlobsHere:
        """Delete expired files, and return the listing from before the deletion."""
        async with self._turn:
            listing, now_ms, legacy_cutoff_ms = await self.inventory.look(), self.wall_ms(), self.inventory.found_ms()
            days = self.inventory.limits_for(listing.free).days
            is_steady = self.clock.is_steady(now_ms / 1000, trio.current_time())
            for eviction in choose(self._decided(listing), Limits(days if is_steady else None, None), now_ms):
                await self._let_go(eviction)
            if days is not None and is_steady:
                cutoff_s = now_ms / 1000 - days * DAY_S
                self.quotas.forget(
                    await trio.to_thread.run_sync(self.logs.forget_old, legacy_cutoff_ms / 1000, cutoff_s)
                )
                for clean in self.others:
                    await trio.to_thread.run_sync(clean, cutoff_s)
            return listing

    async def _remove_excess(self) -> None:
        """Evict blobs until the size limits are met."""
        async with self._turn:
            listing, now_ms, caches = await self.inventory.look(), self.wall_ms(), self.inventory.caches()
            cache_blobs = [blob for blob in listing.kept if blob.cid in caches]
            evicted = set(
                await self._let_go(Choice(longest_unused(cache_blobs, self.cache_bytes_max, now_ms), TO_MAKE_ROOM))
            )
            candidates = [blob for blob in self._decided(listing) if blob not in evicted]
            for eviction in choose(candidates, Limits(None, self.inventory.limits_for(candidates).bytes_max), now_ms):
                await self._let_go(eviction)

    def _decided(self, listing: BlobsHere) -> list[KeptBlob]:
        """Return the evictable blobs, except legacy blobs that are still exempt from retention."""
        legacy_cutoff_ms = self.inventory.found_ms()
        return [blob for blob in listing.free if blob.used_ms >= legacy_cutoff_ms]

    async def make_room(self, target_bytes: int, *, try_only: bool = False) -> list[Choice]:
        """Evict everything that exceeds the limits, including legacy data, then more until `target_bytes` are freed.

        With `dry_run`, only return what would be evicted. May raise UserError.
        """
        async with self._turn:
            listing, now_ms = await self.inventory.look(), self.wall_ms()
            evictions = list(choose(listing.free, self.inventory.limits_for(listing.free), now_ms))
            selected = {blob for eviction in evictions for blob in eviction.blobs}
            remaining = [blob for blob in listing.free if blob not in selected]
            additional = largest(remaining, target_bytes - sum(blob.bytes for blob in selected), now_ms)
            evictions += [Choice(additional, TO_MAKE_ROOM)] if additional else []
            if try_only:
                return evictions
            evicted = [Choice(await self._let_go(eviction), eviction.why) for eviction in evictions]
            self.inventory.decide()  # Do this last, because the disk may have been too full to write to.
            return evicted

    async def _forget_doubles(self) -> None:
        """Delete the log files whose contents are now stored as blobs, according to the clock."""
        runs = self.inventory.replica.runs
        for run in filter(None, map(runs.get, self.logs.runs())):
            await trio.lowlevel.checkpoint()
            for task in run.specs:
                done = runs.result(run, task)
                if done is not None and done.op.log is not None and self.blobs.has(done.op.log):
                    files = self.logs.forget(run.id, task, done.op.attempt)
                    self.quotas.forget(files)  # Release 0.1.0 also counted these files against member quotas.

    async def _let_go(self, eviction: Choice) -> Sequence[KeptBlob]:
        if not eviction.blobs:
            return ()
        removal = Removal(self.wall_ms(), eviction.why)
        evicted = await trio.to_thread.run_sync(self.blobs.let_go, eviction.blobs, removal)
        self.quotas.forget(blob.cid for blob in evicted)
        await trio.to_thread.run_sync(self.blobs.give_back)
        if evicted:
            size = size_text(sum(blob.bytes for blob in evicted))
            log.info("deleted files of old runs", files=len(evicted), size=size, why=eviction.why)
        return evicted

    def _pack(self, blobs: Iterable[KeptBlob]) -> list[KeptBlob]:
        """Compress blobs, sleeping for as long as each one took, so that jobs get CPU time.

        Stop after COMPRESSION_S_MAX and leave the remainder to the next collection, because there may be many gigabytes
        after an upgrade.
        """
        compressed: list[KeptBlob] = []
        deadline = time.monotonic() + PACKING_S_MAX
        for blob in blobs:
            trio.from_thread.check_cancelled()
            if (started := time.monotonic()) > deadline:
                break
            if (compressed_blob := self.blobs.pack(blob, trio.from_thread.check_cancelled)) is not None:
                compressed.append(compressed_blob)
            time.sleep(time.monotonic() - started)
        return compressed
