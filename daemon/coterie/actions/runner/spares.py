"""Spare copies: source trees and caches that the machine extracts while it is idle, for a later job to move into place.

A spare is built from a verified blob, never from a job's files, and is given to one job. Spares are inside the work
directory, which jobs cannot see and which a daemon empties when it starts. They are listed only in memory, once they
are complete, so a crash leaves nothing usable. See `spare_preparer.py` and `built_in/spare_copies.py`.
"""

from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import trio

from coterie.actions.runner.jobs.contexts import JobConfig
from coterie.sandbox.isolation.isolation import Isolation
from coterie.sandbox.workspace import remove_or_warn
from coterie_protocols.names import Cid
from coterie_protocols.workflow.authority.job_access import CacheAccess
from coterie_protocols.workflow.authority.job_authority import get_planned_authority

SPARES_DIR: Final = "spares"
SPARES_MAX: Final = 16
BLOB_BYTES_MIN: Final = 256 * 1024
"""A smaller archive is extracted as quickly as a spare is moved."""
REFUSAL_S: Final = 86_400.0
"""How long a job that could not use a spare neither takes nor requests it."""
REFUSED_BLOBS_MAX: Final = 2
"""A job that has refused this many versions of a cache is itself the likely cause, so it gets no other version."""


class SpareKey(NamedTuple):
    """The `kind` is "checkout", "tree" or the version of a cache. A scope has a spare for each `blob` of a cache."""

    kind: str
    scope: str
    blob: str = ""


class Recipe(NamedTuple):
    """How to build a spare: a function of the job helper `spare_preparation`, its archive and its other arguments."""

    function: str
    blob: Cid
    arguments: Mapping[str, str]


@dataclass(slots=True)
class Spare:
    """A spare that jobs have asked for. `directory` is None until it is ready, and again once a job has taken it."""

    recipe: Recipe
    isolation: Isolation
    """The sandbox in which to build it. An archive is no more trustworthy than the job that asked for it."""
    directory: Path | None = None
    size_bytes: int = 0
    has_failed: bool = False


