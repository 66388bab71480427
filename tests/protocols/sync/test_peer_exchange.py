"""Members tell each other of the others, by signed records that other implementations read and write, too."""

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
from protocols.building import Pen, key
from protocols.stage import Stage, of, scheduling, sends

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
    """Makes the signed record of peer `number`."""
    return sign_peer_record(key(number), seq, [f"/ip4/192.0.2.{number}/tcp/{seq}"]).envelope


def exchange(number: int, *others: int) -> PeerExchange:
    """Makes the exchange of one peer, which holds the records of the others."""
    made = PeerExchange(key(number))
    made.set_addresses([ADDRESS], 1)
    made.restore(map(record, others))
    return made


def meet(one: PeerExchange, one_id: PeerId, other: PeerExchange, other_id: PeerId) -> list[PeerRecords]:
    """Two connect; returns what was said beyond the greetings."""
    greetings = one.build_greeting(other_id, MEMBERS), other.build_greeting(one_id, MEMBERS)
    one.receive_records(greetings[1])
    other.receive_records(greetings[0])
    for each in (one, other):
        each.pop_new_records(MEMBERS)
    said = [
        *one.respond_to_greeting(other_id, greetings[1], MEMBERS),
        *other.respond_to_greeting(one_id, greetings[0], MEMBERS),
    ]
    for answer in said:
        assert answer.fingerprint is None, "or they would go on for ever"
        for each in (one, other):
            each.receive_records(answer)
            each.pop_new_records(MEMBERS)
    return said


def test_two_that_meet_know_all_that_either_knew_and_then_have_nothing_to_say() -> None:
    one, two = exchange(1, 3, 4, 5), exchange(2, 5, 6)
    assert meet(one, key(1).peer_id, two, key(2).peer_id)
    assert not meet(one, key(1).peer_id, two, key(2).peer_id)
    third = exchange(7)
    meet(third, key(7).peer_id, two, key(2).peer_id)
    (told,) = third.respond_to_greeting(key(8).peer_id, PeerRecords((), bytes(32)), MEMBERS)
    known = {decode_peer_record_untrusted(each).peer for each in told.records}
    assert known == {key(number).peer_id for number in range(1, 7)}


def test_only_what_is_newer_is_news() -> None:
    mine = exchange(1)
    mine.receive_records(PeerRecords((record(2, 5),)))
    assert [each.seq for each in mine.pop_new_records(MEMBERS)] == [5]
    mine.receive_records(PeerRecords((record(2, 5), record(2, 4))))
    assert not mine.pop_new_records(MEMBERS)
    mine.receive_records(PeerRecords((record(2, 6), record(2, 7), record(2, 6))))
    assert [each.seq for each in mine.pop_new_records(MEMBERS)] == [7]


def test_records_wait_for_their_entry_but_not_too_many() -> None:
    mine = exchange(1)
    mine.receive_records(PeerRecords((record(2), record(3))))
    assert not mine.pop_new_records({key(1).peer_id})
    assert [each.peer for each in mine.pop_new_records({key(3).peer_id})] == [key(3).peer_id]
    for number in range(100, 100 + PENDING_RECORDS_MAX):
        mine.receive_records(PeerRecords((sign_peer_record(key(number), 1, ()).envelope,)))
    assert not mine.pop_new_records({key(2).peer_id}), "the oldest made room"


def test_a_peer_whose_clock_went_back_is_believed_again() -> None:
    mine = exchange(1)
    mine.receive_records(PeerRecords((record(1, 1_000),)))
    (told,) = mine.build_greeting(key(2).peer_id, MEMBERS).records
    said = decode_peer_record_untrusted(told)
    assert (said.seq, said.addresses) == (1_001, (ADDRESS,))


def test_a_large_coterie_is_told_in_several_frames() -> None:
    mine = PeerExchange(key(1))
    peers = range(2, 702)
    mine.restore(sign_peer_record(key(number), 1, [ADDRESS] * 3).envelope for number in peers)
    members = {key(number).peer_id for number in peers}
    frames = list(mine.respond_to_greeting(key(2).peer_id, PeerRecords((), bytes(32)), members))
    assert len(frames) > 1
    assert sum(len(frame.records) for frame in frames) == len(members) - 1
    assert all(len(encode_message(frame)) <= EVENTS_FRAME_BYTES + 2 * RECORD_BYTES_MAX for frame in frames)


