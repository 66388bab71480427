"""Gives the key of a GitHub App to one other member, encrypted for only that member.

The records have topics of their own, so no job can name them, and nobody re-encrypts them for other members.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from coterie.cluster.members.lookup import find_member
from coterie.cluster.secrets.record_notes import RecordNotes
from coterie.cluster.triggers.polling_views import AppKeyHoldersView
from coterie.forge.credentials.app_key import APP_HOST_HINT, AppKey, parse_app_key
from coterie.node.interface import Node
from coterie_protocols.errors import LOST_ADMIN_HINT, BadMessage, NotAllowed, NotFound, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.notes import SHARED_TOPIC_PREFIX
from coterie_protocols.workflow.secrets.shared_values import (
    SECRET_RANDOM_BYTES,
    SharedRecord,
    open_secret_untrusted,
    seal_secret,
)

TOPIC_PREFIX: Final = f"{SHARED_TOPIC_PREFIX}app-keys/"
"""Only admins may write these topics. The name of each record is its recipient's ID."""


@dataclass(slots=True)
class AppKeySharing:
    """Implements `AppKeyOperations`. `app` is the App that this machine uses, if any."""

    node: Node
    app: AppKey | None
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def give(self, member: str, *, is_given: bool) -> AppKeyHoldersView:
        node = self.node
        if not node.local.may("admin"):
            raise NotAllowed("only an admin can share the App's key", f"use an admin's machine; {LOST_ADMIN_HINT}")
        recipient = find_member(node, member, include_former=not is_given)
        records, record = RecordNotes(node, TOPIC_PREFIX), _build_record(recipient)
        async with self._lock:
            if not is_given:
                if record.id not in records.read_all():
                    hint = "a key in its own settings stays in use; to revoke that one, delete it on GitHub"
                    raise NotFound(f"this machine knows of no key that was given to {member}", hint)
                await records.delete(record.id, self.node.write_notes)
            elif self.app is None:
                raise UserError(
                    "this machine has no GitHub App", "run `coterie github app`, and then `coterie restart`"
                )
            elif not self.app.server_url:
                raise UserError("the settings do not say which host the App belongs to", APP_HOST_HINT)
            elif not node.coterie.repositories.is_poller(recipient):
                hint = "it needs the role `submit`, and `work` or `admin`; see: coterie peer list"
                raise NotAllowed(f"{member} cannot poll repositories, so it does not get the App's key", hint)
            else:
                value = f"{self.app.id} {self.app.server_url}\n{self.app.export_key()}"
                content, digest = seal_secret(value, [recipient], secrets.token_bytes(SECRET_RANDOM_BYTES))
                await records.write(replace(record, content=content, digest=digest), self.node.write_notes)
        holders = (PeerId(item.name) for item in records.read_all().values())
        return AppKeyHoldersView(tuple(sorted(node.members.get_name(id_) for id_ in holders if id_ in node.members)))


def find_given_key(replica: ReplicaQueries, key: SigningKey, now_ms: Callable[[], int]) -> AppKey | None:
    """Return the App whose key an admin has given to this machine, if any. Raise UserError if it is unusable."""
    record = RecordNotes(replica, TOPIC_PREFIX).read_all().get(_build_record(replica.me).id)
    if record is None:
        return None
    try:
        header, _, text = open_secret_untrusted(record.content, record.digest, key).partition("\n")
    except BadMessage as error:
        raise UserError(f"cannot decrypt the App's key: {error}", "ask an admin to give it again") from None
    id_, _, server_url = header.partition(" ")
    return parse_app_key(id_, text.encode(), "the record that an admin has shared", now_ms, server_url)


def _build_record(recipient: PeerId) -> SharedRecord:
    return SharedRecord("secret", "", "", recipient)
