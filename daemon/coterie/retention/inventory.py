"""Lists what runs left on this disk, and which of it may go."""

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

REMEDY: Final = "`coterie disk free` lets them go by age like all others, the setting `keep: all` keeps all for good"
FOUND_RUNS_NOTE: Final = "found-runs"
"""The fate of old runs that an upgrade found in the clock: they STAY until the owner decides, or GO."""
STAY: Final = "stay"
GO: Final = "go"

log = structlog.get_logger(__name__)


class ListedBlobs(Protocol):
    """The blobs, as who looks at them sees them."""

    def kept(self) -> list[KeptBlob]:
        """All blobs that are here. May be called from threads."""
        ...

    def give(self, cids: Iterable[Cid]) -> None:
        """Notes that the owner of this machine handed these blobs over."""
        ...

    def given(self) -> frozenset[Cid]:
        """The blobs that the owner of this machine handed over."""
        ...

    def found_until_ms(self) -> int | None:
        """Blobs last used before this time stay until the owner decides; 0 for none, None before anybody looked."""
        ...

    def note_found(self, until_ms: int) -> None:
        """Notes that."""
        ...


class BlobsHere(NamedTuple):
    """The blobs on the disk: all, those that may go, and those that can be packed."""

    kept: list[KeptBlob]
    free: list[KeptBlob]
    idle: list[KeptBlob]


@dataclass(slots=True)
class Inventory:
    """`sources` are the trees of executions; `limits` turns the room that there is into bounds.

    `clock_bytes` tells the size of the clock.
    """

    replica: Replica
    store: Store
    blobs: ListedBlobs
    sources: Callable[[], set[Cid]]
    limits: Callable[[int], Limits]
    free_bytes: Callable[[], int]
    clock_bytes: Callable[[], int] = lambda: 0
    has_decided: bool = False
    """Has the owner set the limits? Then they count for what an earlier version left here, too."""
    kept_bytes: int = 0
    """The room that all blobs take, as of the last look."""
    found_bytes: int = 0
    """The size of the files that such a version left here; they stay until the owner decides."""
    started_ms: int = field(default_factory=unix_ms)

    async def look(self) -> BlobsHere:
        """Lists what is here now. Raises UserError."""
        needed = await needed_blobs(self.replica)
        kept = await trio.to_thread.run_sync(self.blobs.kept)
        if self.blobs.found_until_ms() is None:
            self._note_found(kept)
        if self.has_decided:
            self.decide()
        needed |= self.blobs.given()
        sources, idle = self.sources(), [blob for blob in kept if blob.cid not in needed]
        free = [blob for blob in idle if blob.cid not in sources]
        self.kept_bytes = sum(blob.bytes for blob in kept)
        found_ms = self.found_ms()
        runs_bytes = self.clock_bytes() if self.store.noted(FOUND_RUNS_NOTE) == STAY else 0
        self.found_bytes = runs_bytes + sum(blob.bytes for blob in free if blob.used_ms < found_ms)
        return BlobsHere(kept, free, idle)

    def limits_for(self, free: Iterable[KeptBlob]) -> Limits:
        """The bounds of what nothing needs."""
        return self.limits(self.free_bytes() + sum(blob.bytes for blob in free))

    def caches(self) -> set[Cid]:
        """The blobs that are caches and nothing else."""
        return {cache.blob for cache in self.replica.coterie.removable_caches}

    def found_ms(self) -> int:
        """Files that were last used before this time stay until the owner decides."""
        return self.blobs.found_until_ms() or 0

    def decide(self) -> None:
        """The owner has decided: what an earlier version left goes like everything else from now on."""
        if self.blobs.found_until_ms() != 0:
            self.blobs.note_found(0)
        self.store.note(FOUND_RUNS_NOTE, GO)  # from the next start on
        self.found_bytes = 0

    def _note_found(self, kept: Iterable[KeptBlob]) -> None:
        """Notes what an earlier version left, before anything is ever removed. Of that, what no event names the owner
        handed over."""
        found = [blob for blob in kept if blob.used_ms < self.started_ms]
        others = self.caches() | self.sources()
        self.blobs.give(
            blob.cid for blob in found if blob.cid not in others and not self.replica.coterie.references(blob.cid)
        )
        self.blobs.note_found(self.started_ms if found else 0)
        if found and not self.has_decided:
            size = size_text(sum(blob.bytes for blob in found))
            log.warning("files of earlier runs stay until you decide", size=size, remedy=REMEDY)
