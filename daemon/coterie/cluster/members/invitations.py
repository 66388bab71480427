"""Makes invitations: a certificate, and the tokens that carry it to a newcomer."""

import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from coterie.cluster.views import InviteView
from coterie.network.addresses import CIRCUIT
from coterie.ports.network import KnownPeer
from coterie.system.wall_clock import rfc3339
from coterie_protocols.clock.entering import (
    ADDRESSES_MAX,
    LongToken,
    issue_certificate,
    token_from_text_untrusted,
    token_to_text,
)
from coterie_protocols.clock.ops import Role
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.invitation import (
    ROLE_BITS,
    SECRET_BYTES,
    Invitation,
    IssuerEntry,
    MemberContact,
    invitation_from_text_untrusted,
    invitation_to_text,
    invite_key,
    shortened,
)
from coterie_protocols.replica.replica import Replica


@dataclass(frozen=True, slots=True)
class Terms:
    """The rights that an invitation gives; `expires_ms` is Unix time."""

    roles: tuple[Role, ...]
    labels: tuple[str, ...]
    uses: int
    expires_ms: int


def make_invitation(
    key: SigningKey, replica: Replica, terms: Terms, contacts: Sequence[MemberContact], newcomer: str = ""
) -> InviteView:
    """A new invitation by the admin that invites with `key`; `newcomer` is the name of the machine that it is for.

    Raises UserError where nobody could use it.
    """
    secret = secrets.token_bytes(SECRET_BYTES)
    expires_ms = -(-terms.expires_ms // 1000) * 1000  # a short token has whole seconds
    certificate = issue_certificate(
        key,
        coterie=replica.coterie.id,
        invite=invite_key(secret).peer_id,
        roles=tuple(role for role in ROLE_BITS if role in terms.roles),
        labels=terms.labels,
        expires_ms=expires_ms,
        uses=terms.uses,
    )
    lineage = replica.coterie.inviting_lineage()
    entry = IssuerEntry(lineage[-1].cid, lineage[-1].header.lamport)
    own = tuple(contact.address for contact in contacts if contact.peer == replica.me)[:ADDRESSES_MAX]
    name, group_secret = replica.coterie.name, replica.coterie.group_secret
    short = shortened(Invitation(certificate, secret, entry, name, tuple(contacts), newcomer, group_secret))
    token = invitation_to_text(short)
    long_token = token_to_text(LongToken(lineage, certificate, invite_key(secret).seed, own))
    try:
        invitation_from_text_untrusted(token)
        token_from_text_untrusted(long_token)
    except BadMessage as error:
        raise UserError(f"nobody could use this invitation: {error}", "use fewer or shorter labels") from None
    return InviteView(token, terms.roles, terms.labels, terms.uses, rfc3339(expires_ms), long_token)


def contacts_of(own: PeerId, addresses: Iterable[str], others: Iterable[KnownPeer]) -> tuple[MemberContact, ...]:
    """The addresses by which a newcomer can find this peer and other members, the most useful first.

    A second member comes before our further addresses, since we may be away when the newcomer comes. What leads through
    a relay is long, and comes last.
    """
    ours = [MemberContact(own, address) for address in addresses]
    theirs = [MemberContact(known.peer, known.addresses[0].address) for known in others if known.addresses]
    ordered = [*ours[:1], *theirs[:1], *ours[1:], *theirs[1:]]
    return tuple(sorted(ordered, key=lambda contact: CIRCUIT in contact.address))
