"""Lists the blobs on this disk, and determines which of them may be evicted."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

import structlog
import trio

from coterie.ports.blobs import KeptBlob
from coterie.ports.events import Store
from coterie.retention.choosing import Limits
from coterie.retention.needed import needed_blobs
from coterie.sandbox.processes.limits import size_text
from coterie.system.wall_clock import unix_ms
from coterie_protocols.encoding import Cid
from coterie_protocols.replica.replica import Replica

REMEDY: Final = (
    "run `coterie disk free` to apply the retention limits to them, or set `keep: all` to keep everything indefinitely"
)
FOUND_RUNS_NOTE: Final = "found-runs"
"""The metadata key for runs from before an upgrade. It is RETAIN until the owner opts in to retention, then PRUNE."""
STAY: Final = "stay"
GO: Final = "go"

log = structlog.get_logger(__name__)


class ListedBlobs(Protocol):
    """The blob store operations that the inventory needs."""

    def kept(self) -> list[KeptBlob]:
        """Return all stored blobs. Thread-safe."""
        ...

    def give(self, cids: Iterable[Cid]) -> None:
        """Mark blobs as added by the owner of this machine, which exempts them from retention."""
        ...

    def given(self) -> frozenset[Cid]:
        """Return the blobs that the owner of this machine added."""
        ...

    def found_until_ms(self) -> int | None:
        """Return the legacy cutoff: blobs last used before it are retained until the owner opts in to retention.

        Return 0 if there are no such blobs, or None before the first scan.
        """
        ...

    def note_found(self, until_ms: int) -> None:
        """Store the legacy cutoff."""
        ...


class BlobsHere(NamedTuple):
    """The blobs on disk: all `stored` blobs, the `evictable` ones, and the `idle` ones, which may be compressed."""

    kept: list[KeptBlob]
    free: list[KeptBlob]
    idle: list[KeptBlob]


@dataclass(slots=True)
class Inventory:
    """Classifies the stored blobs.

    `sources` returns the source trees of executions, `limits` computes the retention limits from the available disk
    space, and `clock_bytes` returns the size of the clock.
    """

    replica: Replica
    store: Store
    blobs: ListedBlobs
    sources: Callable[[], set[Cid]]
    limits: Callable[[int], Limits]
    free_bytes: Callable[[], int]
    clock_bytes: Callable[[], int] = lambda: 0
    has_decided: bool = False
    """Whether the owner configured the limits explicitly. If so, they also apply to data from an earlier release."""
    kept_bytes: int = 0
    """The total size of all blobs at the last scan."""
    found_bytes: int = 0
    """The size of the data left by an earlier release, which is retained until the owner opts in to retention."""
    started_ms: int = field(default_factory=unix_ms)

    async def look(self) -> BlobsHere:
        """List and classify the stored blobs. May raise UserError."""
        needed = await needed_blobs(self.replica)
        stored = await trio.to_thread.run_sync(self.blobs.kept)
        if self.blobs.found_until_ms() is None:
            self._note_found(stored)
        if self.has_decided:
            self.decide()
        needed |= self.blobs.given()
        sources, idle = self.sources(), [blob for blob in stored if blob.cid not in needed]
        evictable = [blob for blob in idle if blob.cid not in sources]
        self.kept_bytes = sum(blob.bytes for blob in stored)
        legacy_cutoff_ms = self.found_ms()
        runs_bytes = self.clock_bytes() if self.store.noted(FOUND_RUNS_NOTE) == STAY else 0
        self.found_bytes = runs_bytes + sum(blob.bytes for blob in evictable if blob.used_ms < legacy_cutoff_ms)
        return BlobsHere(stored, evictable, idle)

    def limits_for(self, evictable: Iterable[KeptBlob]) -> Limits:
        """Return the retention limits, counting the space used by evictable blobs as available."""
        return self.limits(self.free_bytes() + sum(blob.bytes for blob in evictable))

    def caches(self) -> set[Cid]:
        """Return the blobs that are used only as caches."""
        return {cache.blob for cache in self.replica.coterie.removable_caches}

    def found_ms(self) -> int:
        """Return the time before which unused files are retained until the owner opts in to retention."""
        return self.blobs.found_until_ms() or 0

    def decide(self) -> None:
        """Apply the normal retention limits to the data left by an earlier release."""
        if self.blobs.found_until_ms() != 0:
            self.blobs.note_found(0)
        self.store.note(FOUND_RUNS_NOTE, GO)  # Takes effect at the next startup.
        self.found_bytes = 0

    def _note_found(self, stored: Iterable[KeptBlob]) -> None:
        """Record the blobs left by an earlier release, before anything is evicted.

        Legacy blobs that nothing references are treated as added by the owner.
        """
        legacy = [blob for blob in stored if blob.used_ms < self.started_ms]
        in_use = self.caches() | self.sources()
        self.blobs.give(
            blob.cid for blob in legacy if blob.cid not in in_use and not self.replica.coterie.references(blob.cid)
        )
        self.blobs.note_found(self.started_ms if legacy else 0)
        if legacy and not self.has_decided:
            size = size_text(sum(blob.bytes for blob in legacy))
            log.warning(
                "files from an earlier release are exempt from retention until you opt in", size=size, remedy=REMEDY
            )
