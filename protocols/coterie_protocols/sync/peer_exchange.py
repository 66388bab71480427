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
from coterie_protocols.formats.protobuf import encode_varint, iter_fields_untrusted, prefix_with_length
from coterie_protocols.identity import PeerId, SigningKey, peer_id_from_public_key, verify_untrusted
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

PENDING_RECORDS_MAX: Final = 1024
"""The maximum number of records stored for peers that are not known as members. Their entries may still arrive."""


@dataclass(frozen=True, slots=True)
class PeerRecord:
    """The addresses that `peer` signed. The record with the greater `seq` wins. `envelope` is the exact encoding."""

    peer: PeerId
    seq: int
    addresses: tuple[str, ...]
    envelope: bytes


def sign_peer_record(key: SigningKey, seq: int, addresses: Iterable[str]) -> PeerRecord:
    """Create and sign the record of `key`, omitting addresses that cannot be encoded as binary multiaddrs."""
    encoded = {text: raw for text in addresses if (raw := encode_multiaddr(text)) is not None}
    included = dict(islice(encoded.items(), ADDRESSES_MAX))
    peer_id = base58.b58decode(key.peer_id)
    parts = b"".join(b"\x1a" + prefix_with_length(b"\x0a" + prefix_with_length(raw)) for raw in included.values())
    payload = b"\x0a" + prefix_with_length(peer_id) + b"\x10" + encode_varint(seq) + parts
    public_key = _KEY_PREFIX + peer_id[-32:]
    envelope = (
        (b"\x0a" + prefix_with_length(public_key))
        + (b"\x12" + prefix_with_length(_PAYLOAD_TYPE))
        + (b"\x1a" + prefix_with_length(payload))
        + (b"\x2a" + prefix_with_length(key.sign(_build_signed_message(payload))))
    )
    return PeerRecord(key.peer_id, seq, tuple(included), envelope)


def decode_peer_record_untrusted(data: bytes) -> PeerRecord:
    """Decode a peer record and verify that its subject signed it. Unsupported addresses are skipped.

    Raise BadMessage if the record is invalid.
    """
    if len(data) > RECORD_BYTES_MAX:
        raise BadMessage("the peer record is too long")
    envelope = _parse_bytes_fields(data)
    public_key, payload = envelope.get(1, b""), envelope.get(3, b"")
    if not public_key.startswith(_KEY_PREFIX) or len(public_key) != len(_KEY_PREFIX) + 32:
        raise BadMessage("the peer record is not signed with an Ed25519 key")
    if envelope.get(2) != _PAYLOAD_TYPE:
        raise BadMessage("the envelope does not contain a peer record")
    peer = peer_id_from_public_key(public_key[-32:])
    verify_untrusted(peer, _build_signed_message(payload), envelope.get(5, b""))
    return _parse_payload(payload, peer, data)


def _parse_payload(payload: bytes, peer: PeerId, envelope: bytes) -> PeerRecord:
    seq, subject, addresses = 0, b"", dict[str, None]()
    for number, value in iter_fields_untrusted(payload):
        if number == 1 and isinstance(value, bytes):
            subject = value
        elif number == 2 and isinstance(value, int):
            seq = value
        elif number == 3 and isinstance(value, bytes) and len(addresses) < ADDRESSES_MAX:
            text = decode_multiaddr_untrusted(_parse_bytes_fields(value).get(1, b""))
            if text is not None:
                addresses[text] = None
    if subject != base58.b58decode(peer):
        raise BadMessage("the peer record describes a peer other than its signer")
    if seq > SEQ_MAX:
        raise BadMessage("the seq of the peer record is out of range")
    return PeerRecord(peer, seq, tuple(addresses), envelope)


def _build_signed_message(payload: bytes) -> bytes:
    return prefix_with_length(_DOMAIN) + prefix_with_length(_PAYLOAD_TYPE) + prefix_with_length(payload)


def _parse_bytes_fields(data: bytes) -> dict[int, bytes]:
    return {number: value for number, value in iter_fields_untrusted(data) if isinstance(value, bytes)}


