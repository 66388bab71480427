"""Artifacts and caches of jobs (ports.tasks.ArtifactStore), without a daemon.

Artifacts lie in the folder of their run, which one process holds at a time, and caches beside all runs. Lists are JSON,
newest last; whoever writes that of the caches holds `lock`, and a reader sees it before or after.
"""

import fcntl
import json
import os
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from dataclasses import asdict, fields
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from coterie.local.store.run_file import KeptRun
from coterie.runner.caches import make_room, mark_used, same_cache
from coterie.system.disk import disk_errors, make_private_dir, write_file_durably
from coterie_protocols.clock.kept_files import Artifact, Cache
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid

if TYPE_CHECKING:
    from coterie.store.blobs.file_blobs import FileBlobs

BLOB_BYTES_MAX: Final = 10 * 1024**3
CACHE_BYTES_MAX: Final = 10 * 1024**3
"""GitHub's limit for a repository."""

T = TypeVar("T", Artifact, Cache)


class LocalArtifactStore:
    """The artifact store of one attempt of a run. No folder is made before something is kept."""

    def __init__(self, run_folder: Path, caches_folder: Path, cache_bytes_max: int = CACHE_BYTES_MAX) -> None:
        self._own_folder = run_folder / "shelf"
        self._shared_folder = caches_folder
        self._artifacts = self._own_folder / "artifacts.json"
        self._caches = caches_folder / "caches.json"
        self._cache_bytes_max = cache_bytes_max
        self._taken: set[str] = set()

    @cached_property
    def _own(self) -> "FileBlobs":
        return _blobs(self._own_folder)

    @cached_property
    def _shared(self) -> "FileBlobs":
        return _blobs(self._shared_folder, shared=True)

    def artifacts(self) -> tuple[Artifact, ...]:
        """The artifacts of the run."""
        return tuple(_read(self._artifacts, Artifact))

    def artifacts_of(self, run: str) -> tuple[Artifact, ...]:
        """None: the artifacts of other runs go with their folders."""
        return ()

    def is_taken(self, name: str) -> bool:
        """Has this attempt kept one of that name? Those of earlier attempts are replaced by the jobs that run again."""
        return name in self._taken

    def keep_artifact(self, artifact: Artifact) -> None:
        """Adds one to the run, in the place of an earlier one of that name."""
        others = [kept for kept in self.artifacts() if kept.name != artifact.name]
        _write(self._artifacts, [*others, artifact])
        self._taken.add(artifact.name)

    def drop_artifact(self, name: str) -> None:
        """Takes an artifact out of the run, if there is one of that name."""
        _write(self._artifacts, [kept for kept in self.artifacts() if kept.name != name])
        self._taken.discard(name)

    def caches(self) -> Iterable[Cache]:
        """All caches of earlier runs and this one, newest first."""
        return [cache for cache in reversed(_read(self._caches, Cache)) if self._shared.has(cache.blob)]

    def keep_cache(self, cache: Cache) -> None:
        """Adds one, unless there is one of that key, version and scope; those not used for longest make room."""
        if self._is_kept(cache):
            return
        if self._own.has(cache.blob):
            self._shared.put_file(self._own.path(cache.blob))
            self._own.remove(cache.blob)
        with self._locked():
            if not self._is_kept(cache):
                caches = [*_read(self._caches, Cache), cache]
                make_room(self._shared, caches, self._cache_bytes_max)
                _write(self._caches, [each for each in caches if self._shared.has(each.blob)])

    def _is_kept(self, cache: Cache) -> bool:
        return any(same_cache(cache, other) for other in self.caches())

    def put_file(self, path: Path) -> Cid:
        """Stores a file's bytes with the run."""
        return self._own.put_file(path)

    def path(self, artifact: Artifact) -> Path:
        """The zip file of an artifact of the run."""
        return self._own.path(artifact.blob)

    async def bring(self, blob: Cid) -> Path:
        """The blob's file. Raises UserError if it is no longer here."""
        await trio.lowlevel.checkpoint()
        for blobs in (self._own, self._shared):
            if blobs.has(blob):
                mark_used(blobs.path(blob))
                return blobs.path(blob)
        raise UserError(f"the blob {blob} is no longer here", "run the job that made it again")

    @contextmanager
    def _locked(self) -> Generator[None]:
        lock = self._shared_folder / "lock"
        with disk_errors(lock):
            file = os.open(lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(file, fcntl.LOCK_EX)  # held for milliseconds
            yield
        finally:
            os.close(file)


def _blobs(folder: Path, shared: bool = False) -> "FileBlobs":
    from coterie.store.blobs.file_blobs import FileBlobs  # most runs keep nothing

    return FileBlobs(folder / "blobs", BLOB_BYTES_MAX, shared=shared)


def _read(path: Path, kind: type[T]) -> list[T]:
    """The entries of a list. What a newer version notes of them beside is passed over."""
    try:
        listed: list[dict[str, Any]] = json.loads(path.read_bytes())
    except FileNotFoundError:
        return []
    known = {field.name for field in fields(kind)}
    return [kind(**{name: value for name, value in entry.items() if name in known}) for entry in listed]


def _write(path: Path, entries: Iterable[Artifact | Cache]) -> None:
    make_private_dir(path.parent)
    write_file_durably(path, json.dumps([asdict(entry) for entry in entries]).encode())


def unpack_artifacts(run: KeptRun, state: Path, folder: Path) -> list[str]:
    """Puts the files of each artifact into a folder of its name below `folder`, and returns the names."""
    from coterie.formats.artifact_file import artifact_folders, unpack_artifact

    store = LocalArtifactStore(run.folder, state / "caches")
    artifacts = store.artifacts()
    folders = artifact_folders([artifact.name for artifact in artifacts], folder)
    for artifact in artifacts:
        with disk_errors(folder):
            unpack_artifact(store.path(artifact), folders[artifact.name])
    return [*folders]