def test_what_nobody_signed_is_refused() -> None:
    with pytest.raises(BadMessage):
        exchange(1).receive_records(PeerRecords((record(2)[:-1] + b"\0",)))


def stage_of(count: int) -> Stage:
    """A coterie of so many members; nobody is connected."""
    pen = Pen()
    for number in range(2, count + 1):
        pen.join(number)
    return Stage(pen, 1, scheduling(slots=0))


def told(stage: Stage, by: int, *records: bytes) -> list[RememberAddresses]:
    """The peers that the replica wants to be connected to now."""
    effects = stage.tell(by, PeerRecords(records))
    assert not of(effects, Disconnect)
    return of(effects, RememberAddresses)


def test_members_are_dialled_where_they_say_and_strangers_not() -> None:
    stage = stage_of(3)
    stage.connect(2)
    (remember,) = told(stage, 2, record(3), record(9))
    assert remember == RememberAddresses(key(3).peer_id, ("/ip4/192.0.2.3/tcp/1",), record(3))
    entry = stage.pen.join(9)
    (late,) = of(stage.hear(entry, by=2), RememberAddresses)
    assert late.peer == key(9).peer_id


def test_a_newcomer_is_introduced_to_all_others_once() -> None:
    stage = stage_of(4)
    stage.connect(2, 3, 4)
    said = Events((stage.pen.entries[4].data,)), PeerRecords((record(4),))
    others = sorted([key(2).peer_id, key(3).peer_id])
    assert sends(stage.tell(4, PeerRecords((record(4),)))) == [(peer, each) for peer in others for each in said]
    assert not sends(stage.tell(4, PeerRecords((record(4, 2),)))), "it tells them itself that it moved"


def test_who_speaks_for_itself_is_where_it_says_now() -> None:
    stage = stage_of(3)
    stage.connect(2)
    stage.announce(3)
    (remember,) = told(stage, 2, record(3))
    assert remember.addresses == ("/ip4/127.0.0.1/tcp/3",)


def test_a_liar_is_cut_off_and_nobody_is_dialled() -> None:
    stage = stage_of(3)
    stage.connect(2)
    effects = stage.tell(2, PeerRecords((record(3)[:-1] + b"\0",)))
    assert [each.peer for each in of(effects, Disconnect)] == [key(2).peer_id]
    assert not of(effects, RememberAddresses)


def test_who_is_connected_hears_at_once_that_we_moved() -> None:
    stage = stage_of(3)
    stage.handle(PeerConnected(key(2).peer_id))
    (_, said), *_ = sends(stage.handle(AddressesChanged((ADDRESS,))))
    assert isinstance(said, PeerRecords)
    assert decode_peer_record_untrusted(said.records[0]).addresses == (ADDRESS,)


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


def test_what_cannot_be_spelt_or_is_too_much_is_left_out() -> None:
    many = [f"/ip4/192.0.2.1/tcp/{port}" for port in range(1, 30)]
    assert sign_peer_record(key(1), 1, ["nonsense", *many]).addresses == tuple(many[:ADDRESSES_MAX])
    assert sign_peer_record(key(1), 0, []).addresses == ()


def test_nobody_speaks_for_another() -> None:
    other = sign_peer_record(key(2), RECORD.seq, ADDRESSES).envelope
    own_key, others_key = RECORD.envelope[:38], other[:38]
    with pytest.raises(BadMessage, match="not signed"):
        decode_peer_record_untrusted(others_key + RECORD.envelope[38:])
    pair = create_new_key_pair(key(2).seed)
    about_one = seal_record(OtherRecord(ID.from_base58(RECORD.peer), [], 9), pair.private_key).marshal_envelope()
    with pytest.raises(BadMessage, match="a peer other than its signer"):
        decode_peer_record_untrusted(about_one)
    assert own_key != others_key


@given(st.data())
@settings(max_examples=300, deadline=None)
def test_no_bytes_do_harm(data: st.DataObject) -> None:
    envelope = bytearray(RECORD.envelope)
    for _ in range(data.draw(st.integers(1, 3))):
        envelope[data.draw(st.integers(0, len(envelope) - 1))] = data.draw(st.integers(0, 255))
    with pytest.raises(BadMessage):
        decode_peer_record_untrusted(bytes(envelope[: data.draw(st.integers(1, len(envelope) - 1))]))
    with pytest.raises(BadMessage):
        decode_peer_record_untrusted(data.draw(st.binary(max_size=200)))
