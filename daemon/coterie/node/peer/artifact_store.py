"""A blob-backed implementation of `ports.tasks.ArtifactStore`."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from coterie.node.ports.blobs import Blobs
from coterie.system.rate_limiter import RateLimiter
from coterie_protocols.clock.job_files import is_same_cache
from coterie_protocols.clock.ops import ARTIFACTS_MAX, CACHES_MAX, Artifact, Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError

UNDELAYED_CHANGES_MAX: Final = 5 * ARTIFACTS_MAX
CHANGES_PER_MINUTE_MAX: Final = 60


def _get_no_artifacts(run: str) -> tuple[Artifact, ...]:
    return ()


def _select_latest(artifacts: Iterable[Artifact]) -> tuple[Artifact, ...]:
    """Return the last artifact of each name, omitting deletion markers (size 0)."""
    latest = {artifact.name: artifact for artifact in artifacts}
    return tuple(artifact for artifact in latest.values() if artifact.size_bytes)


class BlobArtifactStore:
    """The artifact store of one attempt: the existing artifacts and caches, plus those that the attempt adds.

    `artifacts` returns the current artifacts of a run, and `caches` returns all caches, newest first. `fetch` downloads
    a missing blob or raises UserError; its other arguments are the size and whether the job requires the blob.
    `added_artifacts` and `added_caches` go into the attempt's result. `publish` announces a cache before that, and
    `announce_artifact` an artifact.
    """

    def __init__(
        self,
        blobs: Blobs,
        run: str,
        artifacts: Callable[[str], Iterable[Artifact]] = _get_no_artifacts,
        caches: Callable[[], Iterable[Cache]] = tuple,
        fetch: Callable[[Cid, int, bool], Awaitable[None]] | None = None,
        put_file: Callable[[Path], Cid] | None = None,
        publish: Callable[[Cache], Awaitable[None]] | None = None,
        is_deleted: Callable[[Cache], bool] = lambda _: False,
        announce_artifact: Callable[[Artifact], Awaitable[None]] | None = None,
    ) -> None:
        self._blobs = blobs
        self._run = run
        self._artifacts = artifacts
        self._caches = caches
        self._fetch = fetch
        self._publish = publish
        self._announce_artifact = announce_artifact
        self._change_rate = RateLimiter(CHANGES_PER_MINUTE_MAX / 60, UNDELAYED_CHANGES_MAX)
        self._put_file = put_file or blobs.put_file
        self._artifact_sizes: dict[Cid, int] = {}
        self._unavailable: set[Cid] = set()
        self.added_artifacts: tuple[Artifact, ...] = ()
        self._is_deleted = is_deleted
        self._added_caches: tuple[Cache, ...] = ()
        self._published: set[Cache] = set()

    @property
    def added_caches(self) -> tuple[Cache, ...]:
        """The result must not list a cache that a job has deleted since, because that would bring it back."""
        deleted = set(filter(self._is_deleted, self._published))
        return tuple(cache for cache in self._added_caches if cache not in deleted)

    def list_artifacts(self) -> tuple[Artifact, ...]:
        """Return the run's artifacts: those of finished jobs and those added by this attempt."""
        return _select_latest((*self.list_run_artifacts(self._run), *self.added_artifacts))

    def list_run_artifacts(self, run: str) -> tuple[Artifact, ...]:
        """Return the artifacts of any run. Raise UserError if the job may not read them."""
        artifacts = _select_latest(self._artifacts(run))
        self._artifact_sizes.update((artifact.blob, artifact.size_bytes) for artifact in artifacts)
        return artifacts

    def has_artifact(self, name: str) -> bool:
        return any(artifact.name == name for artifact in self.list_artifacts())

    def add_artifact(self, artifact: Artifact) -> None:
        """Add an artifact, replacing any with the same name. Raise UserError if the job has too many."""
        others = tuple(added for added in self.added_artifacts if added.name != artifact.name)
        if len(others) == ARTIFACTS_MAX:
            raise UserError(f"a job can upload at most {ARTIFACTS_MAX} artifacts", "combine files into fewer artifacts")
        known = {item.name: item for item in (*self._artifacts(self._run), *self.added_artifacts)}.get(artifact.name)
        if not artifact.size_bytes or (known is not None and not known.size_bytes):
            artifact = replace(artifact, is_exclusive=False)  # a deletion makes the name available again
        self.added_artifacts = (*others, artifact)

    async def publish_artifact(self, artifact: Artifact) -> None:
        """Announce the current version of an artifact, or its deletion.

        Every member stores each announcement, so a job that overwrites in a loop is slowed down. Skipping one instead
        would leave other runs with an outdated version.
        """
        if self._announce_artifact is None:
            return
        while not self._change_rate.allow(self._run, trio.current_time()):  # noqa: ASYNC110 - only time adds tokens
            await trio.sleep(60 / CHANGES_PER_MINUTE_MAX)
        for added in self.added_artifacts:
            if added.name == artifact.name:
                await self._announce_artifact(added)

    def delete_artifact(self, name: str) -> None:
        """Delete an artifact from the run, if it exists."""
        for artifact in self.list_artifacts():
            if artifact.name == name:
                self.add_artifact(replace(artifact, size_bytes=0))

    def list_caches(self) -> Iterable[Cache]:
        """Yield all caches in the coterie, newest first, except those that this attempt failed to fetch."""
        for cache in (*reversed(self.added_caches), *self._caches()):
            if cache.blob not in self._unavailable:
                yield cache

    def add_cache(self, cache: Cache) -> None:
        """Add a cache unless an existing cache has the same key, version and scope.

        Raise UserError if the job has too many caches.
        """
        if any(is_same_cache(cache, other) for other in self.list_caches()):
            return
        if len(self.added_caches) == CACHES_MAX:
            raise UserError(f"a job can save at most {CACHES_MAX} caches")
        self._added_caches = (*self.added_caches, cache)
        self._published.discard(cache)

    async def publish_cache(self, cache: Cache) -> None:
        if self._publish is not None and cache in self.added_caches:
            await self._publish(cache)
            self._published.add(cache)

    def put_file(self, path: Path) -> Cid:
        """Store a file durably, using constant memory."""
        return self._put_file(path)

    async def fetch(self, blob: Cid, size_bytes: int = 0) -> Path:
        """Return the local path of a blob, fetching it if needed. Raise UserError if no peer has it."""
        if not await self._blobs.verify(blob):
            if self._fetch is None:
                self._unavailable.add(blob)
                raise UserError(f"blob {blob} is no longer stored on this machine")
            cache = next((cache for cache in self._caches() if cache.blob == blob), None)
            size_bytes = cache.size_bytes if cache else self._artifact_sizes.get(blob, size_bytes)
            try:
                await self._fetch(blob, size_bytes, cache is None)
            except UserError:
                self._unavailable.add(blob)
                raise
        path = await self._blobs.materialize(blob)
        self._blobs.touch(blob)
        return path
