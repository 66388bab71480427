"""A blob-backed implementation of `ports.tasks.ArtifactStore`."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from pathlib import Path

from coterie.ports.blobs import Blobs
from coterie.runner.caches import mark_used, same_cache
from coterie_protocols.clock.ops import ARTIFACTS_MAX, CACHES_MAX, Artifact, Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError


def _none(run: str) -> tuple[Artifact, ...]:
    return ()


def _latest(artifacts: Iterable[Artifact]) -> tuple[Artifact, ...]:
    """Return the last artifact of each name, omitting deletion markers (size 0)."""
    latest = {artifact.name: artifact for artifact in artifacts}
    return tuple(artifact for artifact in latest.values() if artifact.size_bytes)


class BlobArtifactStore:
    """The artifact store of one attempt: the existing artifacts and caches, plus those that the attempt adds.

    `artifacts` returns the current artifacts of a run, and `caches` returns all caches, newest first. `fetch` downloads
    a missing blob or raises UserError; its second argument is whether the job requires the blob. `added_artifacts` and
    `added_caches` are published when the attempt finishes.
    """

    def __init__(
        self,
        blobs: Blobs,
        run: str,
        artifacts: Callable[[str], Iterable[Artifact]] = _none,
        caches: Callable[[], Iterable[Cache]] = tuple,
        fetch: Callable[[Cid, bool], Awaitable[None]] | None = None,
        put_file: Callable[[Path], Cid] | None = None,
    ) -> None:
        self._blobs = blobs
        self._run = run
        self._artifacts = artifacts
        self._caches = caches
        self._fetch = fetch
        self._put_file = put_file or blobs.put_file
        self._gone: set[Cid] = set()
        self.kept_artifacts: tuple[Artifact, ...] = ()
        self.kept_caches: tuple[Cache, ...] = ()

    def artifacts(self) -> tuple[Artifact, ...]:
        """Return the run's artifacts: those of finished jobs and those added by this attempt."""
        return _latest((*self._artifacts(self._run), *self.kept_artifacts))

    def artifacts_of(self, run: str) -> tuple[Artifact, ...]:
        """Return the artifacts of another run, or nothing if the run is unknown."""
        return _latest(self._artifacts(run))

    def is_taken(self, name: str) -> bool:
        return any(artifact.name == name for artifact in self.artifacts())

    def keep_artifact(self, artifact: Artifact) -> None:
        """Add an artifact, replacing any with the same name. Raise UserError if the job has too many."""
        others = tuple(added for added in self.kept_artifacts if added.name != artifact.name)
        if len(others) == ARTIFACTS_MAX:
            raise UserError(f"a job can upload at most {ARTIFACTS_MAX} artifacts", "combine files into fewer artifacts")
        self.kept_artifacts = (*others, artifact)

    def drop_artifact(self, name: str) -> None:
        """Delete an artifact from the run, if it exists."""
        for artifact in self.artifacts():
            if artifact.name == name:
                self.keep_artifact(replace(artifact, size_bytes=0))

    def caches(self) -> Iterable[Cache]:
        """Yield all caches in the coterie, newest first, except those that this attempt failed to fetch."""
        for cache in (*reversed(self.kept_caches), *self._caches()):
            if cache.blob not in self._gone:
                yield cache

    def keep_cache(self, cache: Cache) -> None:
        """Add a cache unless one has the same key, version and scope. Raise UserError if the job has too many."""
        if any(same_cache(cache, other) for other in self.caches()):
            return
        if len(self.kept_caches) == CACHES_MAX:
            raise UserError(f"a job can save at most {CACHES_MAX} caches")
        self.kept_caches = (*self.kept_caches, cache)

    def put_file(self, path: Path) -> Cid:
        """Store a file durably, using constant memory."""
        return self._put_file(path)

    async def bring(self, blob: Cid) -> Path:
        """Return the local path of a blob, fetching it if needed. Raise UserError if no peer has it."""
        if not self._blobs.has(blob):
            if self._fetch is None:
                self._gone.add(blob)
                raise UserError(f"blob {blob} is no longer stored on this machine")
            try:
                await self._fetch(blob, all(cache.blob != blob for cache in self._caches()))
            except UserError:
                self._gone.add(blob)
                raise
        path = await self._blobs.file(blob)
        mark_used(path)
        return path
