"""Reads the shared secrets, variables and environment rules, and re-encrypts the secrets when membership changes.

Only admins write records. Any member that can decrypt a secret may write a re-encrypted copy, so a new member receives
the secrets while no admin is online. A copy never replaces the record, and so cannot undo a concurrent rotation.
"""

import secrets
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Final, TypeVar

import structlog
import trio

from coterie.cluster.secrets.record_notes import RecordNotes
from coterie.peer.peer import Peer
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.notes import RESEALED_TOPIC_PREFIX, SHARED_TOPIC_PREFIX
from coterie_protocols.workflow.sealed_secrets import RANDOM_BYTES, NotARecipient, parse_recipients_untrusted
from coterie_protocols.workflow.shared_values import SharedRecord, open_secret_untrusted, reseal_secret

STAGGER_S: Final = 1.0
"""Before it re-encrypts, a member waits this long for each online reader that precedes it, which avoids duplicates."""
CHECK_INTERVAL_S_MIN: Final = 0.5
RETRY_S: Final = 30.0

T = TypeVar("T")
log = structlog.get_logger(__name__)


class SharedStore:
    """The shared records in a replica. `key` is the local peer's signing key."""

    def __init__(self, replica: Replica, key: SigningKey) -> None:
        self._replica = replica
        self._key = key
        self.records = RecordNotes(replica, SHARED_TOPIC_PREFIX)
        self._copies = RecordNotes(replica, RESEALED_TOPIC_PREFIX)

    def list_readers(self) -> list[PeerId]:
        """Return the members for which secrets are encrypted: those that run jobs, and admins."""
        return sorted(self._replica.members.find_with_role("work", "admin"))

    def decrypt(self, record: SharedRecord) -> str | None:
        """Return the value of a secret, or None if it is not encrypted for this machine."""
        return self._apply_to_readable(record, lambda sealed: open_secret_untrusted(sealed, record.digest, self._key))

    def _apply_to_readable(self, record: SharedRecord, operation: Callable[[str], T]) -> T | None:
        for sealed in self._iter_ciphertexts(record):
            with suppress(NotARecipient, BadMessage):  # the other ciphertext may be readable
                return operation(sealed)
        return None

    def _iter_ciphertexts(self, record: SharedRecord) -> Iterator[str]:
        """Yield the ciphertexts of a secret, newest first."""
        copy = self._copies.read_all().get(record.id)
        if copy is not None and copy.digest == record.digest:
            yield copy.content
        yield record.content

    def get_recipients(self, record: SharedRecord) -> frozenset[str]:
        """Return the peers for which the newest ciphertext of a secret is encrypted."""
        try:
            return parse_recipients_untrusted(next(self._iter_ciphertexts(record)))
        except BadMessage:
            return frozenset()

    def list_readable_by(self, member: PeerId) -> list[SharedRecord]:
        """Return the secrets that are encrypted for a member, in the record or in its latest copy."""
        readable: dict[str, SharedRecord] = {}
        for record in self.records.read_all().values():
            for sealed in self._iter_ciphertexts(record) if record.kind == "secret" else ():
                with suppress(BadMessage):  # nobody can read an invalid ciphertext
                    if member in parse_recipients_untrusted(sealed):
                        readable[record.id] = record
        return list(readable.values())

    async def reseal_forever(self, peer: Peer) -> None:
        """Keep all secrets encrypted for exactly the current readers, until cancelled."""
        checked: object = None
        with peer.changes.watch() as changes:
            while True:
                changes.pending.clear()
                state = self.list_readers(), self.records.read_all(), self._copies.read_all()
                if state != checked and self._replica.coterie.repositories.is_poller(self._replica.me):
                    try:
                        await self._reseal_outdated(peer)
                    except UserError as error:
                        log.warning("cannot re-encrypt the shared secrets", reason=error.message, retry_s=RETRY_S)
                        await trio.sleep(RETRY_S)
                        continue
                    checked = state
                await trio.sleep(CHECK_INTERVAL_S_MIN)
                await changes.wait()

    async def _reseal_outdated(self, peer: Peer) -> None:
        if not any(map(self._is_outdated, self.records.read_all().values())):
            return
        me, members = self._replica.me, self._replica.members
        await trio.sleep(STAGGER_S * sum(reader < me and members.is_online(reader) for reader in self.list_readers()))
        for record in self.records.read_all().values():
            if self._is_outdated(record) and (sealed := self._reseal(record)):
                await self._copies.write(replace(record, content=sealed), peer.write_notes)
                log.info("re-encrypted a shared secret for the current members", name=record.name)

    def _is_outdated(self, record: SharedRecord) -> bool:
        return record.kind == "secret" and self.get_recipients(record) != set(self.list_readers())

    def _reseal(self, record: SharedRecord) -> str | None:
        readers, random = self.list_readers(), secrets.token_bytes(RANDOM_BYTES)
        return self._apply_to_readable(
            record, lambda sealed: reseal_secret(sealed, record.digest, self._key, readers, random)
        )
