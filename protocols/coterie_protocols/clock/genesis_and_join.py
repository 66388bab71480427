"""Creation of a coterie and admission to it: entries, invitation certificates, and the long token format."""

import base64
import binascii
from dataclasses import dataclass
from typing import Final, Protocol

from coterie_protocols.clock.event import Event, create_signed_event, decode_event_untrusted
from coterie_protocols.clock.op_decoding import parse_certificate_untrusted
from coterie_protocols.clock.op_encoding import build_certificate_body, certificate_to_value
from coterie_protocols.clock.ops import Certificate, Genesis, Join, RecoveryKey, Role, Rules
from coterie_protocols.encoding import Cid, Value, decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.identity import PeerId, SigningKey, verify_untrusted

CERTIFICATE_DOMAIN: Final = b"coterie/certificate/1\n"
PROOF_DOMAIN: Final = b"coterie/join/1\n"
TOKEN_PREFIX: Final = "coterie1."
TOKEN_BYTES_MAX: Final = 64 * 1024
ADDRESSES_MAX: Final = 16
TOKEN_EVENTS_MAX: Final = 32


def create_genesis(
    key: SigningKey, name: str, nonce: bytes, time_ms: int, recovery: PeerId | None = None, version: int = 1
) -> Event:
    """Return the genesis of a new coterie. Its CID is the coterie id. `nonce` is 16 random bytes.

    A peer that joins with the invitation key `recovery` outranks the founder.
    """
    recovery_keys = () if recovery is None else (RecoveryKey(recovery),)
    return create_signed_event(
        key,
        coterie=None,
        seq=1,
        prev=None,
        parents=(),
        lamport=1,
        time_ms=time_ms,
        ops=(Genesis(name=name, nonce=nonce, version=version), Rules(), *recovery_keys),
    )


class EventRef(Protocol):
    """The attributes of an event that are needed to use it as a parent."""

    @property
    def cid(self) -> Cid:
        """The CID of the event."""
        ...

    @property
    def lamport(self) -> int:
        """The Lamport time of the event."""
        ...


def create_entry(key: SigningKey, genesis: Cid, issuer_entry: EventRef, join: Join, time_ms: int) -> Event:
    """Return the first event of a joining peer. Its parents are the issuer's entry and the genesis."""
    parents = (issuer_entry.cid,) if issuer_entry.cid == genesis else (issuer_entry.cid, genesis)
    return create_signed_event(
        key,
        coterie=genesis,
        seq=1,
        prev=None,
        parents=parents,
        lamport=issuer_entry.lamport + 1,
        time_ms=time_ms,
        ops=(join,),
    )


def issue_certificate(
    key: SigningKey,
    *,
    coterie: Cid,
    invite: PeerId,
    roles: tuple[Role, ...],
    labels: tuple[str, ...],
    expires_ms: int,
    uses: int,
) -> Certificate:
    """Return a certificate signed by `key`. Peers accept it only if `key` belongs to an admin."""
    unsigned = Certificate(coterie, key.peer_id, invite, roles, labels, expires_ms, uses, b"")
    signature = key.sign(CERTIFICATE_DOMAIN + encode(build_certificate_body(unsigned)))
    return Certificate(coterie, key.peer_id, invite, roles, labels, expires_ms, uses, signature)


def build_join_op(
    invite_key: SigningKey,
    certificate: Certificate,
    *,
    joining_peer: PeerId,
    name: str,
    labels: tuple[str, ...],
    slots: int,
    version: int = 1,
) -> Join:
    """Return the `join` op for `joining_peer`. It proves that this specific peer holds the invitation key."""
    proof = invite_key.sign(_build_proof_message(certificate.coterie, joining_peer))
    return Join(certificate, proof, name, labels, slots, version)


def check_join_untrusted(join: Join, coterie: Cid, joining_peer: PeerId, time_ms: int) -> None:
    """Raise BadMessage unless the certificate and the proof are valid for `joining_peer` at `time_ms`."""
    certificate = join.certificate
    if certificate.coterie != coterie:
        raise BadMessage("join: the certificate belongs to another coterie")
    if time_ms > certificate.expires_ms:
        raise BadMessage("join: the certificate had expired")
    check_certificate_untrusted(certificate)
    verify_untrusted(certificate.invite, _build_proof_message(coterie, joining_peer), join.proof)


def check_certificate_untrusted(certificate: Certificate) -> None:
    """Raise BadMessage unless the certificate is signed by its issuer."""
    body = CERTIFICATE_DOMAIN + encode(build_certificate_body(certificate))
    verify_untrusted(certificate.issuer, body, certificate.signature)


def _build_proof_message(coterie: Cid, joining_peer: PeerId) -> bytes:
    return PROOF_DOMAIN + coterie.encode() + b"\n" + joining_peer.encode()


@dataclass(frozen=True, slots=True)
class LongToken:
    """The contents of a long token. `events` has the genesis and the entries that lead to the issuer."""

    events: tuple[Event, ...]
    certificate: Certificate
    invite_seed: bytes
    addresses: tuple[str, ...]


def token_to_text(token: LongToken) -> str:
    """Encode a long token as a string without whitespace."""
    value: dict[str, Value] = {
        "events": [event.data for event in token.events],
        "certificate": certificate_to_value(token.certificate),
        "seed": token.invite_seed.hex(),
        "addresses": list(token.addresses),
    }
    return TOKEN_PREFIX + base64.urlsafe_b64encode(encode(value)).decode().rstrip("=")


def token_from_text_untrusted(text: str) -> LongToken:
    """Decode a long token. Raise BadMessage if it is malformed."""
    text = "".join(text.split())
    if not text.startswith(TOKEN_PREFIX) or len(text) > 2 * TOKEN_BYTES_MAX:
        raise BadMessage(f"the token must start with {TOKEN_PREFIX}")
    body = text[len(TOKEN_PREFIX) :]
    try:
        data = base64.b64decode(body + "=" * (-len(body) % 4), altchars=b"-_", validate=True)
        value = decode_value_untrusted(data, TOKEN_BYTES_MAX)
    except (binascii.Error, ValueError, BadMessage):
        raise BadMessage("the token is corrupt or incomplete") from None
    fields = Fields(value, "invitation")
    events = fields.items("events", TOKEN_EVENTS_MAX, _decode_event)
    if not events or events[0].header.coterie is not None:
        raise BadMessage("invitation: the first event is not a genesis")
    return LongToken(
        events=events,
        certificate=parse_certificate_untrusted(fields.raw("certificate")),
        invite_seed=fields.hex("seed", 32),
        addresses=fields.strings("addresses", ADDRESSES_MAX),
    )


def _decode_event(value: object) -> Event:
    if not isinstance(value, bytes):
        raise BadMessage("invitation: an item of events is not a byte string")
    return decode_event_untrusted(value)
