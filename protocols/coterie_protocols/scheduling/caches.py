"""Indexes the caches that jobs have saved for later runs.

Caches are immutable: a job does not save a cache if it finds one for the key. The newest cache for a key still wins,
because a cache whose blob no longer exists on any machine must not block its key forever. The oldest caches are evicted
first. A deletion counts as an entry, so that it is never evicted or pruned before the caches that it hides.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Cache, Done, Saved
from coterie_protocols.encoding import Cid, encode_link
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority

CACHES_MAX: Final = 1_000
_FINGERPRINT_BYTES: Final = 6
_BUCKETS: Final = 4096

_CacheOrder = tuple[int, Cid, int, int]
"""(Lamport time, event, op index, position in the op)."""


class CacheEntry(NamedTuple):
    """The save or the deletion of a cache."""

    header: Header
    cache: Cache
    is_deletion: bool = False


class BlobFingerprints:
    """A compact set of blobs that uses six bytes per blob.

    The false-positive rate is about 1e-14, and a false positive only delays the eviction of a cache.
    """

    def __init__(self) -> None:
        self._buckets: dict[int, bytearray] = {}  # bucket -> concatenated fingerprints

    def add(self, blob: Cid) -> None:
        if blob not in self:
            bucket, fingerprint = _compute_fingerprint(blob)
            self._buckets.setdefault(bucket, bytearray()).extend(fingerprint)

    def __contains__(self, blob: Cid) -> bool:
        bucket, fingerprint = _compute_fingerprint(blob)
        fingerprints = self._buckets.get(bucket, b"")
        offset = fingerprints.find(fingerprint)
        while offset % _FINGERPRINT_BYTES and offset >= 0:  # an unaligned match spans two fingerprints
            offset = fingerprints.find(fingerprint, offset + 1)
        return offset >= 0


def _compute_fingerprint(blob: Cid) -> tuple[int, bytes]:
    digest = encode_link(blob)[-32:]
    return int.from_bytes(digest[:2]) % _BUCKETS, digest[2 : 2 + _FINGERPRINT_BYTES]


class CacheIndex:
    """All caches ever saved. Only the newest `caches_max` whose authors had the `work` role can be restored."""

    def __init__(self, caches_max: int = CACHES_MAX) -> None:
        self._caches_max = caches_max
        self._saved: dict[_CacheOrder, CacheEntry] = {}
        self._deleted: set[Cache] = set()
        self._tasks: dict[Cache, str] = {}
        self.early: set[tuple[Cid, Cid]] = set()
        """The claim and the blob of each cache that was published before its job's result."""
        self._restorable: tuple[Authority, tuple[Cache, ...]] | None = None
        self._other_blobs = BlobFingerprints()

    def add_other_references(self, blobs: Iterable[Cid]) -> None:
        """Record blobs that are referenced other than as a cache, so that they are not deleted with a cache."""
        for blob in blobs:
            self._other_blobs.add(blob)

    def has_other_reference(self, blob: Cid) -> bool:
        """Return whether a blob is referenced other than as a cache."""
        return blob in self._other_blobs

    def add_result(self, header: Header, index: int, op: Done | Saved) -> None:
        """Record the caches of a job, regardless of its status."""
        for position, cache in enumerate(op.caches):
            self._saved[header.lamport, header.cid, index, position] = CacheEntry(header, cache)
            self._tasks[cache] = op.task
            if isinstance(op, Saved):
                self.early.add((op.claim, cache.blob))
            self._restorable = None
        if isinstance(op, Saved):
            for position, cache in enumerate(op.deleted, len(op.caches)):
                self._saved[header.lamport, header.cid, index, position] = CacheEntry(header, cache, is_deletion=True)
                self._deleted.add(cache)
                self._restorable = None

    def is_deleted(self, cache: Cache, authority: Authority) -> bool:
        """Return whether a cache was deleted, and has not been saved again."""
        return cache in self._deleted and cache not in self.get_restorable(authority)

    @property
    def removable(self) -> tuple[Cache, ...]:
        """All caches whose blobs have no other reference, whether or not they can be restored."""
        return tuple(cache for cache in self._tasks if cache.blob not in self._other_blobs)

    def get_restorable(self, authority: Authority) -> tuple[Cache, ...]:
        """Return the caches that jobs can restore, newest first."""
        if self._restorable is None or self._restorable[0] is not authority:
            self._restorable = authority, tuple(entry.cache for entry in self.list_saves(authority))
        return self._restorable[1]

    def list_with_tasks(self, authority: Authority) -> list[tuple[Cache, str]]:
        """Return the restorable caches, newest first, each with the id of the task that saved it."""
        return [(cache, self._tasks[cache]) for cache in self.get_restorable(authority)]

    def find_author(self, blob: Cid) -> PeerId | None:
        """Return a member that has saved a blob as a cache."""
        saves = (entry for entry in reversed(self._saved.values()) if not entry.is_deletion)
        return next((entry.header.author for entry in saves if entry.cache.blob == blob), None)

    def get_events(self, authority: Authority) -> set[Cid]:
        """Return the events that saved the restorable caches, and those of the current deletions."""
        blobs = {cache.blob for cache in self.get_restorable(authority)}
        saves = {entry.header.cid for entry in self._saved.values() if entry.cache.blob in blobs}
        return saves | {entry.header.cid for entry in self._select_current(authority)}

    def list_saves(self, authority: Authority) -> list[CacheEntry]:
        """Return the entries of the restorable caches, newest first."""
        return [entry for entry in reversed(self._select_current(authority)) if not entry.is_deletion]

    def _select_current(self, authority: Authority) -> list[CacheEntry]:
        newest: dict[tuple[str, str, str], CacheEntry] = {}
        for order in sorted(self._saved):
            entry = self._saved[order]
            if authority.had_role(entry.header, "work"):
                key = entry.cache.key, entry.cache.version, entry.cache.scope
                newest.pop(key, None)
                newest[key] = entry
        return list(newest.values())[-self._caches_max :]
