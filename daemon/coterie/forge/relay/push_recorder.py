"""Records a job's pushes, and withdraws those that the server rejects."""

from dataclasses import dataclass, field
from typing import Final

from coterie.cluster.repository_records import JOB_PUSHES, build_job_push_key, record_job_push
from coterie.forge.relay.git_protocol import UPDATES_MAX, RefUpdate
from coterie.peer.peer import Peer
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.scheduling.notes import NoteValue
from coterie_protocols.scheduling.repositories import build_topic

_REMEMBERED_MAX: Final = 2 * UPDATES_MAX


@dataclass(slots=True)
class PushRecorder:
    """The records of one connection to the relay. The methods raise UserError on failure."""

    peer: Peer
    repository_id: str
    _written: BoundedCache[RefUpdate, tuple[NoteValue | None, NoteValue | None]] = field(
        default_factory=lambda: BoundedCache(_REMEMBERED_MAX, lru=True)
    )
    """The note of each update, before and after it was recorded."""

    async def record(self, update: RefUpdate) -> None:
        previous = self._read_note(update)
        await record_job_push(self.peer, self.repository_id, update.ref, update.old or NULL_SHA, update.new or NULL_SHA)
        self._written.put(update, (previous, self._read_note(update)))

    async def withdraw(self, update: RefUpdate) -> None:
        """Restore the note that `record` replaced, unless another job has recorded the same update since."""
        previous, own = self._written.get(update) or (None, None)
        if own is not None and own == self._read_note(update):
            await self.peer.write_notes(self._topic, {_build_key(update): previous.text if previous else ""})

    @property
    def _topic(self) -> str:
        return build_topic(self.repository_id, JOB_PUSHES)

    def _read_note(self, update: RefUpdate) -> NoteValue | None:
        return self.peer.replica.coterie.get_notes(self._topic).get(_build_key(update))


def _build_key(update: RefUpdate) -> str:
    return build_job_push_key(update.ref, update.new or NULL_SHA)
