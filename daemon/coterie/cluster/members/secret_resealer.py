"""Reseals the secrets of this machine's registered workflows after one of their recipients leaves or is removed.

The former member still knows any secrets that it has already read. Only the user can rotate those secrets.
"""

import secrets
from dataclasses import dataclass, replace

import structlog
import trio

from coterie.cluster.secrets.recipients import list_registration_readers
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie_protocols.clock.ops import Register
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.workflow.blobs.registration import decode_registration_untrusted, encode_registration
from coterie_protocols.workflow.secrets.sealed_secrets import (
    RANDOM_BYTES,
    open_sealed_untrusted,
    parse_recipients_untrusted,
    seal,
)

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SecretResealer:
    """Reseals the workflows that were registered by the local peer, whose signing key is `key`."""

    node: Node
    blobs: Blobs
    key: SigningKey

    async def run(self) -> None:
        """Check the registrations at startup and after each removal, until cancelled. A hold postpones this."""
        handled = frozenset[PeerId]()
        with self.node.changes.watch() as changes:
            while True:
                former = frozenset(self.node.members.former)
                if former - handled and self.node.me not in former and not self.node.members.outdated:
                    await self._reseal_all(former)
                    handled = former
                changes.pending.clear()
                await changes.wait()

    async def _reseal_all(self, former: frozenset[PeerId]) -> None:
        for name, registration in tuple(self.node.coterie.registrations.items()):
            if registration.header.author != self.node.me:
                continue
            try:
                if op := self._reseal(registration.op, former):
                    await self.node.register(op)
                    log.info("resealed the secrets of a registered workflow", workflow=name)
            except (BadMessage, UserError, OSError) as error:
                log.warning(
                    "cannot reseal a workflow's secrets; a former member can still read them",
                    workflow=name,
                    why=str(error),
                )
            await trio.lowlevel.checkpoint()

    def _reseal(self, op: Register, former: frozenset[PeerId]) -> Register | None:
        """Return the registration sealed for the current members, or None if no former member is a recipient."""
        if not self.blobs.has(op.workflow):
            return None
        with self.blobs.open_blob(op.workflow) as file:
            workflow = decode_registration_untrusted(file.read())
        if not workflow.secrets or former.isdisjoint(parse_recipients_untrusted(workflow.secrets)):
            return None
        me = self.node.me
        readers = list_registration_readers(self.node)
        values = open_sealed_untrusted(workflow.secrets, me, self.key)
        sealed = seal(values, me, readers, secrets.token_bytes(RANDOM_BYTES))
        return replace(op, workflow=self.blobs.put(encode_registration(replace(workflow, secrets=sealed))))
