"""The short invitation token: an alphanumeric string that contains everything a peer needs to join.

The token includes the complete certificate, so any reachable member can admit the peer without prior knowledge of the
invitation. The first member that the peer reaches sends the events that made the issuer an admin.
`extract_token_untrusted` finds a token in text that a user has pasted.
"""

import hashlib
import hmac
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import IntEnum
from itertools import accumulate, islice
from typing import Final

import base58

from coterie_protocols.clock.genesis_and_join import (
    TOKEN_PREFIX,
    LongToken,
    check_certificate_untrusted,
    issue_certificate,
    token_from_text_untrusted,
)
from coterie_protocols.clock.op_decoding import parse_certificate_untrusted
from coterie_protocols.clock.op_encoding import certificate_to_value
from coterie_protocols.clock.ops import Certificate, Role
from coterie_protocols.encoding import Cid, event_cid_from_digest, get_event_digest
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import (
    encode_varint,
    iter_fields_untrusted,
    prefix_with_length,
    read_varint_untrusted,
)
from coterie_protocols.identity import PeerId, SigningKey, decode_peer_id_untrusted, peer_id_from_public_key
from coterie_protocols.sync.messages import GROUP_KEY_BYTES
from coterie_protocols.sync.peer_exchange import decode_multiaddr_untrusted, encode_multiaddr

INVITATION_PREFIX: Final = "coterie2"
CHARS_TARGET: Final = 299
"""The length above which optional parts are omitted from a token."""
CHARS_MAX: Final = 16_384
SECRET_BYTES: Final = 16
CONTACTS_MAX: Final = 16
PEER_NAME_CHARS_MAX: Final = 64
NEVER_EXPIRES_MS: Final = (2**32 - 1) * 1000
"""The latest expiry time that a token can encode, in the year 2106."""
ROLE_BITS: Final[tuple[Role, ...]] = ("admin", "submit", "work", "observe")

_SEED_DOMAIN: Final = b"coterie/invite/1\n"
_KEY_BYTES: Final = 32
_SIGNATURE_BYTES: Final = 64
_CHECKSUM_BYTES: Final = 4
_FIXED_PART_BYTES: Final = 1 + 4 + 2 * _KEY_BYTES + SECRET_BYTES + _SIGNATURE_BYTES

TOKENS_MAX: Final = 8
"""The maximum number of token prefixes that are tried in one text."""

_TOKEN_START: Final = re.compile(f"{re.escape(TOKEN_PREFIX)}|{INVITATION_PREFIX}(?=[1-9A-Za-z])", re.IGNORECASE)
_LONG_FRAGMENTS: Final = re.compile(r"[A-Za-z0-9_-]+"), 2_000
_SHORT_FRAGMENTS: Final = re.compile(r"[A-Za-z0-9]+"), 200


class _Field(IntEnum):
    """The protobuf field numbers of the optional fields that follow the fixed part."""

    USES = 1
    LABEL = 2
    ENTRY = 3
    NAME = 4
    ADDRESS = 5
    MEMBER = 6
    GROUP_KEY = 7
    PEER_NAME = 8


@dataclass(frozen=True, slots=True)
class MemberContact:
    """A member and its multiaddr, without the `/p2p` suffix, at the time the invitation was created."""

    peer: PeerId
    address: str


@dataclass(frozen=True, slots=True)
class IssuerEntry:
    """A reference to the event that made the issuer an admin. A joining peer uses it as a parent of its entry."""

    cid: Cid
    lamport: int


@dataclass(frozen=True, slots=True)
class Invitation:
    """The contents of a short token. `name` is the name of the coterie, or empty if it did not fit.

    `peer_name` is the name that the joining machine should use if it replaces another machine. `group_secret` is the
    secret of the group key, if any, which lets the peer find members whose addresses have changed.
    """

    certificate: Certificate
    secret: bytes
    entry: IssuerEntry
    name: str = ""
    contacts: tuple[MemberContact, ...] = ()
    peer_name: str = ""
    group_secret: bytes = b""


def derive_invite_key(secret: bytes) -> SigningKey:
    """Derive the invitation key (`invite` in the certificate) from the 16 random bytes in the token."""
    return SigningKey(hashlib.sha256(_SEED_DOMAIN + secret).digest())


