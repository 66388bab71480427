"""Seals the secrets of this machine's registered workflows anew once a member is gone that could read them.

What the former member has read it keeps: only the user can change that.
"""

import secrets
from dataclasses import dataclass, replace

import structlog
import trio

from coterie.peer.peer import Peer
from coterie.ports.blobs import Blobs
from coterie_protocols.clock.ops import Register
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.workflow.registration import decode_registration_untrusted, registration_to_bytes
from coterie_protocols.workflow.sealing import RANDOM_BYTES, open_sealed_untrusted, recipients_untrusted, seal

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SealingAnew:
    """The registered workflows of the peer whose key is `key`."""

    peer: Peer
    blobs: Blobs
    key: SigningKey

    async def run(self) -> None:
        """Looks at them at the start, and whenever somebody is gone, until cancelled."""
        looked_for = frozenset[PeerId]()
        with self.peer.changes.watch() as changes:
            while True:
                former = frozenset(self.peer.replica.members.former)
                if former - looked_for and self.peer.replica.me not in former:
                    await self._look(former)
                    looked_for = former
                changes.pending.clear()
                await changes.wait()

    async def _look(self, former: frozenset[PeerId]) -> None:
        for name, known in tuple(self.peer.replica.coterie.registrations.items()):
            if known.header.author != self.peer.replica.me:
                continue
            try:
                if op := self._without(known.op, former):
                    await self.peer.register(op)
                    log.info("sealed the secrets of a registered workflow anew", workflow=name)
            except (BadMessage, UserError, OSError) as error:
                log.warning("a former member is still among the readers of a workflow", workflow=name, why=str(error))
            await trio.lowlevel.checkpoint()

    def _without(self, op: Register, former: frozenset[PeerId]) -> Register | None:
        """The registration for the members that are left; None where none of the former ones could read it."""
        if not self.blobs.has(op.workflow):
            return None
        with self.blobs.opened(op.workflow) as file:
            workflow = decode_registration_untrusted(file.read())
        if not workflow.secrets or former.isdisjoint(recipients_untrusted(workflow.secrets)):
            return None
        me, readers = self.peer.replica.me, self.peer.replica.members.with_role("work", "submit")
        values = open_sealed_untrusted(workflow.secrets, me, self.key)
        sealed = seal(values, me, readers, secrets.token_bytes(RANDOM_BYTES))
        return replace(op, workflow=self.blobs.put(registration_to_bytes(replace(workflow, secrets=sealed))))
