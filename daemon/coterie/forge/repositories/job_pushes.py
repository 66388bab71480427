"""Recognition of the pushes that jobs made with their own token, which start no workflows."""

from dataclasses import dataclass, field
from typing import Final

from coterie.cluster.repository_records import JOB_PUSHES, build_job_push_key, update_notes
from coterie.peer.peer import Peer
from coterie.system.wall_clock import unix_ms
from coterie_protocols.scheduling.repositories import build_topic

RETENTION_MS: Final = 86_400_000
_HANDLED: Final = "handled "


@dataclass(slots=True)
class JobPushes:
    """The job pushes of one repository, during one sync.

    A push is marked once it has been handled, so that a person who later moves the ref back to the same commit does
    start workflows. The marked note stays for a while, because the forge updates pull requests later than refs.
    """

    peer: Peer
    repository_id: str
    _handled: dict[str, str] = field(default_factory=dict[str, str])

    @property
    def _topic(self) -> str:
        return build_topic(self.repository_id, JOB_PUSHES)

    def rewind(self, ref: str, before: str, after: str, *, include_handled: bool = False) -> str:
        """Return where `ref` was before the job pushes that ended its move from `before` to `after`.

        The result is `before` if only jobs moved the ref, and `after` if the last push was not a job's.
        """
        notes = dict(self.peer.replica.coterie.get_notes(self._topic))
        while after != before and (note := notes.pop(key := build_job_push_key(ref, after), None)):
            if note.text.startswith(_HANDLED) and not include_handled:
                break
            after = note.text.removeprefix(_HANDLED)
            if not include_handled:
                self._handled[key] = _HANDLED + after
        return after

    async def save(self) -> None:
        """Mark the pushes that `rewind` found, and prune old ones. Raise UserError on failure."""
        notes = self.peer.replica.coterie.get_notes(self._topic)
        expired = {key: "" for key, note in notes.items() if unix_ms() - note.time_ms > RETENTION_MS}
        await update_notes(self.peer, self._topic, self._handled | expired)
