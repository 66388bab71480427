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

from coterie.actions.runner.caches import evict_caches
from coterie.app.local.store.run_file import SavedRun
from coterie.system.disk import make_private_dir, mark_used, translate_disk_errors, write_file_durably
from coterie_protocols.clock.job_files import Artifact, Cache, is_same_cache
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid

if TYPE_CHECKING:
    from coterie.node.store.blobs.file_blobs import FileBlobs

BLOB_BYTES_MAX: Final = 10 * 1024**3
CACHE_BYTES_MAX: Final = 10 * 1024**3
"""GitHub's limit for a repository."""

T = TypeVar("T", Artifact, Cache)


class LocalArtifactStore:
    """The artifact store for one attempt of a run. Directories are created on first use."""

    def __init__(self, run_dir: Path, caches_dir: Path, cache_bytes_max: int = CACHE_BYTES_MAX) -> None:
        self._run_dir = run_dir / "shelf"
        self._caches_dir = caches_dir
        self._artifact_index = self._run_dir / "artifacts.json"
        self._cache_index = caches_dir / "caches.json"
        self._cache_bytes_max = cache_bytes_max
        self._uploaded_names: set[str] = set()

    @cached_property
    def _run_blobs(self) -> "FileBlobs":
        return _open_blobs(self._run_dir)

    @cached_property
    def _cache_blobs(self) -> "FileBlobs":
        return _open_blobs(self._caches_dir)

    def list_artifacts(self) -> tuple[Artifact, ...]:
        """Return the run's artifacts."""
        return tuple(_read_index(self._artifact_index, Artifact))

    def list_run_artifacts(self, run: str) -> tuple[Artifact, ...]:
        """Return no artifacts, because the artifacts of other local runs are not accessible."""
        return ()

    def has_artifact(self, name: str) -> bool:
        """Return whether this attempt has uploaded an artifact with this name.

        Artifacts from earlier attempts do not count, so they can be replaced.
        """
        return name in self._uploaded_names

    def add_artifact(self, artifact: Artifact) -> None:
        """Add an artifact, replacing any with the same name."""
        others = [existing for existing in self.list_artifacts() if existing.name != artifact.name]
        _write_index(self._artifact_index, [*others, artifact])
        self._uploaded_names.add(artifact.name)

    def delete_artifact(self, name: str) -> None:
        """Remove an artifact if it exists."""
        _write_index(self._artifact_index, [existing for existing in self.list_artifacts() if existing.name != name])
        self._uploaded_names.discard(name)

    def list_caches(self) -> Iterable[Cache]:
        """Return the caches of all runs, newest first."""
        return [cache for cache in reversed(_read_index(self._cache_index, Cache)) if self._cache_blobs.has(cache.blob)]

    def add_cache(self, cache: Cache) -> None:
        """Add a cache unless the same key, version and scope already exist.

        Evict the least recently used caches if space is needed.
        """
        if self._has_cache(cache):
            return
        if self._run_blobs.has(cache.blob):
            self._cache_blobs.put_file(self._run_blobs.get_path(cache.blob))
            self._run_blobs.remove(cache.blob)
        with self._locked():
            if not self._has_cache(cache):
                caches = [*_read_index(self._cache_index, Cache), cache]
                evict_caches(self._cache_blobs, caches, self._cache_bytes_max)
                _write_index(self._cache_index, [entry for entry in caches if self._cache_blobs.has(entry.blob)])

    async def publish_artifact(self, artifact: Artifact) -> None:
        """Do nothing, because a local run dispatches no others."""

    async def publish_cache(self, cache: Cache) -> None:
        """Do nothing, because `add_cache` has written the index that all runs share."""

    def _has_cache(self, cache: Cache) -> bool:
        return any(is_same_cache(cache, other) for other in self.list_caches())

    def put_file(self, path: Path) -> Cid:
        """Store a file as a blob of this run."""
        return self._run_blobs.put_file(path)

    def path(self, artifact: Artifact) -> Path:
        """Return the path of an artifact's zip file. Raise UserError if it is missing or damaged."""
        if not self._run_blobs.verify_sync(artifact.blob):
            raise UserError(f"the artifact {artifact.name} no longer exists or is damaged", "run the workflow again")
        return self._run_blobs.get_path(artifact.blob)

    async def fetch(self, blob: Cid, size_bytes: int = 0) -> Path:
        """Return the path of a blob. Raise UserError if it no longer exists."""
        del size_bytes
        await trio.lowlevel.checkpoint()
        for blobs in (self._run_blobs, self._cache_blobs):
            if await blobs.verify(blob):
                mark_used(blobs.get_path(blob))
                return blobs.get_path(blob)
        raise UserError(f"blob {blob} no longer exists or is damaged", "rerun the job that created it")

    @contextmanager
    def _locked(self) -> Generator[None]:
        lock = self._caches_dir / "lock"
        with translate_disk_errors(lock):
            file = os.open(lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(file, fcntl.LOCK_EX)  # held for milliseconds
            yield
        finally:
            os.close(file)


def _open_blobs(directory: Path) -> "FileBlobs":
    """Several threads and commands can open the blobs, so none may delete the files that are being written."""
    from coterie.node.store.blobs.file_blobs import FileBlobs  # imported lazily: most runs store nothing

    return FileBlobs(directory / "blobs", BLOB_BYTES_MAX, shared=True)


def _read_index(path: Path, kind: type[T]) -> list[T]:
    """Read an index, ignoring fields added by newer versions."""
    try:
        entries: list[dict[str, Any]] = json.loads(path.read_bytes())
    except FileNotFoundError:
        return []
    field_names = {field.name for field in fields(kind)}
    return [kind(**{name: value for name, value in entry.items() if name in field_names}) for entry in entries]


def _write_index(path: Path, entries: Iterable[Artifact | Cache]) -> None:
    make_private_dir(path.parent)
    write_file_durably(path, json.dumps([asdict(entry) for entry in entries]).encode())


def unpack_artifacts(run: SavedRun, state_dir: Path, directory: Path) -> list[str]:
    """Extract each artifact into a subdirectory of `directory`, and return the artifact names."""
    from coterie.formats.artifact_file import plan_artifact_dirs, unpack_artifact

    store = LocalArtifactStore(run.directory, state_dir / "caches")
    artifacts = store.list_artifacts()
    directories = plan_artifact_dirs([artifact.name for artifact in artifacts], directory)
    for artifact in artifacts:
        with translate_disk_errors(directory):
            unpack_artifact(store.path(artifact), directories[artifact.name])
    return [*directories]
