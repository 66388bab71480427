"""The image stores of this machine, which the engines of jobs can read but not modify.

The shared store has the images that need no credentials of a workflow. The others go to a store for the job's cache
scope. Only the runner adds images, from a registry or from the machine's engine.
"""

import fcntl
import hashlib
import os
import shutil
from collections.abc import AsyncGenerator, Iterable
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TextIO

import trio

from coterie.runner.containers.engine import Engine, EngineFailed
from coterie.runner.containers.job_engine import HELPER_COMMAND
from coterie.system.disk import write_file_durably
from coterie.system.wall_clock import unix_ms

UNUSED_S_MAX: Final = 14 * 24 * 3600.0
CLEANUP_INTERVAL_S: Final = 3600.0
_SHARED: Final = "shared"
_LOCK_FILES: Final = tuple(
    f"{driver}-{kind}/{kind}.lock" for driver in ("overlay", "vfs") for kind in ("images", "layers")
)
"""Podman cannot open a read-only store without these."""


@dataclass(frozen=True, slots=True)
class StoredImage:
    """An image in a store. `source_id` is its ID in the machine's engine, if it was copied from there."""

    id: str
    source_id: str = ""


@dataclass(frozen=True, slots=True)
class ImageStore:
    """Podman's storage, and an index of the names that jobs asked for. An entry's time is that of its last use."""

    directory: Path

    @property
    def storage(self) -> Path:
        return self.directory / "storage"

    @property
    def _index(self) -> Path:
        return self.directory / "index"

    def create(self) -> None:
        if not self._index.exists():
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for name in _LOCK_FILES:
                (self.storage / name).parent.mkdir(parents=True, exist_ok=True)
                (self.storage / name).touch()
            self._index.mkdir(exist_ok=True)

    def build_engine(self, podman: str) -> Engine:
        """Return an engine that can modify this store."""
        prefix = (*HELPER_COMMAND[1:], "store", podman, str(self.storage))
        return Engine(HELPER_COMMAND[0], True, "", True, frozenset(), arguments=prefix)

    def find(self, name: str) -> StoredImage | None:
        """Return the image that has a name, and record its use."""
        try:
            os.utime(entry := self._index / _hash(name))
        except FileNotFoundError:
            return None
        return StoredImage(*entry.read_text(encoding="ascii").split())

    def record(self, name: str, image: StoredImage) -> None:
        write_file_durably(self._index / _hash(name), f"{image.id} {image.source_id}".encode())

    def open_lock(self) -> TextIO:
        """Open the file whose lock jobs share, so that no image is removed while it may be in use."""
        return (self.directory / "lock").open("a", encoding="ascii")

    async def remove_unused(self, podman: str, now_s: float) -> None:
        """Remove the images that no job has asked for recently, unless a job is running. Raise EngineFailed."""
        with suppress(BlockingIOError), self.open_lock() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            entries = list(self._index.iterdir())
            if not (unused := [entry for entry in entries if entry.stat().st_mtime < now_s - UNUSED_S_MAX]):
                return
            for entry in unused:
                entry.unlink()
            used = {entry.read_text(encoding="ascii").partition(" ")[0] for entry in entries if entry not in unused}
            engine = self.build_engine(podman)
            stored = (await engine.query("images", "--all", "--no-trunc", "--format", "{{.ID}}")).split()
            if ids := {id_.removeprefix("sha256:") for id_ in stored} - used:
                await engine.query("rmi", "--force", *ids)


@dataclass(frozen=True, slots=True)
class JobImageStores:
    """The stores of one job. It may read those in `scoped`, and images with credentials are saved to `private`."""

    shared: ImageStore
    scoped: tuple[ImageStore, ...] = ()
    private: ImageStore | None = None


@asynccontextmanager
async def open_job_stores(directory: Path, scopes: Iterable[str], saves: bool) -> AsyncGenerator[JobImageStores]:
    """Open the stores for a job's cache scopes. If it `saves` images with credentials, they go to the first scope."""
    shared, scoped = ImageStore(directory / _SHARED), [ImageStore(directory / _hash(scope)) for scope in scopes]
    private = scoped[0] if saves and scoped else None
    for store in filter(None, (shared, private)):
        store.create()
    stores = JobImageStores(shared, tuple(store for store in scoped if store.storage.exists()), private)
    with ExitStack() as stack:
        for store in (shared, *stores.scoped):
            lock = stack.enter_context(store.open_lock())
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                await trio.to_thread.run_sync(fcntl.flock, lock, fcntl.LOCK_SH)
        yield stores


async def keep_stores_clean(directory: Path) -> None:
    """Remove the unused images from all stores in `directory` periodically, until cancelled."""
    while True:
        for index in list(directory.glob("*/index")):  # noqa: ASYNC240 - there are few
            try:
                await ImageStore(index.parent).remove_unused(shutil.which("podman") or "podman", unix_ms() / 1000)
            except (EngineFailed, OSError) as error:
                import structlog  # lazy: the import takes longer than many jobs

                structlog.get_logger(__name__).warning("cannot remove unused images", reason=str(error))
        await trio.sleep(CLEANUP_INTERVAL_S)


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "replace")).hexdigest()[:32]
