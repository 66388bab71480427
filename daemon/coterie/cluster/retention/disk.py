"""The service behind `coterie disk`: reports disk usage and frees space."""

import os
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.home_caches import HOME_CACHES_DIR, HomeCache
from coterie.actions.runner.spares import SPARES_DIR
from coterie.cluster.repair.views import SingleCopiesView
from coterie.cluster.retention.blob_references import BlobReference, find_blob_references, list_attached_references
from coterie.cluster.retention.collector import BlobCollector
from coterie.cluster.retention.eviction import RetentionLimits, select_least_recently_used
from coterie.cluster.retention.feature_stores import FeatureStore
from coterie.cluster.retention.gc_roots import list_pinned_runs
from coterie.cluster.retention.inventory import Inventory
from coterie.cluster.retention.undelivered import measure_undelivered
from coterie.cluster.retention.views import DiskView, FreedView, GoneView, PartView, WorkflowSizeView
from coterie.formats.humanize import format_binary_size
from coterie.node.peer.worker_tasks import SINGLETON_RUN_PREFIX
from coterie.node.ports.blobs import StoredBlob
from coterie.sandbox.processes.limits import measure_tree
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid

WORKFLOWS_SHOWN: Final = 10
USER_BLOBS: Final = "uploaded blobs"
UNREFERENCED: Final = "others"
CACHES: Final = "caches"
HOME_CACHES: Final = "~/.cache of commands"
IMAGES: Final = "container images"
IMAGE_LAYERS: Final = "layers of labels' images"
_IMAGE_LIMIT: Final = "until no label or unfinished run has them"
_BLOB_DIRECTORIES: Final = ("blobs", "logs")
"""The directories whose contents are reported by kind of blob."""
_CATEGORIES: Final[Mapping[str, tuple[str, str]]] = {
    "coterie.db": ("clock", ""),
    "engine.db": ("executions", "engine_keep_days, engine_keep_bytes"),
    "executions": ("executions", "engine_keep_days, engine_keep_bytes"),
    "work": ("running jobs", "job_disk"),
    HOME_CACHES_DIR: (HOME_CACHES, "cache_bytes_max, together with the other caches"),
    "actions": ("downloaded actions", "the latest versions of each"),
    "images": (IMAGES, "`disk` in the `keep` setting; images for 14 days, and layers for 7"),
    "job-images": ("images of labels", _IMAGE_LIMIT),
    "job-state": ("state of jobs", "until the job succeeds, or else the `keep` setting"),
    "mirrors": ("repository mirrors", "`days` in the `keep` setting"),
    "local": ("runs of `coterie run`", "the last 20"),
    "local-work": ("runs of `coterie run`", "the last 20"),
}
"""The category and limit of each other entry in the data directory. Entries that are not listed are small."""
OTHER_FILES: Final = "other files"
SPARE_COPIES: Final = "spare copies"


