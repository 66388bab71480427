"""Lists the blobs on this disk, and determines which of them may be evicted."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

import structlog
import trio

from coterie.actions.runner.home_caches import HomeCaches
from coterie.actions.runner.images.image_space import ImageSpace
from coterie.actions.runner.job_images.store import JobImageStore
from coterie.actions.runner.spares import Spares
from coterie.cluster.retention.attached_blobs import AttachedBlob, find_attached_blobs
from coterie.cluster.retention.eviction import RetentionLimits
from coterie.cluster.retention.gc_roots import find_required_blobs
from coterie.cluster.retention.run_inputs import IndexBlobs, RunInputs
from coterie.formats.humanize import format_binary_size
from coterie.node.ports.blobs import Attachment, StoredBlob
from coterie.node.ports.events import Store
from coterie.node.store.blobs.attachments.store import AttachmentStore
from coterie.system.wall_clock import unix_ms
from coterie_protocols.encoding import Cid
from coterie_protocols.replica.queries.interface import ReplicaQueries

REMEDY: Final = (
    "run `coterie disk free` to apply the retention limits to them, or set `keep: all` to keep everything indefinitely"
)
LEGACY_RUNS_KEY: Final = "found-runs"
"""The metadata key that records how to treat runs from before an upgrade.

Its value is RETAIN until the owner opts in to retention, and PRUNE afterward. `store/blobs/blob_store.py` lists the
stored names.
"""
RETAIN: Final = "stay"
PRUNE: Final = "go"
SPARES_FREE_SHARE: Final = 0.25
"""The share of the free space that spare copies may use, whatever the limits. Jobs need the rest."""
IMAGES_SHARE: Final = 0.5
"""The share of the size limit that blobs cannot take from container images, which are slow to download again."""

log = structlog.get_logger(__name__)


class InventoryBlobs(IndexBlobs, Protocol):
    """The blob store operations that the inventory needs."""

    attachments: AttachmentStore

    def has(self, cid: Cid) -> bool:
        """Return whether the blob is stored. Thread-safe."""
        ...

    def list_blobs(self) -> list[StoredBlob]:
        """Return all stored blobs. Thread-safe."""
        ...

    def pin(self, cids: Iterable[Cid]) -> None:
        """Mark blobs as added by the owner of this machine, which exempts them from retention."""
        ...

    def get_pinned(self) -> frozenset[Cid]:
        """Return the blobs that the owner of this machine added."""
        ...

    def get_legacy_cutoff_ms(self) -> int | None:
        """Return the legacy cutoff: blobs last used before it are retained until the owner opts in to retention.

        Return 0 if there are no such blobs, or None before the first scan.
        """
        ...

    def set_legacy_cutoff(self, until_ms: int) -> None:
        """Store the legacy cutoff."""
        ...


class BlobListing(NamedTuple):
    """The blobs on disk: all `stored` blobs, the `evictable` ones, and the `idle` ones, which may be compressed."""

    stored: list[StoredBlob]
    evictable: list[StoredBlob]
    idle: list[StoredBlob]
    required: set[Cid]
    """The blobs that unfinished and kept runs, registered workflows and images need, whether stored or not."""
    attached: dict[Cid, AttachedBlob]
    """The blobs that are attached to a series in the clock, whether stored or not."""
    inputs: dict[Cid, AttachedBlob]
    """The inputs of items. Most machines lack most of them, and they need no second copy."""
    cached: set[Cid]
    """The blobs that are only inputs of lists that have succeeded. They are evicted first."""


@dataclass(slots=True)
class Inventory:
    """Classifies the stored blobs.

    `sources` returns the source trees of executions, `limits` computes the retention limits from the available disk
    space, and `clock_bytes` returns the size of the clock.
    """

    replica: ReplicaQueries
    store: Store
    blobs: InventoryBlobs
    sources: Callable[[], set[Cid]]
    limits: Callable[[int], RetentionLimits]
    free_bytes: Callable[[], int]
    clock_bytes: Callable[[], int] = lambda: 0
    is_configured: bool = False
    """Whether the owner configured the limits explicitly. If so, they also apply to data from an earlier release."""
    stored_bytes: int = 0
    """The total size of all blobs at the last scan."""
    legacy_bytes: int = 0
    """The size of the data left by an earlier release, which is retained until the owner opts in to retention."""
    started_ms: int = field(default_factory=unix_ms)
    spares: Spares | None = None
    """The spare copies of a running daemon."""
    home_caches: HomeCaches | None = None
    images: ImageSpace | None = None
    job_images: JobImageStore | None = None
    job_image_blobs: frozenset[Cid] = frozenset()
    """The layers and manifests of the images of labels at the last scan."""
    _evictable_bytes: int = 0
    _job_image_bytes: int = 0
    run_inputs: RunInputs = field(init=False)

    def __post_init__(self) -> None:
        self.run_inputs = RunInputs(self.replica, self.blobs)

    async def scan(self) -> BlobListing:
        """List and classify the stored blobs. May raise UserError."""
        required = await find_required_blobs(self.replica)
        # Attachments are read first. A blob that is attached later is also touched, so its grace period protects it.
        attachments = await trio.to_thread.run_sync(self.blobs.attachments.list_all)
        indexed = await self.run_inputs.list_attachments(self.replica.runs.all)
        attached = await find_attached_blobs(self.replica, attachments + indexed.source)
        inputs = await find_attached_blobs(self.replica, indexed.items)
        required |= {cid for cid, blob in attached.items() if blob.is_required}
        stored = await trio.to_thread.run_sync(self.blobs.list_blobs)
        now_ms = unix_ms()
        stored = [attached[blob.cid].adjust_age(blob, now_ms) if blob.cid in attached else blob for blob in stored]
        stored = [inputs[blob.cid].adjust_age(blob, now_ms) if blob.cid in inputs else blob for blob in stored]
        if self.images is not None:
            await self.images.scan()
        if self.blobs.get_legacy_cutoff_ms() is None:
            self._record_legacy_blobs(stored)
        if self.is_configured:
            self.release_legacy_data()
        if self.job_images is not None:
            layers = self.job_image_blobs = frozenset(self.job_images.read_index().blobs)
            required |= layers
            self._job_image_bytes = self.job_images.measure() + sum(blob.bytes for blob in stored if blob.cid in layers)
        needed = required | self.blobs.get_pinned() | {cid for cid, blob in inputs.items() if blob.is_required}
        sources, idle = self.sources(), [blob for blob in stored if blob.cid not in needed]
        evictable = [blob for blob in idle if blob.cid not in sources]
        self.stored_bytes = sum(blob.bytes for blob in stored)
        self._evictable_bytes = sum(blob.bytes for blob in evictable)
        legacy_cutoff_ms = self.get_legacy_cutoff_ms()
        runs_bytes = self.clock_bytes() if self.store.get_metadata(LEGACY_RUNS_KEY) == RETAIN else 0
        self.legacy_bytes = runs_bytes + sum(blob.bytes for blob in evictable if blob.used_ms < legacy_cutoff_ms)
        unattached = (blob.cid for blob in evictable if blob.cid in indexed.cached and blob.cid not in attached)
        cached = {cid for cid in unattached if not self.replica.coterie.references(cid)}
        return BlobListing(stored, evictable, idle, required, attached, inputs, cached)

    async def remove_obsolete_attachments(self) -> None:
        """Remove the attachments whose series has been pruned, or whose blob is gone and not required.

        A required blob that is gone stays attached, so that it is reported as lost. May raise UserError.
        """
        attachments = await trio.to_thread.run_sync(self.blobs.attachments.list_all)
        attached = await find_attached_blobs(self.replica, attachments)
        horizon_ms = self.replica.log.horizon_ms

        def is_needed(attachment: Attachment) -> bool:
            blob = attached.get(attachment.blob)
            if blob is not None and attachment.series in blob.series:
                return blob.is_required or self.blobs.has(attachment.blob)
            # A copy can arrive before the event that submits its run.
            return attachment.attached_ms >= horizon_ms and self.blobs.has(attachment.blob)

        if attachments:
            await trio.to_thread.run_sync(self.blobs.attachments.remove, attachments, is_needed)

    def compute_limits(self, evictable: Iterable[StoredBlob], kept_bytes: int = 0) -> RetentionLimits:
        """Return the retention limits, counting the space used by evictable blobs, images and spares as available.

        So do `kept_bytes`, for a caller that compares those with the limit.
        """
        return self.limits(self._measure_available() + kept_bytes + sum(blob.bytes for blob in evictable))

    def compute_blob_limits(self, evictable: Iterable[StoredBlob]) -> RetentionLimits:
        """Return the retention limits without the space that images use of their share."""
        days, bytes_max = self.compute_limits(evictable)
        return RetentionLimits(days, bytes_max and bytes_max - min(self._image_bytes, int(bytes_max * IMAGES_SHARE)))

    def compute_image_bytes_max(self) -> int | None:
        """Return the space for container images: what the images of jobs leave of the share that all images have.

        That share grows if the blobs leave more of the size limit.
        """
        bytes_max = self.limits(self._measure_available() + self._evictable_bytes).bytes_max
        bytes_max = bytes_max and max(int(bytes_max * IMAGES_SHARE), bytes_max - self._evictable_bytes)
        return bytes_max and max(0, bytes_max - self._job_image_bytes)

    def compute_spare_bytes_max(self) -> int:
        """Return the space for spare copies: what the blobs and images of the last scan leave of the size limit."""
        available = self._measure_available()
        bytes_max = self.limits(available + self._evictable_bytes).bytes_max
        share = int((available - self._image_bytes) * SPARES_FREE_SHARE)
        return share if bytes_max is None else max(0, min(share, bytes_max - self._evictable_bytes - self._image_bytes))

    @property
    def _image_bytes(self) -> int:
        return (self.images.size_bytes if self.images else 0) + self._job_image_bytes

    def _measure_available(self) -> int:
        return self.free_bytes() + (self.spares.size_bytes if self.spares else 0) + self._image_bytes

    def get_cache_blobs(self) -> set[Cid]:
        """Return the blobs that are used only as caches."""
        return {cache.blob for cache in self.replica.coterie.removable_caches}

    def get_legacy_cutoff_ms(self) -> int:
        """Return the time before which unused files are retained until the owner opts in to retention."""
        return self.blobs.get_legacy_cutoff_ms() or 0

    def release_legacy_data(self) -> None:
        """Apply the normal retention limits to the data left by an earlier release."""
        if self.blobs.get_legacy_cutoff_ms() != 0:
            self.blobs.set_legacy_cutoff(0)
        self.store.set_metadata(LEGACY_RUNS_KEY, PRUNE)  # Takes effect at the next startup.
        self.legacy_bytes = 0

    def _record_legacy_blobs(self, stored: Iterable[StoredBlob]) -> None:
        """Record the blobs left by an earlier release, before anything is evicted.

        Legacy blobs that nothing references are treated as added by the owner.
        """
        legacy = [blob for blob in stored if blob.used_ms < self.started_ms]
        in_use = self.get_cache_blobs() | self.sources()
        self.blobs.pin(
            blob.cid for blob in legacy if blob.cid not in in_use and not self.replica.coterie.references(blob.cid)
        )
        self.blobs.set_legacy_cutoff(self.started_ms if legacy else 0)
        if legacy and not self.is_configured:
            size = format_binary_size(sum(blob.bytes for blob in legacy))
            log.warning(
                "files from an earlier release are exempt from retention until you opt in", size=size, remedy=REMEDY
            )
