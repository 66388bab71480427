"""Answers what the owner of a machine asks about its disk."""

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
GIVEN: Final = "blobs of yours"
UNNAMED: Final = "others"
CACHES: Final = "caches"
_BLOBS: Final = ("blobs", "logs")
"""The folders whose files are counted by what they are."""
_FOLDERS: Final[Mapping[str, tuple[str, str]]] = {
    "coterie.db": ("clock", ""),
    "engine.db": ("executions", "engine_keep_days, engine_keep_bytes"),
    "executions": ("executions", "engine_keep_days, engine_keep_bytes"),
    "work": ("jobs that run", "job_disk"),
    "actions": ("fetched actions", "the last versions of each"),
    "mirrors": ("copies of repositories", "`days` of the setting keep"),
    "local": ("runs of `coterie run`", "the last 20"),
    "local-work": ("runs of `coterie run`", "the last 20"),
}
"""Other names in the data directory, each with what it is and what bounds it; what is not here is small."""
REST: Final = "all else"


@dataclass(slots=True)
class Disk:
    """Looks at the data directory, and at what `tidying` may remove of it."""

    data_dir: Path
    inventory: Inventory
    tidying: Tidying

    async def usage(self) -> DiskView:
        """Measures the use of the disk."""
        inventory = self.inventory
        named, here = await named_blobs(inventory.store.replay()), await inventory.look()
        limits = inventory.limits_for(here.free)
        folders = await trio.to_thread.run_sync(_folders_of, self.data_dir)
        return DiskView(
            data_dir=str(self.data_dir),
            free_bytes=inventory.free_bytes(),
            days=limits.days,
            bytes_max=limits.bytes_max,
            parts=(*self._blobs(here.kept, named, _in_words(limits)), *folders),
            workflows=tuple(self._workflows(here.kept, named)),
            kept_runs=tuple(run.id for run in kept_runs(inventory.replica)),
            found_bytes=inventory.found_bytes,
        )

    def _blobs(self, kept: Iterable[KeptBlob], named: Mapping[Cid, Named], bound: str) -> Iterator[PartView]:
        given = self.inventory.blobs.given()
        sizes, counts = Counter[str](), Counter[str]()
        for blob in kept:
            known = named.get(blob.cid)
            kind: str = GIVEN if blob.cid in given else UNNAMED if known is None else known.kind
            sizes[kind] += blob.bytes
            counts[kind] += 1
        bounds = {GIVEN: "", CACHES: f"{bound}, {_at_most(self.tidying.cache_bytes_max)}"}
        for kind, size in sizes.most_common():
            yield PartView(kind, size, bounds.get(kind, bound), counts[kind])

    def _workflows(self, kept: Iterable[KeptBlob], named: Mapping[Cid, Named]) -> Iterator[WorkflowSizeView]:
        sizes = Counter[str]()
        for blob in kept:
            if (each := named.get(blob.cid)) is not None:
                sizes[each.workflow or self._workflow_of(each.run)] += blob.bytes
        for workflow, size in sizes.most_common(WORKFLOWS_SHOWN):
            if workflow:
                yield WorkflowSizeView(workflow, size)

    def _workflow_of(self, id_: RunId | None) -> str:
        run = None if id_ is None else self.inventory.replica.runs.get(id_)
        return "" if run is None or run.origin is None else run.origin.workflow

    async def free(self, bytes_wanted: int, try_only: bool) -> FreedView:
        """Makes room now. Raises UserError."""
        choices = await self.tidying.make_room(bytes_wanted, try_only=try_only)
        told = [GoneView(len(each.blobs), sum(blob.bytes for blob in each.blobs), each.why) for each in choices]
        return FreedView(tuple(each for each in told if each.files))


def _in_words(limits: Limits) -> str:
    days = "" if limits.days is None else f"{limits.days:g} {'day' if limits.days == 1 else 'days'}"
    return ", ".join(filter(None, (days, _at_most(limits.bytes_max))))


def _at_most(size: int | None) -> str:
    return "" if size is None else f"{size_text(size)} at most"


def _folders_of(data_dir: Path) -> list[PartView]:
    sizes, bounds = Counter[str](), dict[str, str]()
    for entry in os.scandir(data_dir):
        if entry.name not in _BLOBS:
            name, bound = _FOLDERS.get(entry.name.removesuffix("-wal").removesuffix("-shm"), (REST, ""))
            with suppress(FileNotFoundError):  # it has gone since, or is a link to nothing
                sizes[name] += size_of_tree(entry.path) if entry.is_dir() else entry.stat().st_size
                bounds[name] = bound
    return [PartView(name, size, bounds[name]) for name, size in sizes.most_common()]
