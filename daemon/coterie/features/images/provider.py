"""Keeps the images that jobs need ready on this machine, and removes the others."""

from collections.abc import Iterable
from typing import Final

import structlog
import trio
from pydantic import ValidationError

from coterie.actions.runner.job_images.layout import find_image_obstacle
from coterie.actions.runner.job_images.probe import probe_image
from coterie.actions.runner.job_images.store import ImageIndex, name_image_dir
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.cluster.retention.gc_roots import list_pinned_runs
from coterie.features.images.manifest import MANIFEST_BYTES_MAX, Manifest
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.system.machine import get_architecture
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.names import Cid, RunId
from coterie_protocols.scheduling.images import (
    IMAGES_TOPIC,
    ImageRecord,
    Variant,
    list_required_images,
    read_image_record,
)
from coterie_protocols.scheduling.runs.run import Run

FETCH_RETRY_S: Final = 10.0
"""The wait after no reachable machine had a layer, or an unused image was still in use."""
FAILURE_RETRY_S: Final = 600.0
CHECK_INTERVAL_S: Final = 30.0
"""How often an idle machine checks that the images that it offers still exist."""

log = structlog.get_logger(__name__)


class ImageProvider:
    """`problems` says, by image ID, why this machine does not offer an image."""

    def __init__(self, node: Node, blobs: Blobs, fetcher: BlobFetcher, jobs: JobRunner) -> None:
        self.problems: dict[str, str] = {}
        self._node, self._blobs, self._fetcher, self._jobs, self._store = node, blobs, fetcher, jobs, jobs.job_images
        self._ready: dict[str, str] = {}
        self._wanted: set[str] = set()
        """The directories of the images that labels and runs have."""
        self._lock = trio.Lock()
        """Held while images are unpacked or removed."""
        self._retry_at: dict[str, float] = {}
        self._manifests: dict[Cid, Manifest] = {}
        self._runs: dict[RunId, set[str]] = {}
        """The images of the unfinished runs that need any. Their labels may have other images by now."""
        self._pinned: dict[RunId, set[str]] = {}
        """The images of the pinned runs. Their blobs are retained, but they are unpacked only for a rerun."""

    async def run(self) -> None:
        """Follow the clock until cancelled."""
        settled = None
        had_fault = False
        with self._node.changes.watch() as changes:
            while True:
                record = read_image_record(self._node.coterie.get_notes(IMAGES_TOPIC))
                changed = filter(None, changes.take(len(changes.pending)))
                if record.images:
                    is_first = settled is None or not settled[0].images
                    self._track_runs((run.id for run in self._node.runs.all) if is_first else changed)
                state = record, set[str]().union(*self._runs.values()), self._node.local.may("work"), self._pinned
                has_fault = bool(self._node.capacity.fitness.get_fault(self._node.me))
                if had_fault and not has_fault:  # there is space for the images now
                    self._retry_at = dict.fromkeys(self._retry_at, 0.0)
                had_fault = has_fault
                is_due = min(self._retry_at.values(), default=float("inf")) <= trio.current_time()
                if self._withdraw_lost() or state != settled or is_due:
                    async with self._lock:
                        await self._reconcile(record, state[1])
                    settled = state
                check_at = trio.current_time() + CHECK_INTERVAL_S if self._ready else float("inf")
                with trio.move_on_at(min((check_at, *self._retry_at.values()))):
                    await changes.wait()

    def _withdraw_lost(self) -> bool:
        """Forget the ready images whose files are gone, and return whether there were any."""
        lost = [id_ for id_, name in self._ready.items() if not self._store.has(name)]
        for id_ in lost:
            log.warning("an image has disappeared from the disk; unpacking it again", directory=self._ready.pop(id_))
        return bool(lost)

    async def try_image(self, architecture: str, variant: Variant) -> str:
        """Raise UserError if jobs cannot start in an image. Return why this machine cannot tell, or an empty string."""
        isolation = await self._jobs.find_isolation()
        if (
            obstacle := "it has another architecture"
            if architecture != get_architecture()
            else find_image_obstacle(isolation)
        ):
            return obstacle
        subordinate = isolation.confinement.subordinate
        async with self._lock:
            try:
                await self._prepare("", variant, name_image_dir(variant.digest, subordinate), subordinate)
            except UserError:
                await trio.to_thread.run_sync(self._store.remove_others, self._wanted)
                raise
        return ""

    def _track_runs(self, ids: Iterable[RunId]) -> None:
        runs = self._node.runs
        unchanged = dict(self._pinned)
        for id_ in ids:
            run = runs.get(id_)
            unchanged.pop(id_, None)
            self._runs[id_] = set() if run is None or runs.has_ended(run) else _list_images(run)
            if not self._runs[id_]:
                del self._runs[id_]
        pinned = list_pinned_runs(self._node)
        self._pinned = {run.id: unchanged[run.id] if run.id in unchanged else _list_images(run) for run in pinned}

    async def _reconcile(self, record: ImageRecord, of_runs: set[str]) -> None:
        ids = dict.fromkeys((*record.labels.values(), *sorted(of_runs.intersection(record.images))))
        isolation, architecture = await self._jobs.find_isolation(), get_architecture()
        subordinate = isolation.confinement.subordinate
        variants = {id_: variant for id_ in ids if (variant := record.images[id_].get(architecture))}
        names = {id_: name_image_dir(variant.digest, subordinate) for id_, variant in variants.items()}
        self._wanted = set(names.values())
        self._ready = {id_: name for id_, name in self._ready.items() if id_ in ids}
        self._retry_at = {id_: time for id_, time in self._retry_at.items() if id_ in variants}
        for id_ in self.problems.keys() - ids:
            del self.problems[id_]
        try:
            self._publish(record, ids)
            if not await trio.to_thread.run_sync(self._store.remove_others, self._wanted):
                self._retry_at[""] = trio.current_time() + FETCH_RETRY_S
            for id_, variant in variants.items():
                if id_ in self._ready or self._retry_at.get(id_, 0.0) > trio.current_time():
                    continue
                self._retry_at.pop(id_, None)
                if obstacle := find_image_obstacle(isolation):
                    self.problems[id_] = obstacle
                elif self._node.local.may("work") or self._blobs.has(variant.manifest):
                    await self._provide(id_, variant, names[id_], subordinate)
                    self._publish(record, ids)
            await self._fetch_manifests(self._list_manifests(record, ids))
            self._publish(record, ids)
        except UserError as error:
            log.warning("cannot update the images of jobs", reason=error.message, remedy=error.hint)
            self._retry_at = dict.fromkeys(("", *self._retry_at), trio.current_time() + FAILURE_RETRY_S)

    def _list_manifests(self, record: ImageRecord, ids: Iterable[str]) -> set[Cid]:
        retained = set(ids).union(*self._pinned.values()).intersection(record.images)
        return {variant.manifest for id_ in retained for variant in record.images[id_].values()}

    async def _fetch_manifests(self, manifests: Iterable[Cid]) -> None:
        """Any machine may be given a copy of a layer, and only the manifest tells it to retain that."""
        for manifest in manifests:
            try:
                await self._fetcher.require([manifest], ())
            except TryLater:
                self._retry_at.setdefault("", trio.current_time() + CHECK_INTERVAL_S)

    def _publish(self, record: ImageRecord, ids: Iterable[str]) -> None:
        """Offer the ready images, and retain the blobs of all architectures for other machines."""
        manifests = self._list_manifests(record, ids)
        self._manifests = {cid: manifest for cid in manifests if (manifest := self._read_manifest(cid))}
        layers = (Cid(layer) for manifest in self._manifests.values() for layer in manifest.layers)
        self._store.publish(ImageIndex(record.labels, dict(self._ready), sorted({*manifests, *layers})))

    def _read_manifest(self, cid: Cid) -> Manifest | None:
        if cid in self._manifests or not self._blobs.has(cid) or self._blobs.get_size(cid) > MANIFEST_BYTES_MAX:
            return self._manifests.get(cid)
        try:
            return Manifest.model_validate_json(self._blobs.read_bytes(cid))
        except ValidationError:
            return None

    async def _provide(self, id_: str, variant: Variant, name: str, subordinate: tuple[int, ...]) -> None:
        try:
            await self._prepare(id_, variant, name, subordinate)
        except UserError as error:
            is_temporary = isinstance(error, TryLater)
            hint = "start a machine that has the image, or set it again" if is_temporary else error.hint
            if self.problems.get(id_) != (problem := f"{error.message}; {hint}"):
                log.warning("cannot provide an image", digest=variant.digest, reason=error.message, remedy=hint)
            self.problems[id_] = problem
            self._retry_at[id_] = trio.current_time() + (FETCH_RETRY_S if is_temporary else FAILURE_RETRY_S)
            return
        log.info("an image is ready", digest=variant.digest)
        self.problems.pop(id_, None)
        self._ready[id_] = name

    async def _prepare(self, id_: str, variant: Variant, name: str, subordinate: tuple[int, ...]) -> None:
        if self._store.has(name):
            try:
                await self._probe(name)
            except UserError as error:
                if id_ in self.problems or not await trio.to_thread.run_sync(self._store.remove, name):
                    raise  # unpacking it has not helped before, or a job uses it
                log.warning("an unpacked image does not start; unpacking it again", reason=error.message)
            else:
                return
        await self._unpack(id_, variant, name, subordinate)
        await self._probe(name)

    async def _probe(self, name: str) -> None:
        with self._store.use(name) as image:
            assert image is not None, "images are removed only under the lock"
            await probe_image(self._jobs, image)

    async def _unpack(self, id_: str, variant: Variant, name: str, subordinate: tuple[int, ...]) -> None:
        await self._fetcher.require([variant.manifest], ())
        if (manifest := self._read_manifest(variant.manifest)) is None:
            raise UserError("the image's manifest is invalid", "set the image again")
        layers = list(map(Cid, manifest.layers))
        await self._fetcher.require(layers, ())
        self.problems.pop(id_, None)
        files = [await self._blobs.materialize(layer) for layer in layers]
        await self._store.unpack(name, variant.digest, manifest.env, files, subordinate)


def _list_images(run: Run) -> set[str]:
    return {image for spec in run.specs.values() for image in list_required_images(spec.labels)}
