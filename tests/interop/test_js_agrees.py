"""Two implementations refuse the same events, and draw the same from all others. Else their clocks would differ."""

import json
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.encoding import Value, blob_cid_from_digest, encode_link
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.unixfs import LEAF_BYTES, compute_file_cid
from interop.js_process import js_process
from protocols.building import Pen, key, raw_body, seal
from protocols.generate_vectors import story
from protocols.histories import PLANS, RIVALS, History, Observer, random_moves
from protocols.mangling import spoilt
from protocols.odd_signatures import peers_of_small_order
from support.nightly import mark_nightly

PEN: Final = Pen()
EVENT, BLOB, LARGE_BLOB = PEN.coterie, blob_cid_from_digest(bytes(32)), compute_file_cid(bytes(LEAF_BYTES + 1))
NUMBERS: Final = (*(0, 1, 64, 100, 1000, 1024, 10_000, 1_000_000, 2**53), *(-1, 1.0, 1.5, 1000.5, 2**64 - 1))
LENGTHS: Final = (32, 64, 256, 400, 512, 16_384)
BORDERS: Final[tuple[Value, ...]] = (
    *(None, True, False, "", "é", "success", "skip", "00" * 16, "0A" * 16, "00" * 64),
    *(number + more for number in NUMBERS for more in (0, 1) if number + more < 2**64),
    *("x" * (length + more) for length in LENGTHS for more in (0, 1)),
    *([], {}, ["a"], ["a", "a"], [["a", "b"]], [["a"]], [1], {"a": "b"}, {"a": 1}, {"": "x" * 257}),
    *(["a"] * (most + more) for most in (4, 32, 64, 512) for more in (0, 1)),
    *({str(n): "" for n in range(most)} for most in (32, 33, 64, 65, 256, 257)),
    *(
        EVENT,
        EVENT.upper(),
        EVENT[:-1] + "b",
        BLOB,
        LARGE_BLOB,
        encode_link(EVENT),
        encode_link(BLOB),
        b"\xaa\x00",
        b"\x00",
    ),
    *(key(1).peer_id, key(1).peer_id + "1", *peers_of_small_order()[:4]),
    {"name": "g"},
    {"name": "g", "pending": 0},
)


def signed(body: Any) -> Iterator[bytes]:
    """The event, if there is such a thing."""
    try:
        yield seal(key(2), body)
    except ValueError:
        return


def is_taken(data: bytes) -> bool:
    """Do we accept the event?"""
    try:
        return bool(decode_event_untrusted(data))
    except BadMessage:
        return False


@pytest.mark.parametrize("share", [5, *mark_nightly([1])])
def test_both_refuse_the_same(tmp_path: Path, share: int) -> None:
    """It tries one in `share` of all events that are spoilt in one place."""
    bodies: dict[str, Any] = {}
    for event in story().events:
        body: Any = raw_body(event)
        for op in body["ops"]:
            if len(json.dumps(op, default=repr)) >= len(json.dumps(bodies.get(op["op"], ""), default=repr)):
                bodies[op["op"]] = op
    frame: dict[str, Value] = {**raw_body(story().events[-1]), "author": key(2).peer_id, "ops": []}
    events = [data for body in spoilt(frame, BORDERS) for data in signed(body)]
    events += [
        data for op in bodies.values() for each in spoilt(op, BORDERS) for data in signed({**frame, "ops": [each]})
    ]
    assert len(events) > 5_000
    events = events[::share]  # each part is spoilt in 91 ways: a fifth has them all
    with js_process(tmp_path, "compare.js") as other:
        other.say(json.dumps({"events": [data.hex() for data in events]}))
        theirs = other.until(lambda answer: isinstance(answer, list))
    ours = list(map(is_taken, events))
    assert True in ours
    assert [data for data, we, they in zip(events, ours, theirs, strict=True) if we != they] == []


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(10, 40, 10))])
def test_both_draw_the_same_from_long_histories(seed: int, tmp_path: Path) -> None:
    with js_process(tmp_path, "compare.js") as other:
        for each in range(seed, seed + 10):
            pen = History(random_moves(each, 150 + each % 4 // 2), RIVALS if each % 2 else PLANS).pen
            ours = Observer(pen.coterie)
            ours.receive_all(pen.events)
            shuffled = Random(each).sample(pen.events, len(pen.events))
            other.say(json.dumps({"coterie": pen.coterie, "events": [event.data.hex() for event in shuffled]}))
            theirs = other.until(lambda answer: True)
            assert theirs["fingerprint"] == ours.clock.fingerprint.hex()
            assert theirs["heads"] == [head.cid for head in ours.clock.heads]
            assert theirs["digest"] == ours.state.digest(), f"seed {each}"
