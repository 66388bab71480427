"""Values that an admin gives to the daemons of other machines: forge credentials and shared settings.

They are stored, and re-encrypted for new readers, like shared secrets. They have topics of their own, so no job can
name them. SPEC.md section 11 defines the format.
"""

import secrets
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

import trio

from coterie.cluster.secrets.reader_history import list_recipients
from coterie.cluster.secrets.record_notes import RecordNotes
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.node.interface import Node
from coterie_protocols.clock.ops import Role
from coterie_protocols.errors import LOST_ADMIN_HINT, NotAllowed
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.notes import SERVERS_SCOPE, SHARED_TOPIC_PREFIX
from coterie_protocols.workflow.secrets.shared_values import SECRET_RANDOM_BYTES, SharedRecord, seal_secret

SERVERS: Final = "servers"
WORKERS: Final = "workers"
_ROLES: Final[Mapping[str, tuple[Role, ...]]] = {SERVERS: ("server",), WORKERS: ("server", "work", "admin")}
"""The roles that make up each audience. The `environment` of a secret's record names its audience."""


def has_secret_for_workers(replica: ReplicaQueries) -> bool:
    """Return whether a shared setting of all machines is a secret. Only `action_url` can be, if it has a login."""
    records = RecordNotes(replica, SHARED_TOPIC_PREFIX + SERVERS_SCOPE).read_all().values()
    return any(record.kind == "secret" and record.environment == WORKERS for record in records)


class GivenValues(SharedStore):
    """The records under one `scope` of the shared topics. Changes may raise UserError."""

    def __init__(self, node: Node, key: SigningKey, scope: str = SERVERS_SCOPE) -> None:
        super().__init__(node, key, scope)
        self.node = node
        self._lock = trio.Lock()

    def require_admin(self, action: str) -> None:
        if not self.node.local.may("admin"):
            raise NotAllowed(f"only an admin can {action}", f"use an admin's machine; {LOST_ADMIN_HINT}")

    def list_audience(self, audience: str) -> set[PeerId]:
        members = self.node.members
        candidates = members.find_with_role(*_ROLES.get(audience, ()))
        return {peer for peer in candidates if not members.lacks_privilege(peer, "secrets")}

    async def put(self, record: SharedRecord, value: str, readers: Collection[PeerId] = ()) -> None:
        """Add or replace a value. A secret is encrypted for `readers`, by default its audience and this machine."""
        if record.kind == "secret":
            readers = readers or {*self.list_readers(record), self.node.me}
            content, digest = seal_secret(value, readers, secrets.token_bytes(SECRET_RANDOM_BYTES))
            record = replace(record, content=content, digest=digest)
        else:
            record = replace(record, content=value)
        async with self._lock:
            await self.records.write(replace(record, updated_ms=self.node.now().wall_ms), self.node.write_notes)

    async def delete(self, record: SharedRecord) -> None:
        async with self._lock:
            await self.records.delete(record.id, self.node.write_notes)

    def read(self, record: SharedRecord) -> str | None:
        """Return the value of a stored record, or None if it is not encrypted for this machine."""
        return self.decrypt(record) if record.kind == "secret" else record.content

    def list_readers(self, record: SharedRecord, *, is_new_value: bool = False) -> list[PeerId]:
        return sorted(self.list_audience(record.environment))

    def get_recipients(self, record: SharedRecord) -> frozenset[str]:
        """Return the peers that can decrypt the record or its copy."""
        return frozenset[str]().union(*map(list_recipients, self._iter_ciphertexts(record)))

    def list_secrets(self) -> list[SharedRecord]:
        records = (record for record in self.records.read_all().values() if record.kind == "secret")
        return sorted(records, key=lambda record: record.name)

    def _get_reader_facts(self) -> object:
        return [self.list_audience(audience) for audience in _ROLES]

    def _is_outdated(self, record: SharedRecord) -> bool:
        """Only a new reader needs a copy. A former one knows the value, whatever is written now."""
        return record.kind == "secret" and not self.get_recipients(record).issuperset(self.list_readers(record))
