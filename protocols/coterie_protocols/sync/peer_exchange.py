"""Exchange of member addresses in self-signed peer records.

Each peer stores the newest record of every member. On connecting, two members exchange their own records and a
fingerprint of all other records. If the fingerprints differ, both send all their records. A peer that knows one address
therefore soon learns all of them, even those of members that its inviter has not seen for a long time. The first member
to receive a new peer's record forwards it, so that the others need not wait for that peer's next announcement.

Formats: github.com/libp2p/specs, RFC 0002 (signed envelopes) and RFC 0003 (peer routing records), in protobuf:

    Envelope    1 public key {1: type, 2: bytes}   2 payload type   3 payload   5 signature
    PeerRecord  1 peer id   2 seq   3 addresses {1: binary multiaddr}, repeated
"""

import hashlib
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

import base58
from multiaddr.multiaddr import Multiaddr

from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import fields_untrusted, sized, varint
from coterie_protocols.identity import PeerId, SigningKey, peer_id_of, verify_untrusted
from coterie_protocols.sync.messages import (
    ADDRESSES_MAX,
    EVENTS_FRAME_BYTES,
    RECORD_BYTES_MAX,
    RECORDS_PER_FRAME_MAX,
    PeerRecords,
)

ADDRESS_CHARACTERS_MAX: Final = 256
SEQ_MAX: Final = 2**64 - 1

_DOMAIN: Final = b"libp2p-peer-record"
_PAYLOAD_TYPE: Final = b"\x03\x01"
_KEY_PREFIX: Final = b"\x08\x01\x12\x20"  # type Ed25519, then 32 bytes

WAITING_MAX: Final = 1024
"""The maximum number of records of peers that are not known as members yet. Their entries may still arrive."""


@dataclass(frozen=True, slots=True)
class PeerRecord:
    """The addresses that `peer` signed. The record with the greater `seq` wins. `envelope` is the exact encoding."""

    peer: PeerId
    seq: int
    addresses: tuple[str, ...]
    envelope: bytes


def sign_peer_record(key: SigningKey, seq: int, addresses: Iterable[str]) -> PeerRecord:
    """Create and sign the record of `key`, omitting addresses that cannot be encoded as binary multiaddrs."""
    encoded = {text: raw for text in addresses if (raw := binary_address(text)) is not None}
    included = dict(islice(encoded.items(), ADDRESSES_MAX))
    peer_id = base58.b58decode(key.peer_id)
    parts = b"".join(b"\x1a" + sized(b"\x0a" + sized(raw)) for raw in included.values())
    payload = b"\x0a" + sized(peer_id) + b"\x10" + varint(seq) + parts
    public_key = _KEY_PREFIX + peer_id[-32:]
    envelope = (
        (b"\x0a" + sized(public_key))
        + (b"\x12" + sized(_PAYLOAD_TYPE))
        + (b"\x1a" + sized(payload))
        + (b"\x2a" + sized(key.sign(_signed(payload))))
    )
    return PeerRecord(key.peer_id, seq, tuple(included), envelope)


def decode_peer_record_untrusted(data: bytes) -> PeerRecord:
    """Decode a peer record and verify that its subject signed it. Unsupported addresses are skipped.

    Raise BadMessage if the record is invalid.
    """
    if len(data) > RECORD_BYTES_MAX:
        raise BadMessage("the peer record is too long")
    envelope = _bytes_fields(data)
    public_key, payload = envelope.get(1, b""), envelope.get(3, b"")
    if not public_key.startswith(_KEY_PREFIX) or len(public_key) != len(_KEY_PREFIX) + 32:
        raise BadMessage("the peer record is not signed with an Ed25519 key")
    if envelope.get(2) != _PAYLOAD_TYPE:
        raise BadMessage("the envelope does not contain a peer record")
    peer = peer_id_of(public_key[-32:])
    verify_untrusted(peer, _signed(payload), envelope.get(5, b""))
    return _read(payload, peer, data)


def _read(payload: bytes, peer: PeerId, envelope: bytes) -> PeerRecord:
    seq, subject, addresses = 0, b"", dict[str, None]()
    for number, value in fields_untrusted(payload):
        if number == 1 and isinstance(value, bytes):
            subject = value
        elif number == 2 and isinstance(value, int):
            seq = value
        elif number == 3 and isinstance(value, bytes) and len(addresses) < ADDRESSES_MAX:
            text = address_text_untrusted(_bytes_fields(value).get(1, b""))
            if text is not None:
                addresses[text] = None
    if subject != base58.b58decode(peer):
        raise BadMessage("the peer record describes a peer other than its signer")
    if seq > SEQ_MAX:
        raise BadMessage("the seq of the peer record is out of range")
    return PeerRecord(peer, seq, tuple(addresses), envelope)


