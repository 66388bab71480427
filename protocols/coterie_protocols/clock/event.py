"""Events, the signed and content-addressed nodes of the Merkle clock, and frontiers, which summarize a set of events.

An event is a DAG-CBOR map whose last key, in canonical order, is `signature`. The signed message is a domain separator
followed by the canonical encoding of the same map without that key. The signed bytes and the stored bytes therefore
differ only in the map header and a fixed-size suffix, so verification never has to re-encode the event.
"""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from heapq import nlargest
from struct import Struct
from typing import Final

from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import MS_MAX, OPS_MAX, Claim, Op
from coterie_protocols.encoding import (
    Cid,
    Value,
    compute_event_cid,
    decode_value_untrusted,
    encode,
    encode_link,
    event_cid_from_link_untrusted,
    get_event_digest,
)
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.identity import (
    SIGNATURE_BYTES,
    PeerId,
    SigningKey,
    decode_peer_id_untrusted,
    verify_untrusted,
)

VERSION: Final = 1
EVENT_BYTES_MAX: Final = 64 * 1024
PARENTS_MAX: Final = 8
DOMAIN: Final = b"coterie/event/1\n"
_TAIL: Final = b"\x69signature\x58\x40"  # text(9) "signature", bytes(64)
_TAIL_BYTES: Final = len(_TAIL) + SIGNATURE_BYTES
_BODY_KEYS: Final = frozenset({"v", "coterie", "author", "seq", "prev", "parents", "lamport", "time", "ops"})
SEQ_MAX: Final = 2**53

AUTHORS_MAX: Final = 1024
AUTHOR_BYTES: Final = 8
DIGEST_BYTES: Final = 16
FINGERPRINT_BYTES: Final = 32
_FRONTIER_PREFIX: Final = b"\xaa"  # same first byte as an event, so no codec mistakes it for a link
_TIP_STRUCT: Final = Struct(f">{AUTHOR_BYTES}sQ{DIGEST_BYTES}s")


@dataclass(frozen=True, slots=True)
class Tip:
    """The last event of an author that a peer has."""

    seq: int
    cid: Cid


Frontier = Mapping[PeerId, Tip]


@dataclass(frozen=True, slots=True)
class Header:
    """The fields of an event that determine causality. `coterie` is None only in the genesis."""

    cid: Cid
    coterie: Cid | None
    author: PeerId
    seq: int
    prev: Cid | None
    parents: tuple[Cid, ...]
    lamport: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class Event:
    """A decoded event, with the exact bytes of its encoding in `data`."""

    header: Header
    ops: tuple[Op, ...]
    data: bytes

    @property
    def cid(self) -> Cid:
        """The CID of the event."""
        return self.header.cid


def create_signed_event(
    key: SigningKey,
    *,
    coterie: Cid | None,
    seq: int,
    prev: Cid | None,
    parents: tuple[Cid, ...],
    lamport: int,
    time_ms: int,
    ops: tuple[Op, ...],
) -> Event:
    """Create and sign an event. Raise ValueError if it exceeds EVENT_BYTES_MAX."""
    body: dict[str, Value] = {
        "v": VERSION,
        "coterie": None if coterie is None else encode_link(coterie),
        "author": key.peer_id,
        "seq": seq,
        "prev": None if prev is None else encode_link(prev),
        "parents": [encode_link(parent) for parent in parents],
        "lamport": lamport,
        "time": time_ms,
        "ops": [op_to_value(op) for op in ops],
    }
    signed = encode(body)
    data = bytes((signed[0] + 1,)) + signed[1:] + _TAIL + key.sign(DOMAIN + signed)
    if len(data) > EVENT_BYTES_MAX:
        raise ValueError(f"the event is {len(data)} bytes long; the limit is {EVENT_BYTES_MAX}")
    header = Header(compute_event_cid(data), coterie, key.peer_id, seq, prev, parents, lamport, time_ms)
    return Event(header, ops, data)


def decode_event_untrusted(data: bytes, *, verify: bool = True) -> Event:
    """Decode an event and verify its signature. Raise only BadMessage, whatever the input.

    Pass `verify=False` only for bytes that this machine has already verified.
    """
    fields, author = _decode_body_untrusted(data, verify)
    fields.require_keys(_BODY_KEYS)
    fields.integer("v", VERSION, VERSION)
    header = Header(
        cid=compute_event_cid(data),
        coterie=_parse_optional_link(fields.raw("coterie")),
        author=author,
        seq=fields.integer("seq", 1, SEQ_MAX),
        prev=_parse_optional_link(fields.raw("prev")),
        parents=fields.items("parents", PARENTS_MAX, event_cid_from_link_untrusted),
        lamport=fields.integer("lamport", 1, SEQ_MAX),
        time_ms=fields.integer("time", 0, MS_MAX),
    )
    _validate_header(header)
    ops = fields.items("ops", OPS_MAX, parse_op_untrusted)
    if sum(isinstance(op, Claim) for op in ops) > 1:
        raise BadMessage("event: more than one claim")
    return Event(header, ops, data)


