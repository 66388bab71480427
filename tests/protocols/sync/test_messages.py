"""Tests for peer messages: round trips, limits, and BadMessage for all invalid input."""

from collections.abc import Callable
from dataclasses import replace
from typing import cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie_protocols.clock.event import AUTHORS_MAX, EVENT_BYTES_MAX, Tip, shorten_frontier
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.encoding import Value, blob_cid_from_digest, decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage, UnknownKind
from coterie_protocols.identity import SigningKey
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.sync.message_encoding import (
    decode_announcement_untrusted,
    decode_frame_untrusted,
    encode_message,
)
from coterie_protocols.sync.messages import (
    EVENTS_FRAME_BYTES,
    EVENTS_PER_FRAME_MAX,
    FRAME_BYTES_MAX,
    GOSSIP_BYTES_MAX,
    Announcement,
    AnnouncementRequest,
    ClockChunk,
    ClockChunkRequest,
    Events,
    Heartbeat,
    MemberUsage,
    Message,
    PeerRecords,
    Probe,
    ProbeAck,
    SyncDone,
    SyncRequest,
)
from coterie_protocols.sync.peer_exchange import sign_peer_record
from coterie_protocols.sync.requests import (
    RANGES_MAX,
    REQUEST_BYTES_MAX,
    AwaitRequest,
    BlobRequest,
    ChunkListRequest,
    LogRequest,
    RangesRequest,
    Request,
    decode_request_untrusted,
    encode_request,
)
from protocols.builders import EventBuilder, key
from protocols.consensus.samples import VOTE_MESSAGES
from protocols.mangling import EVENT_LINK, generate_bit_flips, generate_corruptions, generate_truncations

pen = EventBuilder()
two = pen.join(2)
HAVE = shorten_frontier({key(1).peer_id: Tip(1, pen.genesis.cid), key(2).peer_id: Tip(1, two.cid)})
ANNOUNCEMENT = Announcement(
    boot_ms=5,
    number=7,
    name="büro",
    labels=("linux", "gpu"),
    slots=4,
    leaving=False,
    claims=(two.cid,),
    addresses=("/ip4/127.0.0.1/tcp/4001",),
    heads=(two.cid, pen.genesis.cid),
    fingerprint=bytes(range(32)),
    events=(two.data,),
)
MESSAGES: dict[str, Message] = {
    "announcement": ANNOUNCEMENT,
    "announcement of a begun job": replace(ANNOUNCEMENT, begun=(0,)),
    "bare announcement": Announcement(0, 0, "", (), 0, True, (), (), (), bytes(32), ()),
    "announcement with a policy": replace(ANNOUNCEMENT, policy=Policy(refs=("refs/heads/main",), pinned=True)),
    "announcement with limits": replace(ANNOUNCEMENT, reached_quotas=(MemberUsage(key(2).peer_id, "disk", 9, 8),)),
    "heartbeat": Heartbeat(5, 9, 7, 1_800_000_000_000, 150),
    "request for an announcement": AnnouncementRequest(),
    "request": SyncRequest(HAVE, bytes(32)),
    "request of one who has nothing": SyncRequest((), bytes(32)),
    "request of a joining peer": SyncRequest((), bytes(32), accepts_snapshot=True),
    "events": Events((pen.genesis.data, two.data)),
    "no events": Events(()),
    "done": SyncDone(HAVE, b"\xff" * 32, True),
    "last done": SyncDone(HAVE, b"\xff" * 32, False),
    "peers": PeerRecords((sign_peer_record(key(1), 7, ("/ip4/127.0.0.1/tcp/4001",)).envelope,)),
    "peers on connecting": PeerRecords((), bytes(range(32))),
    "probe": Probe(key(3).peer_id, key(1).peer_id, 5),
    "probe acknowledgement": ProbeAck(key(3).peer_id, key(1).peer_id, 5, bytes(64)),
    "partial snapshot": PartialSnapshot(
        {key(1).peer_id: 7}, 9, 5, bytes(32), (two.cid,), (("r", "ci.yml", 3),), frozenset({RunId("r")})
    ),
    "empty partial snapshot": PartialSnapshot({}, 1, 0, bytes(32), ()),
    "request for the whole clock": ClockChunkRequest(7),
    "part of a part": ClockChunk((two.data,), None),
    "end of the whole clock": ClockChunk((), 8),
    **VOTE_MESSAGES,
    "negative acknowledgement": ProbeAck(key(3).peer_id, key(1).peer_id, 5, None),
}
REQUESTS: dict[str, Request] = {
    "blob": BlobRequest(blob_cid_from_digest(bytes(32))),
    "rest of a blob": BlobRequest(blob_cid_from_digest(bytes(32)), 1),
    "unverified blob": BlobRequest(blob_cid_from_digest(bytes(32)), is_unverified=True),
    "head of a blob": BlobRequest(blob_cid_from_digest(bytes(32)), 0, 1),
    "await": AwaitRequest(blob_cid_from_digest(bytes(32)), 5),
    "chunk list": ChunkListRequest(blob_cid_from_digest(bytes(32))),
    "most ranges": RangesRequest(blob_cid_from_digest(bytes(32)), ((2**53, 2**53),) * RANGES_MAX),
    "log": LogRequest(RunId("r"), "test (3.12, linux)", 2, 10, True),
}