def _signed(payload: bytes) -> bytes:
    return sized(_DOMAIN) + sized(_PAYLOAD_TYPE) + sized(payload)


def _bytes_fields(data: bytes) -> dict[int, bytes]:
    return {number: value for number, value in fields_untrusted(data) if isinstance(value, bytes)}


def binary_address(text: str) -> bytes | None:
    """Return the binary form of a multiaddr, or None if the address is invalid or too long."""
    try:
        return Multiaddr(text).to_bytes() if len(text) <= ADDRESS_CHARACTERS_MAX else None
    except ValueError:  # multiaddr raises this for all parse errors
        return None


def address_text_untrusted(raw: bytes) -> str | None:
    """Return the text form of a binary multiaddr, or None if it is invalid or too long."""
    try:
        text = str(Multiaddr(raw))
    except ValueError:
        return None
    return text if 0 < len(text) <= ADDRESS_CHARACTERS_MAX else None


class PeerExchange:
    """The peer records that this peer stores, including its own."""

    def __init__(self, key: SigningKey) -> None:
        self._key = key
        self._own = sign_peer_record(key, 0, ())
        self._held: dict[PeerId, PeerRecord] = {}
        self._waiting: dict[PeerId, PeerRecord] = {}
        self._newcomers = frozenset[PeerId]()

    def restore(self, envelopes: Iterable[bytes]) -> None:
        """Restore the records that were stored before a restart, skipping corrupt ones."""
        for envelope in envelopes:
            try:
                record = decode_peer_record_untrusted(envelope)
            except BadMessage:
                continue
            self._held[record.peer] = record

    def move(self, addresses: Iterable[str], wall_ms: int) -> PeerRecords:
        """Change this peer's addresses, and return the new record to send to other members."""
        self._own = sign_peer_record(self._key, max(wall_ms, self._own.seq + 1), addresses)
        return PeerRecords((self._own.envelope,))

    def greeting(self, peer: PeerId, members: Collection[PeerId]) -> PeerRecords:
        """Return the greeting for a member that has just connected."""
        return PeerRecords((self._own.envelope,), self._fingerprint(peer, members))

    def answer(self, peer: PeerId, greeting: PeerRecords, members: Collection[PeerId]) -> Iterator[PeerRecords]:
        """Yield the response to a greeting: all records if the fingerprints differ, and otherwise nothing."""
        if greeting.fingerprint is None or greeting.fingerprint == self._fingerprint(peer, members):
            return
        batch, size = list[bytes](), 0
        for record in self._of_others(peer, members):
            if size + 2 * len(record.envelope) > EVENTS_FRAME_BYTES or len(batch) == RECORDS_PER_FRAME_MAX:
                yield PeerRecords(tuple(batch))
                batch, size = [], 0
            batch.append(record.envelope)
            size += 2 * len(record.envelope)  # as hex
        if batch:
            yield PeerRecords(tuple(batch))

    def hear(self, message: PeerRecords) -> None:
        """Store received records for `pop_new_records`. Raise BadMessage if a record is invalid."""
        stored_envelopes = {record.envelope for records in (self._held, self._waiting) for record in records.values()}
        for envelope in message.records:
            if envelope in stored_envelopes:
                continue
            record = decode_peer_record_untrusted(envelope)
            if record.peer == self._key.peer_id:
                if record.seq > self._own.seq:  # the wall clock was set back: supersede the old record
                    self._own = sign_peer_record(self._key, record.seq + 1, self._own.addresses)
            elif all(record.seq > stored.seq for stored in self._known(record.peer)):
                self._waiting.pop(record.peer, None)
                self._waiting[record.peer] = record
                if len(self._waiting) > WAITING_MAX:
                    del self._waiting[next(iter(self._waiting))]

    def news(self, members: Collection[PeerId]) -> list[PeerRecord]:
        """Return the records of members that have arrived since the last call."""
        new_records = [record for peer, record in self._waiting.items() if peer in members]
        self._newcomers = frozenset(record.peer for record in new_records if record.peer not in self._held)
        for record in new_records:
            self._held[record.peer] = self._waiting.pop(record.peer)
        return new_records

    def is_newcomer(self, peer: PeerId) -> bool:
        """Return whether the last call of `pop_new_records` returned the first record of `peer`."""
        return peer in self._newcomers

    def _known(self, peer: PeerId) -> list[PeerRecord]:
        return [records[peer] for records in (self._held, self._waiting) if peer in records]

    def _of_others(self, peer: PeerId, members: Collection[PeerId]) -> list[PeerRecord]:
        return [record for other, record in sorted(self._held.items()) if other != peer and other in members]

    def _fingerprint(self, peer: PeerId, members: Collection[PeerId]) -> bytes:
        lines = (f"{record.peer} {record.seq}\n" for record in self._of_others(peer, members))
        return hashlib.sha256("".join(lines).encode()).digest()
