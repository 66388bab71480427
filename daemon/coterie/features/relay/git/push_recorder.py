"""Records a job's pushes, renews the records while the pushes may be under way, and withdraws rejected ones."""

from dataclasses import dataclass, field
from typing import Final, NoReturn

import structlog
import trio

from coterie.cluster.repository_records import JOB_PUSHES, build_job_push_key, record_job_push
from coterie.features.relay.git.git_protocol import UPDATES_MAX, RefUpdate
from coterie.features.relay.git.ref_names import BRANCH, TAG
from coterie.features.relay.loops import LoopGuard
from coterie.forge.events.job_pushes import OUTCOME_S_MAX
from coterie.node.interface import Node
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.notes import NoteValue
from coterie_protocols.scheduling.repositories import build_topic

RENEWAL_INTERVAL_S: Final = OUTCOME_S_MAX / 5
_REMEMBERED_MAX: Final = 2 * UPDATES_MAX

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class PushRecorder:
    """The records of one connection to the relay. The methods raise UserError on failure.

    There is a `guard` if a push has started the job's run, and the repository is on a forge.
    """

    node: Node
    repository_id: str
    guard: LoopGuard | None = None
    _written: dict[RefUpdate, tuple[NoteValue | None, NoteValue | None]] = field(
        default_factory=dict[RefUpdate, tuple[NoteValue | None, NoteValue | None]]
    )
    """The note of each update, before and after it was recorded."""

    async def require_no_loop(self) -> None:
        """Raise RelayError if the job must not push."""
        if self.guard is not None:
            await self.guard.require_no_loop()

    async def record(self, update: RefUpdate) -> None:
        if self.guard is not None and update.new and update.ref.startswith((BRANCH, TAG)):
            await self.guard.record(update.new)
        self._written.pop(update, None)
        await self._write(update, self._read_note(update))
        if len(self._written) > _REMEMBERED_MAX:
            del self._written[next(iter(self._written))]

    async def _write(self, update: RefUpdate, previous: NoteValue | None) -> None:
        await record_job_push(self.node, self.repository_id, update.ref, update.old or NULL_SHA, update.new or NULL_SHA)
        self._written[update] = previous, self._read_note(update)

    async def keep_renewing(self) -> NoReturn:
        """Keep pollers from discarding the records of slow pushes, until cancelled."""
        while True:
            await trio.sleep(RENEWAL_INTERVAL_S)
            for update in tuple(self._written):
                try:
                    if self._is_own(update):
                        await self._write(update, self._written[update][0])
                except UserError as error:
                    log.warning("cannot renew the record of a job's push", reason=error.message)

    async def withdraw(self, update: RefUpdate) -> None:
        """Restore the note that `record` replaced, unless another job has recorded the same update since."""
        if self._is_own(update):
            previous, _ = self._written.pop(update)
            await self.node.write_notes(self._topic, {_build_key(update): previous.text if previous else ""})

    def _is_own(self, update: RefUpdate) -> bool:
        """Return whether an update's note is still the one that this connection wrote."""
        _, own = self._written.get(update, (None, None))
        return own is not None and own == self._read_note(update)

    @property
    def _topic(self) -> str:
        return build_topic(self.repository_id, JOB_PUSHES)

    def _read_note(self, update: RefUpdate) -> NoteValue | None:
        return self.node.coterie.get_notes(self._topic).get(_build_key(update))


def _build_key(update: RefUpdate) -> str:
    return build_job_push_key(update.ref, update.new or NULL_SHA)