class Spares:
    """The spares under `work_dir`."""

    def __init__(self, work_dir: Path) -> None:
        self.directory = work_dir / SPARES_DIR
        self._spares: dict[SpareKey, Spare] = {}
        """Least recently used first."""
        self._refusals: dict[tuple[str, str, str], float] = {}
        """When the refusal of each job, kind and blob ends."""
        self._garbage: list[Path] = []
        self._removal_lock = trio.Lock()
        self._job_count = 0
        self._job_ended = trio.Event()
        self._idle_scope = trio.CancelScope()

    @property
    def size_bytes(self) -> int:
        return sum(spare.size_bytes for spare in self._spares.values())

    def for_job(self, config: JobConfig, job: str, isolation: Isolation, access: CacheAccess) -> "JobSpares | None":
        """Return a job's access to the spares. Without a sandbox it has none, because it could change them."""
        if isolation.level == "host":
            return None
        name = f"{get_planned_authority(config.submission).cache_scopes[0]}:{config.submission.plan.file}:{job}"
        return JobSpares(self, name, isolation, access, config.task.source)

    def request(self, key: SpareKey, recipe: Recipe, isolation: Isolation, job: str) -> None:
        """Have a spare built when the machine is next idle, unless the key has one of the same recipe."""
        if self._has_refused(key, job):
            return
        if key in self._spares and self._spares[key].recipe != recipe:
            self.forget(key)
        spare = self._spares[key] = self._spares.pop(key, Spare(recipe, isolation))
        spare.isolation = isolation
        if len(self._spares) > SPARES_MAX:
            self.forget(next(iter(self._spares)))

    def take(self, key: SpareKey, job: str) -> Path | None:
        """Return the directory of a ready spare, which the caller must move or `discard`. It will be built again."""
        spare = self._spares.get(key)
        if spare is None or spare.directory is None or self._has_refused(key, job):
            return None
        self._spares[key] = self._spares.pop(key)
        directory, spare.directory, spare.size_bytes = spare.directory, None, 0
        return directory

    def is_built_from(self, key: SpareKey, blob: Cid) -> bool:
        return key in self._spares and self._spares[key].recipe.blob == blob

    def refuse(self, key: SpareKey, job: str) -> None:
        """Record that a job could not use the spare that it took."""
        now = trio.current_time()
        self._refusals = {refusal: end for refusal, end in self._refusals.items() if end > now}
        self._refusals[job, key.kind, key.blob] = now + REFUSAL_S

    def _has_refused(self, key: SpareKey, job: str) -> bool:
        current = (refusal for refusal, end in self._refusals.items() if end > trio.current_time())
        blobs = [blob for name, kind, blob in current if (name, kind) == (job, key.kind)]
        return key.blob in blobs or len(blobs) >= REFUSED_BLOBS_MAX

    def forget(self, key: SpareKey) -> None:
        if (spare := self._spares.pop(key, None)) is not None and spare.directory is not None:
            self.discard(spare.directory)

    def discard(self, directory: Path) -> None:
        """Leave a directory for `trim` to remove, so that its removal does not compete with a job."""
        self._garbage.append(directory)

    def find_pending(self) -> tuple[SpareKey, Spare, int] | None:
        """Return the most recently used spare that is to be built, with its key and the size of all newer ones."""
        newer_bytes = 0
        for key, spare in reversed(self._spares.items()):
            if spare.directory is None and not spare.has_failed:
                return key, spare, newer_bytes
            newer_bytes += spare.size_bytes
        return None

    def publish(self, key: SpareKey, directory: Path, size_bytes: int) -> None:
        """Offer a complete spare to jobs."""
        if (spare := self._spares.get(key)) is None:  # it was evicted meanwhile
            self.discard(directory)
        else:
            spare.directory, spare.size_bytes = directory, size_bytes

    def select_excess(self, bytes_max: int) -> dict[SpareKey, int]:
        """Return the keys and sizes of the least recently used spares, without which the rest fit in `bytes_max`."""
        selected, total = dict[SpareKey, int](), self.size_bytes
        for key, spare in self._spares.items():
            if total > bytes_max and spare.size_bytes:
                selected[key] = spare.size_bytes
                total -= spare.size_bytes
        return selected

    async def trim(self, bytes_max: int, has_blob: Callable[[Cid], bool] = lambda _: True) -> None:
        """Delete the spares that exceed `bytes_max`, and those whose blobs have expired."""
        for key in [key for key, spare in self._spares.items() if not has_blob(spare.recipe.blob)]:
            self.forget(key)
        for key in self.select_excess(bytes_max):
            self.forget(key)
        async with self._removal_lock:
            while self._garbage:
                await remove_or_warn(self._garbage[0])
                del self._garbage[0]  # only now, so that a cancellation does not lose it

    @contextmanager
    def suspend_preparation(self) -> Generator[None]:
        """Stop the preparation for the duration of a job. The job does not wait for that."""
        self._job_count += 1
        self._idle_scope.cancel()
        try:
            yield
        finally:
            self._job_count -= 1
            self._job_ended.set()

    async def wait_until_idle(self) -> trio.CancelScope:
        """Wait until a job has ended and no other is running. Return a scope that the next job cancels."""
        while not self._job_ended.is_set() or self._job_count:
            if self._job_count:
                self._job_ended = trio.Event()
            await self._job_ended.wait()
        self._job_ended, self._idle_scope = trio.Event(), trio.CancelScope()
        return self._idle_scope


@dataclass(frozen=True, slots=True)
class JobSpares:
    """One job's access to the spares. `source` is the blob of its source tree."""

    spares: Spares
    job: str
    isolation: Isolation
    cache_access: CacheAccess
    source: Cid | None

    def request(self, key: SpareKey, recipe: Recipe, blob_bytes: int) -> None:
        if blob_bytes >= BLOB_BYTES_MIN:
            self.spares.request(key, recipe, self.isolation, self.job)
