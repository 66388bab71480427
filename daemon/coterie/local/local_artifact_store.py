"""An ArtifactStore for the artifacts and caches of local runs.

Artifacts are stored in the run's directory, which one process locks at a time. Caches are shared by all runs. Indexes
are JSON lists, newest last. Writers of the cache index hold `lock` and replace it atomically.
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
    """The artifact store for one attempt of a run. Directories are created on first use."""

    def __init__(self, run_dir: Path, caches_dir: Path, cache_bytes_max: int = CACHE_BYTES_MAX) -> None:
        self._own_folder = run_dir / "shelf"
        self._shared_folder = caches_dir
        self._artifacts = self._own_folder / "artifacts.json"
        self._caches = caches_dir / "caches.json"
        self._cache_bytes_max = cache_bytes_max
        self._taken: set[str] = set()

    @cached_property
    def _own(self) -> "FileBlobs":
        return _blobs(self._own_folder)

    @cached_property
    def _shared(self) -> "FileBlobs":
        return _blobs(self._shared_folder, shared=True)

    def artifacts(self) -> tuple[Artifact, ...]:
        """Return the run's artifacts."""
        return tuple(_read(self._artifacts, Artifact))

    def artifacts_of(self, run: str) -> tuple[Artifact, ...]:
        """Return no artifacts: those of other local runs are not accessible."""
        return ()

    def is_taken(self, name: str) -> bool:
        """Return whether this attempt has uploaded an artifact with this name. Those of earlier attempts can be
        replaced.
        """
        return name in self._taken

    def keep_artifact(self, artifact: Artifact) -> None:
        """Add an artifact, replacing any with the same name."""
        others = [existing for existing in self.artifacts() if existing.name != artifact.name]
        _write(self._artifacts, [*others, artifact])
        self._taken.add(artifact.name)

    def drop_artifact(self, name: str) -> None:
        """Remove an artifact if it exists."""
        _write(self._artifacts, [existing for existing in self.artifacts() if existing.name != name])
        self._taken.discard(name)

    def caches(self) -> Iterable[Cache]:
        """Return the caches of all runs, newest first."""
        return [cache for cache in reversed(_read(self._caches, Cache)) if self._shared.has(cache.blob)]

    def keep_cache(self, cache: Cache) -> None:
        """Add a cache unless one has the same key, version and scope. Evict the least recently used if needed."""
        if self._is_kept(cache):
            return
        if self._own.has(cache.blob):
            self._shared.put_file(self._own.path(cache.blob))
            self._own.remove(cache.blob)
        with self._locked():
            if not self._is_kept(cache):
                caches = [*_read(self._caches, Cache), cache]
                make_room(self._shared, caches, self._cache_bytes_max)
                _write(self._caches, [entry for entry in caches if self._shared.has(entry.blob)])

    def _is_kept(self, cache: Cache) -> bool:
        return any(same_cache(cache, other) for other in self.caches())

    def put_file(self, path: Path) -> Cid:
        """Store a file as a blob of this run."""
        return self._own.put_file(path)

    def path(self, artifact: Artifact) -> Path:
        """Return the path of an artifact's zip file."""
        return self._own.path(artifact.blob)

    async def bring(self, blob: Cid) -> Path:
        """Return the path of a blob. Raise UserError if it no longer exists."""
        await trio.lowlevel.checkpoint()
        for blobs in (self._own, self._shared):
            if blobs.has(blob):
                mark_used(blobs.path(blob))
                return blobs.path(blob)
        raise UserError(f"blob {blob} no longer exists", "rerun the job that created it")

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


def _blobs(directory: Path, shared: bool = False) -> "FileBlobs":
    from coterie.store.blobs.file_blobs import FileBlobs  # imported lazily: most runs store nothing

    return FileBlobs(directory / "blobs", BLOB_BYTES_MAX, shared=shared)


def _read(path: Path, kind: type[T]) -> list[T]:
    """Read an index, ignoring fields added by newer versions."""
    try:
        entries: list[dict[str, Any]] = json.loads(path.read_bytes())
    except FileNotFoundError:
        return []
    field_names = {field.name for field in fields(kind)}
    return [kind(**{name: value for name, value in entry.items() if name in field_names}) for entry in entries]


def _write(path: Path, entries: Iterable[Artifact | Cache]) -> None:
    make_private_dir(path.parent)
    write_file_durably(path, json.dumps([asdict(entry) for entry in entries]).encode())


def unpack_artifacts(run: KeptRun, state_dir: Path, directory: Path) -> list[str]:
    """Extract each artifact into a subdirectory of `directory`, and return the artifact names."""
    from coterie.formats.artifact_file import artifact_folders, unpack_artifact

    store = LocalArtifactStore(run.folder, state_dir / "caches")
    artifacts = store.artifacts()
    directories = artifact_folders([artifact.name for artifact in artifacts], directory)
    for artifact in artifacts:
        with disk_errors(directory):
            unpack_artifact(store.path(artifact), directories[artifact.name])
    return [*directories]
