"""Remembers who could ever decrypt each shared secret, because a deleted or replaced ciphertext may still be valid."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Final

from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX
from coterie_protocols.workflow.secrets.sealed_secrets import parse_recipients_untrusted
from coterie_protocols.workflow.secrets.shared_values import SharedRecord

NoteWriter = Callable[[str, Mapping[str, str]], Awaitable[None]]
_LABELS: Final = ("name", "environment", "repository_name")


def list_recipients(sealed: str) -> frozenset[str]:
    """Return the peers that can decrypt a ciphertext. Nobody can read an invalid one."""
    try:
        return parse_recipients_untrusted(sealed)
    except BadMessage:
        return frozenset()


@dataclass(frozen=True, slots=True)
class ReaderHistory:
    """Notes with the keys `RECORD/PEER` and `RECORD/LABEL`. None is ever deleted, so concurrent writes add up."""

    replica: ReplicaQueries
    topic: str

    async def add(self, record: SharedRecord, write_notes: NoteWriter) -> None:
        """Record the recipients of a secret. Raise UserError on failure."""
        if record.kind != "secret":
            return
        facts = {label: getattr(record, label)[:NOTE_CHARS_MAX] for label in _LABELS}
        facts |= dict.fromkeys(sorted(list_recipients(record.content)), "true")
        notes = {
            f"{record.id}/{key}": text for key, text in facts.items() if text not in ("", self._read(record.id, key))
        }
        await write_notes(self.topic, notes)

    def list_read_by(self, member: PeerId) -> dict[str, SharedRecord]:
        """Return the secrets that were encrypted for a member, by ID. The records have only their labels."""
        keys = (key.partition("/") for key in self.replica.coterie.get_notes(self.topic))
        return {id_: self._build_record(id_) for id_, _, reader in keys if reader == member}

    def _build_record(self, id_: str) -> SharedRecord:
        name, environment, repository = (self._read(id_, label) for label in _LABELS)
        return SharedRecord("secret", "", environment, name, repository_name=repository)

    def _read(self, id_: str, key: str) -> str:
        note = self.replica.coterie.get_notes(self.topic).get(f"{id_}/{key}")
        return note.text if note else ""