@pytest.mark.parametrize("message", MESSAGES.values(), ids=MESSAGES)
def test_round_trip(message: Message) -> None:
    data = encode_message(message)
    assert decode_frame_untrusted(data) == message
    assert encode_message(decode_frame_untrusted(data)) == data


@pytest.mark.parametrize("request_", REQUESTS.values(), ids=REQUESTS)
def test_round_trip_of_requests(request_: Request) -> None:
    data = encode_request(request_)
    assert decode_request_untrusted(data) == request_
    assert encode_request(decode_request_untrusted(data)) == data


def test_only_announcements_come_by_gossip() -> None:
    assert decode_announcement_untrusted(encode_message(ANNOUNCEMENT)) == ANNOUNCEMENT
    for message in MESSAGES.values():
        if not isinstance(message, Announcement):
            with pytest.raises(BadMessage):
                decode_announcement_untrusted(encode_message(message))


Decode = Callable[[bytes], object]
ENCODED_SAMPLES: list[tuple[Decode, bytes]] = [
    *((decode_frame_untrusted, encode_message(message)) for message in MESSAGES.values()),
    (decode_announcement_untrusted, encode_message(ANNOUNCEMENT)),
    *((decode_request_untrusted, encode_request(request)) for request in REQUESTS.values()),
]


def encoded(value: object) -> bytes:
    """Encode a decoded message or request again."""
    if isinstance(value, Request):
        return encode_request(value)
    assert isinstance(value, Message)
    return encode_message(value)


@pytest.mark.parametrize(("decode", "data"), ENCODED_SAMPLES)
def test_rejects_any_truncation(decode: Decode, data: bytes) -> None:
    for corrupted in generate_truncations(data):
        with pytest.raises(BadMessage):
            decode(corrupted)


@pytest.mark.parametrize(("decode", "data"), ENCODED_SAMPLES)
def test_bit_flips_are_rejected_or_round_trip(decode: Decode, data: bytes) -> None:
    for corrupted in generate_bit_flips(data):
        try:
            decoded = decode(corrupted)
        except BadMessage:
            continue
        assert decode(encoded(decoded)) == decoded


@pytest.mark.parametrize(("decode", "data"), ENCODED_SAMPLES)
def test_corrupted_fields_are_rejected_or_round_trip(decode: Decode, data: bytes) -> None:
    for corrupted in generate_corruptions(decode_value_untrusted(data, FRAME_BYTES_MAX)):
        try:
            decoded = decode(encode(corrupted))
        except BadMessage:
            continue
        assert decode(encoded(decoded)) == decoded


@settings(max_examples=200)
@given(st.binary(max_size=200))
def test_garbage(data: bytes) -> None:
    for decode in (decode_frame_untrusted, decode_announcement_untrusted, decode_request_untrusted):
        for candidate in (data, b"\xa1\x64kind" + data, b"\xa2\x64kind\x66events\x66events" + data):
            try:
                decoded = decode(candidate)
            except BadMessage:
                continue
            assert decode(encoded(decoded)) == decoded


LINK = EVENT_LINK + bytes(32)
PEER = key(1).peer_id
NOTHING = b"\xaa" + bytes(32)


def tip(seq: int) -> bytes:
    """Encode one author's entry in a frontier."""
    return bytes(8) + seq.to_bytes(8, "big") + bytes(16)


