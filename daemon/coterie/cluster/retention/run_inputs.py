"""Finds the blobs that a run starts with although no event names them. See `formats/input_index.py`.

An index attaches its blobs to its run's series on every machine that stores it. Nothing is recorded, so no crash can
come between a submission and the protection of its inputs.

The large files of the source tree then count like any attached blob. The inputs of items are retained in the same way,
but repair gives them no second copy, and after a success they are only a cache.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

import trio

from coterie.cluster.retention.gc_roots import RUNS_PER_CHECKPOINT
from coterie.formats.input_index import INDEX_ARTIFACT, INDEX_BYTES_MAX, InputIndex
from coterie.node.ports.blobs import Attachment
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import Cid, PeerId, RunId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.run_kinds import EXEC_KINDS
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run

CACHED_INDEXES_MAX: Final = 64


class IndexBlobs(Protocol):
    def get_size(self, cid: Cid) -> int: ...

    def read_bytes(self, cid: Cid) -> bytes: ...


class InputAttachments(NamedTuple):
    source: list[Attachment]
    items: list[Attachment]
    cached: set[Cid]
    """The inputs of items whose series have all succeeded."""


@dataclass(slots=True)
class RunInputs:
    """Reads the indexes that this machine stores."""

    replica: ReplicaQueries
    blobs: IndexBlobs
    _indexes: dict[RunId, Cid | None] = field(default_factory=dict[RunId, Cid | None])
    """Finding the index of a finished run loads its records."""
    _served: BoundedCache[Cid, frozenset[Cid]] = field(default_factory=lambda: BoundedCache(CACHED_INDEXES_MAX))

    async def list_attachments(self, runs: Iterable[Run]) -> InputAttachments:
        """Return what the indexes of these runs attach. May raise UserError."""
        self._indexes = {run: index for run, index in self._indexes.items() if self.replica.runs.get(run)}
        indexes: set[tuple[RunId, Cid]] = set()
        succeeded: set[RunId] = set()
        for number, run in enumerate(list(runs)):
            if (index := self._find_index(run)) is not None:
                indexes.add((get_first_run(run), index))
                if self.replica.runs.get_status(run) == "success":
                    succeeded.add(get_first_run(run))
            if number % RUNS_PER_CHECKPOINT == RUNS_PER_CHECKPOINT - 1:
                await trio.lowlevel.checkpoint()
        if not indexes:
            return InputAttachments([], [], set())
        return await trio.to_thread.run_sync(self._read_attachments, indexes, succeeded)

    def _read_attachments(self, indexes: set[tuple[RunId, Cid]], succeeded: set[RunId]) -> InputAttachments:
        source: list[Attachment] = []
        items: list[Attachment] = []
        for series, cid in indexes:
            index = self._read(cid) or InputIndex()
            source += (Attachment(blob, series, 0) for blob in index.source)
            items += (Attachment(blob, series, 0) for blob in index.list_item_blobs())
        retained = {item.blob for item in items if item.series not in succeeded}
        return InputAttachments(source, items, {item.blob for item in items} - retained)

    def may_read(self, peer: PeerId, blob: Cid) -> bool:
        """Return whether a blob is an input of an unfinished run whose files a temporary member may read."""
        access = self.replica.capacity.file_access
        indexes = (self._find_index(run) for run in self.replica.runs.unfinished if access.may_read_run(peer, run))
        return any(blob in self._list_served(index) for index in indexes if index is not None)

    def _list_served(self, cid: Cid) -> frozenset[Cid]:
        if cid not in self._served and (index := self._read(cid)) is not None:
            self._served.put(cid, frozenset(index.list_blobs()))
        return self._served.get(cid) or frozenset()

    def _find_index(self, run: Run) -> Cid | None:
        """A schedule's runs start without artifacts."""
        if run.kind not in EXEC_KINDS or run.origin is None or run.origin.trigger_key:
            return None
        if run.id not in self._indexes:
            artifact = find_initial_artifact(run, INDEX_ARTIFACT)
            self._indexes[run.id] = artifact.blob if artifact else None
        return self._indexes[run.id]

    def _read(self, cid: Cid) -> InputIndex | None:
        with suppress(KeyError, BadMessage):  # the run's jobs report a malformed one
            return read_index(self.blobs, cid)
        return None


def find_initial_artifact(run: Run, name: str) -> Artifact | None:
    """Return an artifact as it was submitted. Any job of the run can upload another under its name."""
    artifacts = run.submission.op.artifacts if run.submission is not None else ()
    return next((artifact for artifact in artifacts if artifact.name == name), None)


def read_index(blobs: IndexBlobs, cid: Cid) -> InputIndex:
    """This blocks. Raise KeyError if the blob is not stored, or BadMessage."""
    if blobs.get_size(cid) > INDEX_BYTES_MAX:
        raise BadMessage("the index of the run's inputs is too large")
    return InputIndex.decode_untrusted(blobs.read_bytes(cid))
