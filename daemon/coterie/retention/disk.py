"""The service behind `coterie disk`: reports disk usage and frees space."""

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.ports.blobs import KeptBlob
from coterie.retention.choosing import Limits
from coterie.retention.inventory import Inventory
from coterie.retention.named import Named, named_blobs
from coterie.retention.needed import kept_runs
from coterie.retention.tidying import Tidying
from coterie.retention.views import DiskView, FreedView, GoneView, PartView, WorkflowSizeView
from coterie.sandbox.processes.limits import size_of_tree, size_text
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid

WORKFLOWS_SHOWN: Final = 10
GIVEN: Final = "uploaded blobs"
UNNAMED: Final = "others"
CACHES: Final = "caches"
_BLOBS: Final = ("blobs", "logs")
"""The directories whose contents are reported by kind of blob."""
_FOLDERS: Final[Mapping[str, tuple[str, str]]] = {
    "coterie.db": ("clock", ""),
    "engine.db": ("executions", "engine_keep_days, engine_keep_bytes"),
    "executions": ("executions", "engine_keep_days, engine_keep_bytes"),
    "work": ("running jobs", "job_disk"),
    "actions": ("downloaded actions", "the latest versions of each"),
    "mirrors": ("repository mirrors", "`days` in the `keep` setting"),
    "local": ("runs of `coterie run`", "the last 20"),
    "local-work": ("runs of `coterie run`", "the last 20"),
}
"""The category and limit of each other entry in the data directory. Entries that are not listed are small."""
REST: Final = "other files"


@dataclass(slots=True)
class Disk:
    """Measures the data directory, and frees space through `collector`."""

    data_dir: Path
    inventory: Inventory
    tidying: Tidying

    async def usage(self) -> DiskView:
        """Measure the disk usage by kind of data and by workflow."""
        inventory = self.inventory
        references, listing = await named_blobs(inventory.store.replay()), await inventory.look()
        limits = inventory.limits_for(listing.free)
        directories = await trio.to_thread.run_sync(_folders_of, self.data_dir)
        return DiskView(
            data_dir=str(self.data_dir),
            free_bytes=inventory.free_bytes(),
            days=limits.days,
            bytes_max=limits.bytes_max,
            parts=(*self._blobs(listing.kept, references, _in_words(limits)), *directories),
            workflows=tuple(self._workflows(listing.kept, references)),
            kept_runs=tuple(run.id for run in kept_runs(inventory.replica)),
            found_bytes=inventory.found_bytes,
        )

    def _blobs(self, blobs: Iterable[KeptBlob], references: Mapping[Cid, Named], limit_text: str) -> Iterator[PartView]:
        user_blobs = self.inventory.blobs.given()
        sizes, counts = Counter[str](), Counter[str]()
        for blob in blobs:
            reference = references.get(blob.cid)
            kind: str = GIVEN if blob.cid in user_blobs else UNNAMED if reference is None else reference.kind
            sizes[kind] += blob.bytes
            counts[kind] += 1
        limit_texts = {GIVEN: "", CACHES: f"{limit_text}, {_at_most(self.tidying.cache_bytes_max)}"}
        for kind, size in sizes.most_common():
            yield PartView(kind, size, limit_texts.get(kind, limit_text), counts[kind])

    def _workflows(self, blobs: Iterable[KeptBlob], references: Mapping[Cid, Named]) -> Iterator[WorkflowSizeView]:
        sizes = Counter[str]()
        for blob in blobs:
            if (reference := references.get(blob.cid)) is not None:
                sizes[reference.workflow or self._workflow_of(reference.run)] += blob.bytes
        for workflow, size in sizes.most_common(WORKFLOWS_SHOWN):
            if workflow:
                yield WorkflowSizeView(workflow, size)

    def _workflow_of(self, id_: RunId | None) -> str:
        run = None if id_ is None else self.inventory.replica.runs.get(id_)
        return "" if run is None or run.origin is None else run.origin.workflow

    async def free(self, target_bytes: int, try_only: bool) -> FreedView:
        """Free disk space now. May raise UserError."""
        evictions = await self.tidying.make_room(target_bytes, try_only=try_only)
        views = [
            GoneView(len(eviction.blobs), sum(blob.bytes for blob in eviction.blobs), eviction.why)
            for eviction in evictions
        ]
        return FreedView(tuple(eviction for eviction in views if eviction.files))


def _in_words(limits: Limits) -> str:
    days = "" if limits.days is None else f"{limits.days:g} {'day' if limits.days == 1 else 'days'}"
    return ", ".join(filter(None, (days, _at_most(limits.bytes_max))))


def _at_most(size: int | None) -> str:
    return "" if size is None else f"at most {size_text(size)}"


def _folders_of(data_dir: Path) -> list[PartView]:
    sizes, limit_texts = Counter[str](), dict[str, str]()
    for entry in os.scandir(data_dir):
        if entry.name not in _BLOBS:
            name, limit_text = _FOLDERS.get(entry.name.removesuffix("-wal").removesuffix("-shm"), (REST, ""))
            with suppress(FileNotFoundError):  # The entry was just deleted, or is a dangling symlink.
                sizes[name] += size_of_tree(entry.path) if entry.is_dir() else entry.stat().st_size
                limit_texts[name] = limit_text
    return [PartView(name, size, limit_texts[name]) for name, size in sizes.most_common()]