SNAPSHOT: dict[str, Value] = {"kind": "excerpt", "lamport": 1, "time": 0, "lasting": "00" * 32}
BAD: dict[str, Value] = {
    "no kind": {"have": NOTHING},
    "no map": ["events"],
    "an event that is a text": {"kind": "events", "events": ["x"]},
    "an event too long": {"kind": "events", "events": [b"\xaa" * (EVENT_BYTES_MAX + 1)]},
    "too many events": {"kind": "events", "events": [b"\xaa"] * (EVENTS_PER_FRAME_MAX + 1)},
    "no frontier": {"kind": "want"},
    "a frontier that is a map": {"kind": "want", "have": {PEER: [1, LINK]}},
    "a frontier that is a link": {"kind": "want", "have": LINK},
    "a frontier in hex": {"kind": "want", "have": NOTHING.hex()},
    "half a fingerprint": {"kind": "want", "have": NOTHING[:17]},
    "half a tip": {"kind": "want", "have": NOTHING + tip(1)[:16]},
    "a tip before the first": {"kind": "want", "have": NOTHING + tip(1) + tip(0)},
    "a tip beyond the last": {"kind": "want", "have": NOTHING + tip(2**53 + 1)},
    "too many authors": {"kind": "want", "have": NOTHING + tip(1) * (AUTHORS_MAX + 1)},
    "a probe about a name": {"kind": "probe", "about": "me", "by": PEER, "n": 1},
    "half a signature": {"kind": "vouch", "about": PEER, "by": PEER, "n": 1, "signature": "00" * 32},
    "done without a reply flag": {"kind": "done", "have": NOTHING},
    "snapshot flag that is a number": {"kind": "want", "have": NOTHING, "excerpt": 1},
    "snapshot horizon of 0": {**SNAPSHOT, "cut": {PEER: 0}},
    "snapshot with an invalid author": {**SNAPSHOT, "cut": {"me": 1}},
    "snapshot with half a fingerprint": {**SNAPSHOT, "lasting": "00" * 16},
    "snapshot with too many heads": {**SNAPSHOT, "heads": [LINK] * 65},
    "a part before the beginning": {"kind": "all", "after": -1},
    "a part without a place": {"kind": "part", "events": [], "next": "end"},
}


@pytest.mark.parametrize("value", BAD.values(), ids=BAD)
def test_bad_frames(value: Value) -> None:
    with pytest.raises(BadMessage):
        decode_frame_untrusted(encode(value))


def test_bad_requests() -> None:
    for value in ({"kind": "tree"}, {"kind": "blob", "cid": pen.genesis.cid}, {"kind": "log", "run": "r"}, ["blob"]):
        with pytest.raises(BadMessage):
            decode_request_untrusted(encode(value))


def test_sizes() -> None:
    for decode, limit in (
        (decode_frame_untrusted, FRAME_BYTES_MAX),
        (decode_announcement_untrusted, GOSSIP_BYTES_MAX),
        (decode_request_untrusted, REQUEST_BYTES_MAX),
    ):
        with pytest.raises(BadMessage, match=f"the limit is {limit}"):
            decode(bytes(limit + 1))


def test_the_largest_frontier_fits_into_a_frame() -> None:
    have = shorten_frontier({key(number).peer_id: Tip(2**53, two.cid) for number in range(1, AUTHORS_MAX + 1)})
    request = SyncRequest(have, bytes(32))
    data = encode_message(request)
    assert len(data) <= FRAME_BYTES_MAX
    assert decode_frame_untrusted(data) == request


def test_a_frame_of_events_with_one_more_fits() -> None:
    events = Events((b"\xaa" * EVENTS_FRAME_BYTES, b"\xaa" * EVENT_BYTES_MAX))
    assert len(encode_message(events)) <= FRAME_BYTES_MAX


def test_unknown_fields_are_ignored() -> None:
    value = decode_value_untrusted(encode_message(ANNOUNCEMENT), FRAME_BYTES_MAX)
    assert isinstance(value, dict)
    assert decode_frame_untrusted(encode({**value, "later": 1})) == ANNOUNCEMENT
    assert decode_frame_untrusted(encode({**value, "n": 8})) == replace(ANNOUNCEMENT, number=8)


def test_unknown_frame_kinds_raise_unknown_kind() -> None:
    with pytest.raises(UnknownKind):
        decode_frame_untrusted(encode({"kind": "hello", "world": [1]}))


def test_oversized_frontier_is_truncated() -> None:
    authors = [SigningKey(number.to_bytes(32, "big")).peer_id for number in range(AUTHORS_MAX + 7)]
    have = shorten_frontier({author: Tip(number + 1, pen.genesis.cid) for number, author in enumerate(authors)})

    message = decode_frame_untrusted(encode_message(SyncRequest(have, bytes(32))))

    assert isinstance(message, SyncRequest)
    assert set(message.have) == set(have[7:])


def test_missing_policy_allows_everything() -> None:
    data = encode_message(ANNOUNCEMENT)
    assert "policy" not in cast("dict[str, Value]", decode_value_untrusted(data, GOSSIP_BYTES_MAX))
    assert decode_announcement_untrusted(data).policy == ALLOW_ALL
