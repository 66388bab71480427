"""Provides the key with which this peer signs invitations.

All releases require an issuer to have joined as an admin. A member that is promoted later therefore joins again with a
secondary key. To allow the second join, the promoting admin signs an invitation for the member's own key. No other peer
can use that invitation.
"""

import hashlib
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.genesis_and_join import build_join_op, create_entry, issue_certificate
from coterie_protocols.clock.ops import MS_MAX, Certificate
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State

SECONDARY_KEY_DOMAIN: Final = b"coterie/second-key/1\n"


@dataclass(frozen=True, slots=True)
class IssuerKey:
    """The primary key (`key`) and the secondary key of the local peer."""

    key: SigningKey
    name: str
    clock: Clock
    state: State
    credentials: Credentials
    event_log: EventLog

    def get(self) -> SigningKey | None:
        """Return the key whose invitations all releases accept, or None if there is none yet."""
        return next(
            (key for key in (self.key, self._derive_secondary_key()) if self.clock.entered_as_admin(key.peer_id)), None
        )

    def get_lineage(self) -> tuple[Event, ...]:
        """Return the entries that made the issuer key an admin, genesis first."""
        key = self.get()
        assert key is not None, "a peer without an issuer key cannot invite"
        return self.credentials.get_admin_lineage(key.peer_id)

    def _derive_secondary_key(self) -> SigningKey:
        return SigningKey(hashlib.sha256(SECONDARY_KEY_DOMAIN + self.key.seed + self.clock.coterie.encode()).digest())

    def issue_secondary_certificate(self, member: PeerId) -> Certificate | None:
        """Issue an invitation for a member's secondary key.

        Return None if the member needs no secondary key, or if this peer cannot issue invitations.
        """
        key = self.get()
        if key is None or self.clock.entered_as_admin(member):
            return None
        return issue_certificate(
            key, coterie=self.clock.coterie, invite=member, roles=("admin",), labels=(), expires_ms=MS_MAX, uses=1
        )

    def enroll_secondary_key(self, reaction: Reaction) -> None:
        """Write the entry of the secondary key, if this peer has been promoted to admin and needs one."""
        me = self.key.peer_id
        if (
            not self.state.authority.get_role_changes(me)
            or not self.state.authority.has_role(me, "admin")
            or self.get()
        ):
            return
        for certificate in self.state.authority.get_secondary_key_certificates(me):
            if not self.clock.entered_as_admin(certificate.issuer):
                continue
            entry = self._build_entry(certificate, reaction)
            try:
                self.event_log.ingest(entry, reaction)
            except BadMessage:
                continue  # the certificate was not signed by its stated issuer
            self.event_log.announce_together([entry])
            return

    def _build_entry(self, certificate: Certificate, reaction: Reaction) -> Event:
        secondary_key = self._derive_secondary_key()
        join = build_join_op(
            self.key, certificate, joining_peer=secondary_key.peer_id, name=self.name, labels=(), slots=0
        )
        issuer = self.credentials.get_admin_lineage(certificate.issuer)[-1].header
        return create_entry(secondary_key, self.clock.coterie, issuer, join, reaction.now.wall_ms)