def create_recovery_invitation(
    key: SigningKey, coterie: Cid, entry: IssuerEntry, secret: bytes, name: str
) -> Invitation:
    """Return an invitation for use if all admins are lost. It admits one machine with all roles and never expires."""
    certificate = issue_certificate(
        key,
        coterie=coterie,
        invite=derive_invite_key(secret).peer_id,
        roles=ROLE_BITS,
        labels=(),
        expires_ms=NEVER_EXPIRES_MS,
        uses=1,
    )
    return Invitation(certificate, secret, entry, name)


def shorten_invitation(invitation: Invitation, required: int = 1) -> Invitation:
    """Drop optional parts of an invitation to keep its token short.

    The first `required` contacts are always included. The next contact, the name and the remaining contacts are added
    in that order, as far as they fit. A token that also requires a relay's address has room for almost no name, so it
    always includes the name.
    """
    contacts, optional = invitation.contacts[:required], invitation.contacts[required:]
    minimal = replace(invitation, name="", contacts=contacts)
    if any(contact.peer != invitation.certificate.issuer for contact in contacts[1:]):
        return _add_fitting_contacts(replace(minimal, name=invitation.name), optional)
    trimmed = _add_fitting_contacts(minimal, optional[:1])
    with_name = replace(trimmed, name=invitation.name)
    return _add_fitting_contacts(with_name if _is_short(with_name) else trimmed, optional[1:])


def _add_fitting_contacts(invitation: Invitation, contacts: Iterable[MemberContact]) -> Invitation:
    for contact in contacts:
        longer = replace(invitation, contacts=(*invitation.contacts, contact))
        if _is_short(longer):
            invitation = longer
    return invitation


def _is_short(invitation: Invitation) -> bool:
    return len(invitation_to_text(invitation)) <= CHARS_TARGET


