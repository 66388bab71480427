"""Remembers which blobs a temporary member was the first to name.

Every member can read the CIDs of all files in the history. Without this record, a temporary member could list one as an
artifact of its own job, and then ask for it as a file of that run.

The record depends on the order in which the events arrived, so it is not part of the replicated state. That order
suffices: a member that stores a blob has seen the event that named it before.
"""

from collections.abc import Iterator

from coterie_protocols.clock.ops import Done, Op, RunId, Saved, Submit, get_referenced_blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.scheduling.caches import BlobFingerprints


class BlobOrigins:
    def __init__(self) -> None:
        self._named = BlobFingerprints()
        self._introduced = BlobFingerprints()
        """The pairs of a run and a blob that no event had named before a temporary member did so for that run."""

    def add(self, op: Op, *, is_temporary: bool) -> None:
        for blob in _iter_blobs(op):
            if is_temporary and isinstance(op, Done | Saved) and blob not in self._named:
                self._introduced.add(_pair(op.run, blob))
            self._named.add(blob)

    def is_named(self, blob: Cid) -> bool:
        return blob in self._named

    def is_introduced(self, run: RunId, blob: Cid) -> bool:
        return _pair(run, blob) in self._introduced


def _pair(run: RunId, blob: Cid) -> Cid:
    return compute_file_cid(f"{run} {blob}".encode())


def _iter_blobs(op: Op) -> Iterator[Cid]:
    yield from get_referenced_blobs(op)
    if isinstance(op, Submit | Saved):
        yield from (artifact.blob for artifact in op.artifacts)
    if isinstance(op, Done | Saved):
        yield from (cache.blob for cache in op.caches)
