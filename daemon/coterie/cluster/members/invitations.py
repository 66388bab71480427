"""Creates invitations: a signed certificate, and the token that delivers it to the joining peer."""

import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from coterie.cluster.members.views import InviteView
from coterie.formats.humanize import format_names
from coterie.node.network.addresses import CIRCUIT, extract_relay_id, is_on_web_port, is_public
from coterie.node.ports.network import KnownPeer
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.genesis_and_join import (
    issue_certificate,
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
    derive_invite_key,
    invitation_from_text_untrusted,
    invitation_to_text,
    shorten_invitation,
)
from coterie_protocols.privileges import PRIVILEGES, parse_privilege_labels
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.sync.messages import PRIVILEGES_VERSION


@dataclass(frozen=True, slots=True)
class InvitationTerms:
    """The permissions and limits of an invitation. `expires_ms` is a Unix time."""

    roles: tuple[Role, ...]
    labels: tuple[str, ...]
    uses: int
    expires_ms: int


def make_invitation(
    key: SigningKey,
    replica: ReplicaQueries,
    terms: InvitationTerms,
    contacts: Sequence[MemberContact],
    invitee: str = "",
    required: int = 1,
) -> InviteView:
    """Create an invitation signed with the admin's `key`. `invitee` is the name of the machine that it is for.

    The token has the first `required` contacts, and further ones if they fit.

    Raise UserError if the resulting token cannot be parsed, for example because it is too long.
    """
    secret = secrets.token_bytes(SECRET_BYTES)
    expires_ms = -(-terms.expires_ms // 1000) * 1000  # Round up: short tokens store whole seconds.
    certificate = issue_certificate(
        key,
        coterie=replica.coterie.id,
        invite=derive_invite_key(secret).peer_id,
        roles=tuple(role for role in ROLE_BITS if role in terms.roles),
        labels=terms.labels,
        expires_ms=expires_ms,
        uses=terms.uses,
    )
    lineage = replica.coterie.get_issuer_lineage()
    entry = IssuerEntry(lineage[-1].cid, lineage[-1].header.lamport)
    name, group_secret = replica.coterie.name, replica.coterie.group_secret
    short_invitation = shorten_invitation(
        Invitation(certificate, secret, entry, name, tuple(contacts), invitee, group_secret), required
    )
    token = invitation_to_text(short_invitation)
    try:
        invitation_from_text_untrusted(token)
    except BadMessage as error:
        raise UserError(f"the invitation would be invalid: {error}", "use fewer or shorter labels") from None
    labels, expires_at = certificate.offered_labels, format_rfc3339(expires_ms)
    return InviteView(token, terms.roles, labels, terms.uses, expires_at, token, certificate.is_for_server)


def check_temporary_invitation(replica: ReplicaQueries, roles: Iterable[str], labels: Iterable[str]) -> None:
    """Raise UserError unless all members would treat the invited machines as temporary, and withhold what they must."""
    if set(roles) != {"work"}:
        raise UserError("a temporary machine has only the role work", "omit --role and --server")
    replica.members.require_no_hold()  # an outdated member would make it a voter
    members = replica.members
    older = [peer for peer in members if members.get_version(peer) < PRIVILEGES_VERSION]
    names = sorted(members.get_name(peer) for peer in older if not members.has_vanished(peer))
    if names and parse_privilege_labels(labels) != set(PRIVILEGES):
        raise UserError(
            f"machines with release 0.7 give a temporary machine all files, states and secrets: {format_names(names)}",
            "upgrade them with `coterie peer upgrade HOST...`, or accept that with `--grant all`",
        )


def parse_contact(replica: ReplicaQueries, text: str) -> MemberContact:
    """Raise UserError unless `text` is an address that a member has announced, followed by its peer ID."""
    address, _, peer = text.rpartition("/p2p/")
    if peer not in replica.members or address not in replica.members.get_status(PeerId(peer)).addresses:
        raise UserError(f"no machine has the address {text}", "see: coterie peer list --json")
    return MemberContact(PeerId(peer), address)


def select_contacts(
    local_peer: PeerId, addresses: Sequence[str], others: Iterable[KnownPeer]
) -> tuple[tuple[MemberContact, ...], int]:
    """Return the addresses at which a joining peer can reach a member, best first, and how many the token must have.

    Required is what a machine on another network needs: the IPv4 and IPv6 addresses of this peer if it is public, and
    of a member that listens on port 443 or relays for this peer. So is this peer's first private IPv4 address, which
    may be the only one that works on its own network. Then a second member comes before this peer's other addresses,
    because this peer may be offline when the invitation is used. Circuits are long, so they come last.
    """
    known = {entry.peer: [address.address for address in entry.addresses] for entry in others if entry.addresses}
    local_contacts = [MemberContact(local_peer, address) for address in addresses]
    remote_contacts = [MemberContact(peer, known[peer][0]) for peer in known]
    is_dialable = bool(addresses) and is_public(addresses[0])
    required = _select_ip_versions(local_peer, addresses) if is_dialable else local_contacts[:1]
    required += [contact for contact in local_contacts if _is_private_ipv4(contact.address)][:1]
    relays = [peer for peer in known if any(map(is_on_web_port, known[peer]))]
    relays += [peer for peer in map(extract_relay_id, addresses) if peer in known]
    if relays and not any(map(is_on_web_port, addresses)):
        required += _select_ip_versions(relays[0], known[relays[0]])
    optional = [*remote_contacts[:1], *local_contacts, *remote_contacts[1:]]
    optional.sort(key=lambda contact: CIRCUIT in contact.address)
    return tuple(dict.fromkeys((*required, *optional))), max(1, len(set(required)))


def _select_ip_versions(peer: PeerId, addresses: Iterable[str]) -> list[MemberContact]:
    """Return the best direct address of `peer`, and the best public one of the other IP version."""
    direct = sorted((text for text in addresses if CIRCUIT not in text), key=lambda text: not is_on_web_port(text))
    other = [text for text in direct if is_public(text) and text.startswith("/ip6/") != direct[0].startswith("/ip6/")]
    return [MemberContact(peer, address) for address in (*direct[:1], *other[:1])]


def _is_private_ipv4(address: str) -> bool:
    return CIRCUIT not in address and address.startswith("/ip4/") and not is_public(address)
