"""Stores shared records in the clock as notes, which members of all releases replicate and never prune.

A record is longer than a note, so it is split into chunks under its own topic. An index note, which is written after
the chunks, names them. A new version has other keys than the current one, so readers never see a partial record.
"""

import hashlib
from collections.abc import Mapping
from typing import Final

import structlog

from coterie.cluster.secrets.reader_history import NoteWriter, ReaderHistory
from coterie_protocols.errors import BadMessage
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX
from coterie_protocols.workflow.secrets.shared_values import SharedRecord, decode_record_untrusted, encode_record

_AUTHOR_CHARS: Final = 8
_VERSION_CHARS: Final = 16
PATTERN_CHARS_MAX: Final = 160
"""An index note also holds the pattern of a rules record."""

log = structlog.get_logger(__name__)


class RecordNotes:
    """The records under the topics that start with `prefix`. Writes of one record must not overlap."""

    def __init__(self, replica: ReplicaQueries, prefix: str) -> None:
        self._replica = replica
        self._prefix = prefix
        self._index_topic = f"{prefix}index"
        self.readers = ReaderHistory(replica, f"{prefix}readers")
        self._decoded: dict[tuple[str, str], SharedRecord | None] = {}
        """The records by the key and text of their index note. An invalid record is None."""

    def read_all(self) -> dict[str, SharedRecord]:
        """Return the valid records by ID."""
        entries = [(id_, note.text) for id_, note in self._replica.coterie.get_notes(self._index_topic).items()]
        self._decoded = {
            entry: self._decoded[entry] if entry in self._decoded else self._decode(*entry) for entry in entries
        }
        return {record.id: record for record in self._decoded.values() if record is not None}

    def has(self, id_: str) -> bool:
        return id_ in self._replica.coterie.get_notes(self._index_topic)

    def list_unreadable(self) -> set[str]:
        """Return the IDs of the records that exist, but are invalid."""
        self.read_all()
        return {id_ for (id_, _), record in self._decoded.items() if record is None}

    def list_rule_patterns(self) -> set[str]:
        """Return the patterns that have rules, even if those are unreadable."""
        slots = (note.text.partition(" ")[0] for note in self._replica.coterie.get_notes(self._index_topic).values())
        return {slot[_AUTHOR_CHARS + len("v") + _VERSION_CHARS :] for slot in slots} - {""}

    def _decode(self, id_: str, index_note: str) -> SharedRecord | None:
        slot, _, checksum = index_note.partition(" ")
        chunks = self._read_chunks(id_, slot)
        text = "".join(chunks[key] for key in sorted(chunks))
        try:
            if _compute_checksum(text) != checksum:
                raise BadMessage("shared value: the chunks do not match their checksum")
            return decode_record_untrusted(text)
        except BadMessage as error:
            log.warning("ignoring an invalid shared value", record=id_, reason=str(error))
            return None

    def _read_chunks(self, id_: str, key_prefix: str) -> dict[str, str]:
        notes = self._replica.coterie.get_notes(self._prefix + id_)
        return {key: note.text for key, note in notes.items() if key.startswith(key_prefix)}

    async def write(self, record: SharedRecord, write_notes: NoteWriter) -> None:
        """Add or replace a record. Raise UserError on failure, in which case the previous record stays intact."""
        await self._record_stored_readers(record.id, write_notes)
        await self.readers.add(record, write_notes)
        text = encode_record(record)
        slot = self._choose_slot(record, text)
        starts = range(0, len(text), NOTE_CHARS_MAX)
        chunks = {f"{slot}{number:05}": text[start : start + NOTE_CHARS_MAX] for number, start in enumerate(starts)}
        await write_notes(self._prefix + record.id, dict.fromkeys(self._read_chunks(record.id, slot), "") | chunks)
        await write_notes(self._index_topic, {record.id: f"{slot} {_compute_checksum(text)}"})
        await self._delete_own_chunks(record.id, write_notes, keep=chunks)

    def _choose_slot(self, record: SharedRecord, text: str) -> str:
        """Return the prefix of a new version's keys.

        A restored admin can reuse keys that it has written since its backup, which makes both versions invalid. Rules
        therefore never share keys. Values alternate between two sets, because a deleted key is retained forever.
        """
        author = self._replica.me[-_AUTHOR_CHARS:]
        if record.kind == "environment":
            return f"{author}v{_compute_checksum(text)[:_VERSION_CHARS]}{record.pattern}"
        current = self._replica.coterie.get_notes(self._index_topic).get(record.id)
        return f"{author}b" if current and current.text.startswith(f"{author}a") else f"{author}a"

    async def delete(self, id_: str, write_notes: NoteWriter) -> None:
        """Delete a record. Raise UserError on failure."""
        await self._record_stored_readers(id_, write_notes)
        await write_notes(self._index_topic, {id_: ""})
        await self._delete_own_chunks(id_, write_notes, keep={})

    async def _record_stored_readers(self, id_: str, write_notes: NoteWriter) -> None:
        """An older release writes a secret without recording its readers."""
        if stored := self.read_all().get(id_):
            await self.readers.add(stored, write_notes)

    async def _delete_own_chunks(self, id_: str, write_notes: NoteWriter, keep: Mapping[str, str]) -> None:
        """Delete superseded chunks, so that the events that contain them can be pruned."""
        own_keys = self._read_chunks(id_, self._replica.me[-_AUTHOR_CHARS:])
        await write_notes(self._prefix + id_, {key: "" for key in own_keys if key not in keep})


def _compute_checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