@dataclass(slots=True)
class DiskService:
    """Measures the data directory, and frees space through `collector`."""

    data_dir: Path
    inventory: Inventory
    collector: BlobCollector
    measure_single_copies: Callable[[], Awaitable[SingleCopiesView]] | None = None
    stores: Sequence[FeatureStore] = ()

    async def measure_usage(self) -> DiskView:
        """Measure the disk usage by kind of data and by workflow."""
        inventory = self.inventory
        references, listing = await find_blob_references(inventory.store.replay()), await inventory.scan()
        references = list_attached_references(listing.inputs | listing.attached) | references
        limits = inventory.compute_limits(listing.evictable)
        directories = await trio.to_thread.run_sync(_measure_directories, self.data_dir)
        return DiskView(
            data_dir=str(self.data_dir),
            free_bytes=inventory.free_bytes(),
            days=limits.days,
            bytes_max=limits.bytes_max,
            parts=(*self._summarize_blobs(listing.stored, references, _format_limits(limits)), *directories),
            workflows=tuple(self._summarize_workflows(listing.stored, references)),
            kept_runs=tuple(run.id for run in list_pinned_runs(inventory.replica)),
            found_bytes=inventory.legacy_bytes,
            single_copies=await self.measure_single_copies() if self.measure_single_copies else None,
            undelivered=tuple(await measure_undelivered(inventory.replica, listing)),
        )

    def _summarize_blobs(
        self, blobs: Iterable[StoredBlob], references: Mapping[Cid, BlobReference], limit_text: str
    ) -> Iterator[PartView]:
        user_blobs = self.inventory.blobs.get_pinned()
        sizes, counts = Counter[str](), Counter[str]()
        for blob in blobs:
            reference = references.get(blob.cid)
            kind: str = USER_BLOBS if blob.cid in user_blobs else UNREFERENCED if reference is None else reference.kind
            kind = IMAGE_LAYERS if blob.cid in self.inventory.job_image_blobs else kind
            sizes[kind] += blob.bytes
            counts[kind] += 1
        limit_texts = {USER_BLOBS: "", CACHES: f"{limit_text}, {_format_size_limit(self.collector.cache_bytes_max)}"}
        limit_texts[IMAGE_LAYERS] = "until no label, unfinished run or pinned run has them"
        for kind, size in sizes.most_common():
            yield PartView(kind, size, limit_texts.get(kind, limit_text), counts[kind])

    def _summarize_workflows(
        self, blobs: Iterable[StoredBlob], references: Mapping[Cid, BlobReference]
    ) -> Iterator[WorkflowSizeView]:
        sizes = Counter[str]()
        for blob in blobs:
            if (reference := references.get(blob.cid)) is not None:
                sizes[reference.workflow or self._get_workflow_name(reference.run)] += blob.bytes
        for workflow, size in sizes.most_common(WORKFLOWS_SHOWN):
            if workflow and not workflow.startswith(SINGLETON_RUN_PREFIX):
                yield WorkflowSizeView(workflow, size)

    def _get_workflow_name(self, id_: RunId | None) -> str:
        run = None if id_ is None else self.inventory.replica.runs.get(id_)
        return "" if run is None or run.origin is None else run.origin.workflow

    async def free(self, target_bytes: int, dry_run: bool) -> FreedView:
        """Free disk space now. May raise UserError."""
        spares = await self._free_spares(target_bytes, dry_run)
        images = await self._free_images(target_bytes - spares.bytes, dry_run)
        target_bytes -= spares.bytes + images.bytes
        homes = await self._free_home_caches(target_bytes, dry_run)
        evictions = await self.collector.free_space(max(0, target_bytes - homes.bytes), dry_run=dry_run)
        views = [
            GoneView(len(eviction.blobs), sum(blob.bytes for blob in eviction.blobs), eviction.reason)
            for eviction in evictions
        ]
        views = [homes, *views]
        for store in self.stores:
            sizes = await store.free(target_bytes - sum(view.bytes for view in views), dry_run=dry_run)
            views.append(GoneView(len(sizes), sum(sizes), "saved by jobs of finished runs"))
        return FreedView(tuple(view for view in (spares, images, *views) if view.files))

    async def _free_spares(self, target_bytes: int, dry_run: bool) -> GoneView:
        sizes: Collection[int] = ()
        if (spares := self.inventory.spares) is not None:
            await self.inventory.scan()
            bytes_max = min(self.inventory.compute_spare_bytes_max(), spares.size_bytes - target_bytes)
            sizes = spares.select_excess(bytes_max).values()
            if not dry_run:
                await spares.trim(bytes_max)
        return GoneView(len(sizes), sum(sizes), f"kept as {SPARE_COPIES}")

    async def _free_home_caches(self, target_bytes: int, dry_run: bool) -> GoneView:
        excess: Collection[HomeCache] = ()
        if (homes := self.inventory.home_caches) is not None:
            caches = await homes.scan()
            bytes_max = min(self.collector.cache_bytes_max, sum(cache.bytes for cache in caches) - target_bytes)
            excess = select_least_recently_used(caches, bytes_max, self.collector.wall_ms())
            if not dry_run:
                await homes.remove(excess)
        return GoneView(len(excess), sum(cache.bytes for cache in excess), f"kept as {HOME_CACHES}")

    async def _free_images(self, target_bytes: int, dry_run: bool) -> GoneView:
        sizes: Collection[int] = ()
        if (images := self.inventory.images) is not None:
            await self.inventory.scan()
            bytes_max, remaining = self.inventory.compute_image_bytes_max(), images.size_bytes - max(0, target_bytes)
            sizes = await images.trim(remaining if bytes_max is None else min(bytes_max, remaining), dry_run=dry_run)
        return GoneView(len(sizes), sum(sizes), f"kept as {IMAGES}")


def _format_limits(limits: RetentionLimits) -> str:
    days = "" if limits.days is None else f"{limits.days:g} {'day' if limits.days == 1 else 'days'}"
    return ", ".join(filter(None, (days, _format_size_limit(limits.bytes_max))))


def _format_size_limit(size: int | None) -> str:
    return "" if size is None else f"at most {format_binary_size(size)}"


def _measure_directories(data_dir: Path) -> list[PartView]:
    sizes, limit_texts = Counter[str](), dict[str, str]()
    for entry in os.scandir(data_dir):
        if entry.name not in _BLOB_DIRECTORIES:
            name, limit_text = _CATEGORIES.get(entry.name.removesuffix("-wal").removesuffix("-shm"), (OTHER_FILES, ""))
            with suppress(FileNotFoundError):  # The entry was just deleted, or is a dangling symlink.
                sizes[name] += measure_tree(entry.path) if entry.is_dir() else entry.stat().st_size
                limit_texts[name] = limit_text
    if spare_bytes := measure_tree(str(data_dir / "work" / SPARES_DIR)):
        sizes -= Counter({_CATEGORIES["work"][0]: spare_bytes})
        sizes[SPARE_COPIES], limit_texts[SPARE_COPIES] = spare_bytes, "what other files leave of the `keep` setting"
    return [PartView(name, size, limit_texts[name]) for name, size in sizes.most_common()]