def _decode_body_untrusted(data: bytes, verify: bool) -> tuple[Fields, PeerId]:
    """Return the signed fields and the author of an event. If `verify` is set, check the author's signature."""
    if not _TAIL_BYTES < len(data) <= EVENT_BYTES_MAX:
        raise BadMessage(f"invalid event size: {len(data)} bytes")
    if data[0] != 0xA0 + len(_BODY_KEYS) + 1 or not data.startswith(_TAIL, len(data) - _TAIL_BYTES):
        raise BadMessage("not an event")
    signed = bytes((data[0] - 1,)) + data[1:-_TAIL_BYTES]
    body = Fields(decode_value_untrusted(signed, EVENT_BYTES_MAX), "event")
    author = decode_peer_id_untrusted(body.raw("author"))
    if verify:
        verify_untrusted(author, DOMAIN + signed, data[-SIGNATURE_BYTES:])
    return body, author


@dataclass(frozen=True, slots=True)
class VerifiedSignatures:
    """The SHA-256 hashes of events whose signatures this machine has verified, possibly in another process.

    The events may still be invalid for other reasons.
    """

    digests: frozenset[bytes]


NO_VERIFIED_SIGNATURES: Final = VerifiedSignatures(frozenset())


def verify_signatures(events: Iterable[bytes]) -> VerifiedSignatures:
    """Return the hashes of the correctly signed events, so that decoding can skip the signature check for them."""
    return VerifiedSignatures(frozenset(hashlib.sha256(data).digest() for data in events if _has_valid_signature(data)))


def _has_valid_signature(data: bytes) -> bool:
    try:
        _decode_body_untrusted(data, verify=True)
    except BadMessage:
        return False
    return True


def _parse_optional_link(value: object) -> Cid | None:
    return None if value is None else event_cid_from_link_untrusted(value)


def _validate_header(header: Header) -> None:
    if (header.seq == 1) != (header.prev is None):
        raise BadMessage("event: prev must be null if and only if seq is 1")
    if (header.coterie is None) != (not header.parents):
        raise BadMessage("event: coterie and parents must both be set, or both be empty in a genesis")
    if header.coterie is None and (header.seq, header.lamport) != (1, 1):
        raise BadMessage("event: a genesis must have seq 1 and lamport 1")
    if len(set(header.parents)) != len(header.parents):
        raise BadMessage("event: duplicate parent")


@dataclass(frozen=True, slots=True)
class ShortTip:
    """The compact form of a `Tip`, with prefixes of the author's hash and of the event's hash."""

    author: bytes
    seq: int
    digest: bytes


ShortFrontier = tuple[ShortTip, ...]
"""The compact form of a frontier that peers exchange: 32 bytes per author, enough to identify a known event.

Finding two events whose hashes share the first DIGEST_BYTES takes 2^64 attempts, which is infeasible. A collision of
author prefixes is cheaper, but only causes events to be sent again until both authors are known.
"""


def hash_author(peer: PeerId) -> bytes:
    """Return the hash prefix that identifies an author in a `ShortTip`."""
    return hashlib.sha256(peer.encode()).digest()[:AUTHOR_BYTES]


def shorten_frontier(frontier: Frontier) -> ShortFrontier:
    """Return the compact form of a frontier."""
    return tuple(
        ShortTip(hash_author(author), tip.seq, get_event_digest(tip.cid)[:DIGEST_BYTES])
        for author, tip in frontier.items()
    )


def frontier_to_bytes(have: ShortFrontier, fingerprint: bytes) -> bytes:
    """Encode a frontier for the wire: the fingerprint, then the tips.

    If there are more than AUTHORS_MAX authors, keep those with the longest logs. Omitting an author only causes its
    events to be sent again.
    """
    if len(have) > AUTHORS_MAX:
        have = tuple(nlargest(AUTHORS_MAX, have, key=lambda tip: (tip.seq, tip.author)))
    return _FRONTIER_PREFIX + fingerprint + b"".join(_TIP_STRUCT.pack(tip.author, tip.seq, tip.digest) for tip in have)


def frontier_from_bytes_untrusted(value: object) -> tuple[ShortFrontier, bytes]:
    """Decode a frontier into its tips and its fingerprint. Raise BadMessage if it is malformed."""
    start = len(_FRONTIER_PREFIX) + FINGERPRINT_BYTES
    if not isinstance(value, bytes) or not value.startswith(_FRONTIER_PREFIX) or len(value) < start:
        raise BadMessage("not a frontier")
    if (len(value) - start) % _TIP_STRUCT.size or len(value) - start > AUTHORS_MAX * _TIP_STRUCT.size:
        raise BadMessage(f"frontier: truncated, or more than {AUTHORS_MAX} authors")
    have = tuple(ShortTip(*tip) for tip in _TIP_STRUCT.iter_unpack(value[start:]))
    if not all(1 <= tip.seq <= SEQ_MAX for tip in have):
        raise BadMessage("frontier: seq is out of range")
    return have, value[len(_FRONTIER_PREFIX) : start]
