"""Provides the key with which this peer signs invitations.

All releases require an issuer to have joined as an admin. A member that is promoted later therefore joins again with a
secondary key. For this, the promoting admin signs an invitation for the member's own key, which no other peer can use.
"""

import hashlib
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.entering import enter_coterie, issue_certificate, join_op
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import MS_MAX, Certificate
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.credentials import Credentials
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State

SECOND_KEY_DOMAIN: Final = b"coterie/second-key/1\n"


@dataclass(frozen=True, slots=True)
class InvitingKey:
    """The primary key (`key`) and the secondary key of the local peer."""

    key: SigningKey
    name: str
    clock: Clock
    state: State
    credentials: Credentials
    event_log: EventLog

    def get(self) -> SigningKey | None:
        """Return the key whose invitations all releases accept, or None if there is none yet."""
        return next((key for key in (self.key, self._second()) if self.clock.invites(key.peer_id)), None)

    def lineage(self) -> tuple[Event, ...]:
        """Return the entries that made the issuer key an admin, genesis first."""
        key = self.get()
        assert key is not None, "a peer without an issuer key cannot invite"
        return self.credentials.lineage_of(key.peer_id)

    def _second(self) -> SigningKey:
        return SigningKey(hashlib.sha256(SECOND_KEY_DOMAIN + self.key.seed + self.clock.coterie.encode()).digest())

    def certificate_for(self, member: PeerId) -> Certificate | None:
        """Issue an invitation for a member's secondary key. Return None if it needs none or this peer cannot issue
        it.
        """
        key = self.get()
        if key is None or self.clock.invites(member):
            return None
        return issue_certificate(
            key, coterie=self.clock.coterie, invite=member, roles=("admin",), labels=(), expires_ms=MS_MAX, uses=1
        )

    def enter(self, reaction: Reaction) -> None:
        """Write the entry of the secondary key, if this peer has been promoted to admin and needs one."""
        me = self.key.peer_id
        if not self.state.authority.changes_of(me) or not self.state.authority.may(me, "admin") or self.get():
            return
        for certificate in self.state.authority.second_certificates(me):
            if not self.clock.invites(certificate.issuer):
                continue
            entry = self._entry(certificate, reaction)
            try:
                self.event_log.take_in(entry, reaction)
            except BadMessage:
                continue  # the certificate was not signed by its stated issuer
            self.event_log.tell_together([entry])
            return

    def _entry(self, certificate: Certificate, reaction: Reaction) -> Event:
        secondary_key = self._second()
        join = join_op(self.key, certificate, newcomer=secondary_key.peer_id, name=self.name, labels=(), slots=0)
        issuer = self.credentials.lineage_of(certificate.issuer)[-1].header
        return enter_coterie(secondary_key, self.clock.coterie, issuer, join, reaction.now.wall_ms)
