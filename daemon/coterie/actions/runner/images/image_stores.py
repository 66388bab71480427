"""The image stores of this machine, which the engines of jobs can read but not modify.

Podman trusts everything in a store. It matches short names across registries, and does not check an image's ID against
its layers. A job that can choose the content of one image in a store could therefore replace or block the others. So
the store that all jobs share has only Docker Official Images, and every other image goes to the store of a cache scope.
Only the runner adds images, from a registry or from the machine's engine.

Any other public image is pulled into a *download store*, which has only that name and which no job reads. Each scope
gets a copy from there.
"""

import errno
import os
import shutil
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.containers.engine import Engine, EngineFailed
from coterie.actions.runner.containers.job_engine import HELPER_COMMAND
from coterie.actions.runner.images.image_names import normalize_image_name
from coterie.actions.runner.images.saved_layers import SETS_DIR, SavedLayers
from coterie.actions.runner.images.store_directories import (
    REMOVED_PREFIX,
    create_lock_files,
    hash_name,
    lock_directory,
    remove_directory,
)
from coterie.sandbox.untrusted_files import remove_tree
from coterie.system.apparmor import add_launcher
from coterie.system.disk import write_file_durably
from coterie.system.wall_clock import unix_ms

UNUSED_S_MAX: Final = 14 * 24 * 3600.0
CLEANUP_INTERVAL_S: Final = 3600.0
OPEN_ATTEMPTS_MAX: Final = 3
_SHARED: Final = "official"
_DOWNLOAD_PREFIX: Final = "download-"


@dataclass(frozen=True, slots=True)
class StoredImage:
    """An image in a store, and when it was pulled. `source_id` is its ID in the machine's engine, if it is a copy."""

    id: str
    pulled_ms: int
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

    @property
    def is_closed(self) -> bool:
        """Whether new jobs must do without this store, so that images can be removed when the running ones end."""
        return (self.directory / "closed").exists()

    def set_closed(self, is_closed: bool) -> None:
        with suppress(FileNotFoundError):
            (Path.touch if is_closed else Path.unlink)(self.directory / "closed")

    async def open(self, stack: ExitStack, *, creates: bool) -> bool:
        """Keep the images from being removed until `stack` closes. Return whether the store exists."""
        for _ in range(OPEN_ATTEMPTS_MAX):  # a cleanup may remove an empty store at any time
            if creates:
                self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            elif not self._index.exists():
                return False
            if stack.enter_context(lock_directory(self.directory)) or await trio.to_thread.run_sync(
                stack.enter_context, lock_directory(self.directory, waits=True)
            ):
                if not self._index.exists():
                    create_lock_files(self.storage)
                    self._index.mkdir(exist_ok=True)
                return True
        raise FileNotFoundError(errno.ENOENT, "another process keeps removing the image store", str(self.directory))

    def build_engine(self, podman: str) -> Engine:
        """Return an engine that can modify this store."""
        program, *prefix = add_launcher(*HELPER_COMMAND, "store", podman, str(self.storage))
        return Engine(program, True, "", True, frozenset(), arguments=tuple(prefix))

    async def repair(self, podman: str, write: Callable[[str], None]) -> None:
        """Remove the partial layer that an interrupted pull has left, which the engines of jobs would use.

        Podman does that whenever it loads the layers of a store that it can modify.
        """
        try:
            if any(b'"incomplete"' in file.read_bytes() for file in self.storage.glob("*-layers/layers.json")):
                await self.build_engine(podman).query("images", "--quiet")
        except (EngineFailed, OSError) as error:
            write(f"##[warning]cannot check {self.directory} for the remains of an interrupted pull: {error}")

    def find(self, name: str) -> StoredImage | None:
        """Return the image that has a name, and record its use."""
        try:
            os.utime(entry := self._get_entry(name))
        except FileNotFoundError:
            return None
        id_, pulled_ms, source_id = entry.read_text(encoding="ascii").split(" ")
        return StoredImage(id_, int(pulled_ms), source_id)

    def record(self, name: str, image: StoredImage) -> None:
        write_file_durably(self._get_entry(name), f"{image.id} {image.pulled_ms} {image.source_id}".encode())

    def _get_entry(self, name: str) -> Path:
        return self._index / f"image-{hash_name(normalize_image_name(name))}"

    def list_entries(self) -> list[tuple[Path, str]]:
        """Return each entry of the index with the ID of its image."""
        return [(entry, entry.read_text(encoding="ascii").partition(" ")[0]) for entry in self._index.glob("image-*")]

    async def remove_unused(self, now_s: float) -> None:
        """Remove the images that no job has asked for recently, unless a job is running. Raise EngineFailed."""
        with lock_directory(self.directory, is_exclusive=True) as is_locked:
            if is_locked:
                cutoff_s = now_s - UNUSED_S_MAX
                await self.remove_entries(
                    [entry for entry in self._index.iterdir() if entry.stat().st_mtime < cutoff_s]
                )

    async def remove_entries(self, entries: Sequence[Path]) -> None:
        """Remove entries and their images from a store that is locked exclusively. Raise EngineFailed."""
        if set(self._index.iterdir()) <= set(entries):
            await remove_directory(self.directory, self.directory.parent)
        else:
            for entry in entries:
                entry.unlink()
            await self._remove_unlisted(self.build_engine(shutil.which("podman") or "podman"))

    async def _remove_unlisted(self, engine: Engine) -> None:
        """Remove the images that have no entry, such as the former version of a tag."""
        used = {id_ for _, id_ in self.list_entries()}
        if {path.name for path in self.storage.glob("*-images/*") if path.is_dir()} <= used:
            return  # starting Podman is slow
        stored = (await engine.query("images", "--all", "--no-trunc", "--format", "{{.ID}}")).split()
        if ids := {id_.removeprefix("sha256:") for id_ in stored} - used:
            await engine.query("rmi", "--force", *ids)