def encode_multiaddr(text: str) -> bytes | None:
    """Return the binary form of a multiaddr, or None if the address is invalid or too long."""
    try:
        return Multiaddr(text).to_bytes() if len(text) <= ADDRESS_CHARACTERS_MAX else None
    except ValueError:  # multiaddr raises this for all parse errors
        return None


def decode_multiaddr_untrusted(raw: bytes) -> str | None:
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
        self._local_record = sign_peer_record(key, 0, ())
        self._records: dict[PeerId, PeerRecord] = {}
        self._pending: dict[PeerId, PeerRecord] = {}
        self._new_peers = frozenset[PeerId]()

    def restore(self, envelopes: Iterable[bytes]) -> None:
        """Restore the records that were stored before a restart, skipping corrupt ones."""
        for envelope in envelopes:
            try:
                record = decode_peer_record_untrusted(envelope)
            except BadMessage:
                continue
            self._records[record.peer] = record

    def set_addresses(self, addresses: Iterable[str], wall_ms: int) -> PeerRecords:
        """Change this peer's addresses, and return the new record to send to other members."""
        self._local_record = sign_peer_record(self._key, max(wall_ms, self._local_record.seq + 1), addresses)
        return PeerRecords((self._local_record.envelope,))

    def build_greeting(self, peer: PeerId, members: Collection[PeerId]) -> PeerRecords:
        """Return the greeting for a member that has just connected."""
        return PeerRecords((self._local_record.envelope,), self._compute_fingerprint(peer, members))

    def respond_to_greeting(
        self, peer: PeerId, greeting: PeerRecords, members: Collection[PeerId]
    ) -> Iterator[PeerRecords]:
        """Yield the response to a greeting: all records if the fingerprints differ, and otherwise nothing."""
        if greeting.fingerprint is None or greeting.fingerprint == self._compute_fingerprint(peer, members):
            return
        batch, size = list[bytes](), 0
        for record in self._list_other_records(peer, members):
            if size + 2 * len(record.envelope) > EVENTS_FRAME_BYTES or len(batch) == RECORDS_PER_FRAME_MAX:
                yield PeerRecords(tuple(batch))
                batch, size = [], 0
            batch.append(record.envelope)
            size += 2 * len(record.envelope)  # as hex
        if batch:
            yield PeerRecords(tuple(batch))

    def receive_records(self, message: PeerRecords) -> None:
        """Store received records for `pop_new_records`. Raise BadMessage if a record is invalid."""
        stored_envelopes = {
            record.envelope for records in (self._records, self._pending) for record in records.values()
        }
        for envelope in message.records:
            if envelope in stored_envelopes:
                continue
            record = decode_peer_record_untrusted(envelope)
            if record.peer == self._key.peer_id:
                if record.seq > self._local_record.seq:  # the wall clock was set back: supersede the old record
                    self._local_record = sign_peer_record(self._key, record.seq + 1, self._local_record.addresses)
            elif all(record.seq > stored.seq for stored in self._get_records(record.peer)):
                self._pending.pop(record.peer, None)
                self._pending[record.peer] = record
                if len(self._pending) > PENDING_RECORDS_MAX:
                    del self._pending[next(iter(self._pending))]

    def pop_new_records(self, members: Collection[PeerId]) -> list[PeerRecord]:
        """Return the records of members that have arrived since the last call."""
        new_records = [record for peer, record in self._pending.items() if peer in members]
        self._new_peers = frozenset(record.peer for record in new_records if record.peer not in self._records)
        for record in new_records:
            self._records[record.peer] = self._pending.pop(record.peer)
        return new_records

    def is_new_peer(self, peer: PeerId) -> bool:
        """Return whether the last call of `pop_new_records` returned the first record of `peer`."""
        return peer in self._new_peers

    def _get_records(self, peer: PeerId) -> list[PeerRecord]:
        return [records[peer] for records in (self._records, self._pending) if peer in records]

    def _list_other_records(self, peer: PeerId, members: Collection[PeerId]) -> list[PeerRecord]:
        return [record for other, record in sorted(self._records.items()) if other != peer and other in members]

    def _compute_fingerprint(self, peer: PeerId, members: Collection[PeerId]) -> bytes:
        lines = (f"{record.peer} {record.seq}\n" for record in self._list_other_records(peer, members))
        return hashlib.sha256("".join(lines).encode()).digest()
