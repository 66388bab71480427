"""Tests for exchanging signed peer records, which are compatible with other libp2p implementations."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.peer.envelope import consume_envelope, seal_record
from libp2p.peer.id import ID
from libp2p.peer.peer_record import PeerRecord as OtherRecord
from multiaddr.multiaddr import Multiaddr

from coterie_protocols.effects import Disconnect, RememberAddresses
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import AddressesChanged, PeerConnected
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import ADDRESSES_MAX, EVENTS_FRAME_BYTES, RECORD_BYTES_MAX, Events, PeerRecords
from coterie_protocols.sync.peer_exchange import (
    PENDING_RECORDS_MAX,
    PeerExchange,
    decode_peer_record_untrusted,
    sign_peer_record,
)
from protocols.builders import EventBuilder, key
from protocols.replica_harness import ReplicaHarness, of, scheduling, sends

ADDRESS = "/ip4/192.0.2.7/tcp/7411"
MEMBERS = frozenset(key(number).peer_id for number in range(1, 40))

ADDRESSES = (
    "/ip4/192.0.2.1/tcp/7411",
    "/ip6/2001:db8::1/udp/7411/quic-v1",
    "/dns4/a.example/tcp/443/wss",
    f"/ip4/192.0.2.2/tcp/4001/p2p/{key(9).peer_id}/p2p-circuit",
)
RECORD = sign_peer_record(key(1), 1_750_000_000_000, ADDRESSES)


def record(number: int, seq: int = 1) -> bytes:
    """Build the signed record of peer `number`."""
    return sign_peer_record(key(number), seq, [f"/ip4/192.0.2.{number}/tcp/{seq}"]).envelope


def exchange(number: int, *others: int) -> PeerExchange:
    """Create a peer's exchange, holding the records of the other peers."""
    peer_exchange = PeerExchange(key(number))
    peer_exchange.set_addresses([ADDRESS], 1)
    peer_exchange.restore(map(record, others))
    return peer_exchange


def meet(one: PeerExchange, one_id: PeerId, other: PeerExchange, other_id: PeerId) -> list[PeerRecords]:
    """Connect two exchanges and return the messages sent after the greetings."""
    greetings = one.build_greeting(other_id, MEMBERS), other.build_greeting(one_id, MEMBERS)
    one.receive_records(greetings[1])
    other.receive_records(greetings[0])
    for item in (one, other):
        item.pop_new_records(MEMBERS)
    sent = [
        *one.respond_to_greeting(other_id, greetings[1], MEMBERS),
        *other.respond_to_greeting(one_id, greetings[0], MEMBERS),
    ]
    for response in sent:
        assert response.fingerprint is None, "otherwise the exchange would never end"
        for item in (one, other):
            item.receive_records(response)
            item.pop_new_records(MEMBERS)
    return sent


def test_one_exchange_synchronizes_both_peers() -> None:
    one, two = exchange(1, 3, 4, 5), exchange(2, 5, 6)
    assert meet(one, key(1).peer_id, two, key(2).peer_id)
    assert not meet(one, key(1).peer_id, two, key(2).peer_id)
    third = exchange(7)
    meet(third, key(7).peer_id, two, key(2).peer_id)
    (send_records,) = third.respond_to_greeting(key(8).peer_id, PeerRecords((), bytes(32)), MEMBERS)
    sent_peers = {decode_peer_record_untrusted(item).peer for item in send_records.records}
    assert sent_peers == {key(number).peer_id for number in range(1, 7)}


def test_only_newer_records_are_reported() -> None:
    local = exchange(1)
    local.receive_records(PeerRecords((record(2, 5),)))
    assert [item.seq for item in local.pop_new_records(MEMBERS)] == [5]
    local.receive_records(PeerRecords((record(2, 5), record(2, 4))))
    assert not local.pop_new_records(MEMBERS)
    local.receive_records(PeerRecords((record(2, 6), record(2, 7), record(2, 6))))
    assert [item.seq for item in local.pop_new_records(MEMBERS)] == [7]


@pytest.mark.slow
def test_pending_records_of_unknown_members_are_bounded() -> None:
    local = exchange(1)
    local.receive_records(PeerRecords((record(2), record(3))))
    assert not local.pop_new_records({key(1).peer_id})
    assert [item.peer for item in local.pop_new_records({key(3).peer_id})] == [key(3).peer_id]
    for number in range(100, 100 + PENDING_RECORDS_MAX):
        local.receive_records(PeerRecords((sign_peer_record(key(number), 1, ()).envelope,)))
    assert not local.pop_new_records({key(2).peer_id}), "the oldest record was evicted"


def test_own_sequence_number_recovers_after_a_clock_rollback() -> None:
    local = exchange(1)
    local.receive_records(PeerRecords((record(1, 1_000),)))
    (send_records,) = local.build_greeting(key(2).peer_id, MEMBERS).records
    sent = decode_peer_record_untrusted(send_records)
    assert (sent.seq, sent.addresses) == (1_001, (ADDRESS,))


def test_large_coterie_is_sent_in_several_frames() -> None:
    local = PeerExchange(key(1))
    peers = range(2, 702)
    local.restore(sign_peer_record(key(number), 1, [ADDRESS] * 3).envelope for number in peers)
    members = {key(number).peer_id for number in peers}
    frames = list(local.respond_to_greeting(key(2).peer_id, PeerRecords((), bytes(32)), members))
    assert len(frames) > 1
    assert sum(len(frame.records) for frame in frames) == len(members) - 1
    assert all(len(encode_message(frame)) <= EVENTS_FRAME_BYTES + 2 * RECORD_BYTES_MAX for frame in frames)