def invitation_to_text(invitation: Invitation) -> str:
    """Encode a short token. The certificate must expire on a whole second and list its roles in ROLE_BITS order."""
    certificate = invitation.certificate
    fixed_part = (
        bytes((sum(1 << ROLE_BITS.index(role) for role in certificate.roles),))
        + (certificate.expires_ms // 1000).to_bytes(4, "big")
        + get_event_digest(certificate.coterie)
        + _get_public_key(certificate.issuer)
        + invitation.secret
        + certificate.signature
    )
    body = fixed_part + b"".join(_encode_field(number, value) for number, value in _list_optional_fields(invitation))
    return INVITATION_PREFIX + base58.b58encode(body + _compute_checksum(body)).decode()


def _list_optional_fields(invitation: Invitation) -> list[tuple[int, int | bytes]]:
    certificate, entry = invitation.certificate, invitation.entry
    fields: list[tuple[int, int | bytes]] = []
    if certificate.uses != 1:
        fields.append((_Field.USES, certificate.uses))
    fields += [(_Field.LABEL, label.encode()) for label in certificate.labels]
    if entry.cid != certificate.coterie:
        fields.append((_Field.ENTRY, get_event_digest(entry.cid) + encode_varint(entry.lamport)))
    if invitation.name:
        fields.append((_Field.NAME, invitation.name.encode()))
    if invitation.peer_name:
        fields.append((_Field.PEER_NAME, invitation.peer_name.encode()))
    if invitation.group_secret:
        fields.append((_Field.GROUP_KEY, invitation.group_secret))
    for contact in invitation.contacts:
        if (address := encode_multiaddr(contact.address)) is None:
            continue
        is_issuer = contact.peer == certificate.issuer
        fields.append(
            (_Field.ADDRESS, address) if is_issuer else (_Field.MEMBER, _get_public_key(contact.peer) + address)
        )
    return fields


def invitation_from_text_untrusted(text: str) -> Invitation:
    """Decode a short token and verify the issuer's signature. Raise BadMessage if the token is invalid."""
    if len(text) > CHARS_MAX or not text.startswith(INVITATION_PREFIX):
        raise BadMessage(f"the token must start with {INVITATION_PREFIX}")
    try:
        data = base58.b58decode(text.removeprefix(INVITATION_PREFIX))
    except ValueError:
        raise BadMessage("the token contains an invalid character") from None
    body = data[:-_CHECKSUM_BYTES]
    if len(body) < _FIXED_PART_BYTES or not hmac.compare_digest(_compute_checksum(body), data[-_CHECKSUM_BYTES:]):
        raise BadMessage("the token is incomplete or mistyped")
    invitation = _parse_body(body)
    check_certificate_untrusted(invitation.certificate)
    return invitation


def _parse_body(body: bytes) -> Invitation:
    expires_s = int.from_bytes(body[1:5], "big")
    coterie, issuer = event_cid_from_digest(body[5:37]), decode_peer_id_untrusted(peer_id_from_public_key(body[37:69]))
    secret, signature = body[69:85], body[85:_FIXED_PART_BYTES]
    uses, labels, entry, contacts = 1, list[str](), IssuerEntry(coterie, 1), list[MemberContact]()
    name, peer_name, group_secret = "", "", b""
    for number, value in iter_fields_untrusted(body[_FIXED_PART_BYTES:]):
        match number, value:
            case _Field.USES, int():
                uses = value
            case _Field.LABEL, bytes():
                labels.append(_decode_text(value))
            case _Field.ENTRY, bytes():
                lamport, _ = read_varint_untrusted(value, _KEY_BYTES)  # also rejects a truncated digest
                entry = IssuerEntry(event_cid_from_digest(value[:_KEY_BYTES]), lamport)
            case _Field.NAME, bytes():
                name = _decode_text(value)
            case _Field.PEER_NAME, bytes():
                peer_name = _decode_text(value)[:PEER_NAME_CHARS_MAX]
            case _Field.GROUP_KEY, bytes():
                group_secret = value[:GROUP_KEY_BYTES]
            case _Field.ADDRESS, bytes():
                contacts += _parse_contact(issuer, value)
            case _Field.MEMBER, bytes():
                member = decode_peer_id_untrusted(peer_id_from_public_key(value[:_KEY_BYTES]))
                contacts += _parse_contact(member, value[_KEY_BYTES:])
            case _:
                pass  # a field from a newer release
    roles = tuple(role for bit, role in enumerate(ROLE_BITS) if body[0] >> bit & 1)
    key = derive_invite_key(secret).peer_id
    certificate = Certificate(coterie, issuer, key, roles, tuple(labels), expires_s * 1000, uses, signature)
    certificate = parse_certificate_untrusted(certificate_to_value(certificate))  # enforce the limits of an op
    return Invitation(certificate, secret, entry, name, tuple(contacts[:CONTACTS_MAX]), peer_name, group_secret)


def _parse_contact(peer: PeerId, address: bytes) -> list[MemberContact]:
    text = decode_multiaddr_untrusted(address)
    return [] if text is None else [MemberContact(peer, text)]


def _decode_text(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise BadMessage("invitation: a field is not valid UTF-8") from None


def _encode_field(number: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return encode_varint(number << 3) + encode_varint(value)
    return encode_varint(number << 3 | 2) + prefix_with_length(value)


def _get_public_key(peer: PeerId) -> bytes:
    return base58.b58decode(peer)[-_KEY_BYTES:]


def _compute_checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]


def extract_token_untrusted(text: str) -> Invitation | LongToken:
    """Find and decode a token in pasted text. Raise BadMessage with an explanation if there is no valid token."""
    error_message = f"no token found; a token starts with {INVITATION_PREFIX}"
    for prefix_match in islice(_TOKEN_START.finditer(text), TOKENS_MAX):
        error_message = "the token is incomplete or mistyped"
        is_long = prefix_match[0].lower() == TOKEN_PREFIX
        for candidate in _iter_candidates(
            text[prefix_match.end() :], *(_LONG_FRAGMENTS if is_long else _SHORT_FRAGMENTS)
        ):
            with suppress(BadMessage):
                if is_long:
                    return token_from_text_untrusted(TOKEN_PREFIX + candidate)
                return invitation_from_text_untrusted(INVITATION_PREFIX + candidate)
    raise BadMessage(error_message)


def contains_token(text: str) -> bool:
    """Return whether the text contains a complete, valid token."""
    try:
        extract_token_untrusted(text)
    except BadMessage:
        return False
    return True


def _iter_candidates(text: str, fragment_pattern: re.Pattern[str], fragments_max: int) -> Iterator[str]:
    """Yield the possible tokens: the first fragment, the first two fragments joined, and so on.

    Only a complete token can be decoded, so the first candidate that decodes is the right one.
    """
    return accumulate(match[0] for match in islice(fragment_pattern.finditer(text), fragments_max))