@dataclass(frozen=True, slots=True)
class JobImageStores:
    """The stores of one job. Its images go to `private`, unless they may go to `shared`. It only reads `inherited`."""

    directory: Path
    shared: ImageStore | None
    private: ImageStore
    inherited: tuple[ImageStore, ...] = ()

    @property
    def readable(self) -> tuple[ImageStore, ...]:
        """All stores, in the order in which they are searched."""
        return self.private, *self.inherited, *filter(None, (self.shared,))

    def get_download_store(self, name: str) -> ImageStore:
        return ImageStore(self.directory / f"{_DOWNLOAD_PREFIX}{hash_name(normalize_image_name(name))}")


def list_stores(directory: Path) -> list[ImageStore]:
    paths = (index.parent for index in directory.glob("*/index"))
    return [ImageStore(path) for path in paths if not path.name.startswith(REMOVED_PREFIX)]


def find_stored_image(directory: Path, scopes: Sequence[str], name: str) -> StoredImage | None:
    """Return the image that a job with these cache scopes would find, without opening the stores."""
    stores = (ImageStore(directory / store) for store in (*map(hash_name, scopes), _SHARED))
    return next(filter(None, (store.find(name) for store in stores)), None)


@asynccontextmanager
async def open_job_stores(
    directory: Path, scopes: Sequence[str], temporary_dir: Path, *, saves: bool
) -> AsyncGenerator[JobImageStores]:
    """Open the stores for a job's cache scopes, except closed ones.

    Its images go to the first scope if it `saves`, and otherwise to `temporary_dir`.
    """
    scoped = [ImageStore(directory / hash_name(scope)) for scope in dict.fromkeys(scopes)]
    is_temporary = not saves or scoped[0].is_closed
    private, shared = ImageStore(temporary_dir) if is_temporary else scoped.pop(0), ImageStore(directory / _SHARED)
    async with AsyncExitStack() as removal:
        if is_temporary:
            remove_tree(temporary_dir)  # an earlier job with the same directory may have failed to remove it
            removal.push_async_callback(_remove_temporary_store, temporary_dir)
        stack = removal.enter_context(ExitStack())
        has_shared = not shared.is_closed and await shared.open(stack, creates=True)
        await private.open(stack, creates=True)
        inherited = [store for store in scoped if not store.is_closed and await store.open(stack, creates=False)]
        yield JobImageStores(directory, shared if has_shared else None, private, tuple(inherited))


async def _remove_temporary_store(directory: Path) -> None:
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(remove_tree, directory)


async def keep_stores_clean(directory: Path) -> None:
    """Call `clean_stores` periodically, until cancelled."""
    while True:
        await clean_stores(directory, log_warning)
        await trio.sleep(CLEANUP_INTERVAL_S)


def log_warning(message: str) -> None:
    import structlog  # lazy: the import takes longer than many jobs

    structlog.get_logger(__name__).warning(message)


async def clean_stores(directory: Path, warn: Callable[[str], None]) -> None:
    """Remove the unused images and layers from all stores in `directory`, and what a crash has left behind."""
    for path in list(directory.glob("*")):  # noqa: ASYNC240 - there are few
        try:
            await _clean(path)
        except (EngineFailed, OSError) as error:
            warn(f"cannot remove unused images: {error}")


async def _clean(path: Path) -> None:
    if path.name.startswith(REMOVED_PREFIX):
        with lock_directory(path, is_exclusive=True) as is_abandoned:
            if is_abandoned:
                await remove_directory(path, path.parent)
    elif path.name == SETS_DIR:
        await SavedLayers(path.parent).evict(unix_ms())
    elif (path / "index").exists():
        await ImageStore(path).remove_unused(unix_ms() / 1000)