def test_rejects_an_invalid_signature() -> None:
    with pytest.raises(BadMessage):
        exchange(1).receive_records(PeerRecords((record(2)[:-1] + b"\0",)))


def make_harness(count: int) -> ReplicaHarness:
    """Return a harness for a coterie of `count` members, with none connected."""
    pen = EventBuilder()
    for number in range(2, count + 1):
        pen.join(number)
    return ReplicaHarness(pen, 1, scheduling(slots=0))


def send_records(stage: ReplicaHarness, by: int, *records: bytes) -> list[RememberAddresses]:
    """Deliver peer records and return the addresses that the replica stores for dialing."""
    effects = stage.deliver_message(by, PeerRecords(records))
    assert not of(effects, Disconnect)
    return of(effects, RememberAddresses)


def test_only_members_are_dialed() -> None:
    stage = make_harness(3)
    stage.connect(2)
    (remember,) = send_records(stage, 2, record(3), record(9))
    assert remember == RememberAddresses(key(3).peer_id, ("/ip4/192.0.2.3/tcp/1",), record(3))
    entry = stage.pen.join(9)
    (late,) = of(stage.deliver_events(entry, by=2), RememberAddresses)
    assert late.peer == key(9).peer_id


def test_new_member_is_introduced_to_all_others_once() -> None:
    stage = make_harness(4)
    stage.connect(2, 3, 4)
    entry = stage.pen.entries[4]
    witness = next(event for event in stage.pen.events if event.header.prev and entry.cid in event.header.parents)
    sent = Events((entry.data, witness.data)), PeerRecords((record(4),))
    others = sorted([key(2).peer_id, key(3).peer_id])
    assert sends(stage.deliver_message(4, PeerRecords((record(4),)))) == [
        (peer, item) for peer in others for item in sent
    ]
    assert not sends(stage.deliver_message(4, PeerRecords((record(4, 2),)))), "it announces address changes itself"


def test_announced_address_takes_precedence_over_a_record() -> None:
    stage = make_harness(3)
    stage.connect(2)
    stage.announce(3)
    (remember,) = send_records(stage, 2, record(3))
    assert remember.addresses == ("/ip4/127.0.0.1/tcp/3",)


def test_forged_record_disconnects_the_sender() -> None:
    stage = make_harness(3)
    stage.connect(2)
    effects = stage.deliver_message(2, PeerRecords((record(3)[:-1] + b"\0",)))
    assert [item.peer for item in of(effects, Disconnect)] == [key(2).peer_id]
    assert not of(effects, RememberAddresses)


def test_connected_peers_learn_of_an_address_change_immediately() -> None:
    stage = make_harness(3)
    stage.handle(PeerConnected(key(2).peer_id))
    (_, sent), *_ = sends(stage.handle(AddressesChanged((ADDRESS,))))
    assert isinstance(sent, PeerRecords)
    assert decode_peer_record_untrusted(sent.records[0]).addresses == (ADDRESS,)


def test_round_trip() -> None:
    assert decode_peer_record_untrusted(RECORD.envelope) == RECORD
    assert (RECORD.peer, RECORD.addresses) == (key(1).peer_id, ADDRESSES)


def test_py_libp2p_reads_ours() -> None:
    _, record = consume_envelope(RECORD.envelope, "libp2p-peer-record")
    assert (record.peer_id.to_base58(), record.seq) == (RECORD.peer, RECORD.seq)
    assert tuple(map(str, record.addrs)) == ADDRESSES


def test_we_read_those_of_py_libp2p() -> None:
    pair = create_new_key_pair(key(2).seed)
    record = OtherRecord(ID.from_base58(key(2).peer_id), [Multiaddr(text) for text in ADDRESSES], 7)
    read = decode_peer_record_untrusted(seal_record(record, pair.private_key).marshal_envelope())
    assert (read.peer, read.seq, read.addresses) == (key(2).peer_id, 7, ADDRESSES)
    assert read.envelope == sign_peer_record(key(2), 7, ADDRESSES).envelope, "both write the same bytes"


def test_invalid_and_excess_addresses_are_omitted() -> None:
    many = [f"/ip4/192.0.2.1/tcp/{port}" for port in range(1, 30)]
    assert sign_peer_record(key(1), 1, ["nonsense", *many]).addresses == tuple(many[:ADDRESSES_MAX])
    assert sign_peer_record(key(1), 0, []).addresses == ()


def test_rejects_a_record_signed_by_another_peer() -> None:
    other = sign_peer_record(key(2), RECORD.seq, ADDRESSES).envelope
    own_key, others_key = RECORD.envelope[:38], other[:38]
    with pytest.raises(BadMessage, match="not signed"):
        decode_peer_record_untrusted(others_key + RECORD.envelope[38:])
    pair = create_new_key_pair(key(2).seed)
    about_one = seal_record(OtherRecord(ID.from_base58(RECORD.peer), [], 9), pair.private_key).marshal_envelope()
    with pytest.raises(BadMessage, match="a peer other than its signer"):
        decode_peer_record_untrusted(about_one)
    assert own_key != others_key


@pytest.mark.slow
@given(st.data())
@settings(max_examples=300, deadline=None)
def test_rejects_corrupted_records(data: st.DataObject) -> None:
    envelope = bytearray(RECORD.envelope)
    for _ in range(data.draw(st.integers(1, 3))):
        envelope[data.draw(st.integers(0, len(envelope) - 1))] = data.draw(st.integers(0, 255))
    with pytest.raises(BadMessage):
        decode_peer_record_untrusted(bytes(envelope[: data.draw(st.integers(1, len(envelope) - 1))]))
    with pytest.raises(BadMessage):
        decode_peer_record_untrusted(data.draw(st.binary(max_size=200)))
