"""Tests that the Python and JavaScript implementations accept the same events and derive the same state."""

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
from protocols.builders import EventBuilder, key, raw_body, seal
from protocols.generate_vectors import build_history
from protocols.histories import COMPETING_CLAIMS, PLANS, History, Observer, random_moves
from protocols.mangling import generate_corruptions
from protocols.odd_signatures import peers_of_small_order
from support.nightly import mark_nightly

pytestmark = pytest.mark.system

PEN: Final = EventBuilder()
EVENT, BLOB, LARGE_BLOB = PEN.coterie, blob_cid_from_digest(bytes(32)), compute_file_cid(bytes(LEAF_BYTES + 1))
NUMBERS: Final = (*(0, 1, 64, 100, 1000, 1024, 10_000, 1_000_000, 2**53), *(-1, 1.0, 1.5, 1000.5, 2**64 - 1))
LENGTHS: Final = (32, 64, 256, 400, 512, 16_384)
BOUNDARY_VALUES: Final[tuple[Value, ...]] = (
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


def try_sign(body: Any) -> Iterator[bytes]:
    """Yield the signed event, or nothing if the body cannot be encoded."""
    try:
        yield seal(key(2), body)
    except ValueError:
        return


def is_accepted(data: bytes) -> bool:
    """Return whether the Python implementation accepts the event."""
    try:
        return bool(decode_event_untrusted(data))
    except BadMessage:
        return False


@pytest.mark.parametrize("share", [15, *mark_nightly([1])])
def test_both_implementations_reject_the_same_events(tmp_path: Path, share: int) -> None:
    """Test one in `share` of all events that have a single mutation."""
    bodies: dict[str, Any] = {}
    for event in build_history().events:
        body: Any = raw_body(event)
        for op in body["ops"]:
            if len(json.dumps(op, default=repr)) >= len(json.dumps(bodies.get(op["op"], ""), default=repr)):
                bodies[op["op"]] = op
    frame: dict[str, Value] = {**raw_body(build_history().events[-1]), "author": key(2).peer_id, "ops": []}
    events = [data for body in generate_corruptions(frame, BOUNDARY_VALUES) for data in try_sign(body)]
    events += [
        data
        for op in bodies.values()
        for mutated in generate_corruptions(op, BOUNDARY_VALUES)
        for data in try_sign({**frame, "ops": [mutated]})
    ]
    assert len(events) > 5_000
    events = events[::share]  # Each field has 91 mutations, so every fifth event still covers them all.
    with js_process(tmp_path, "compare.js") as process:
        process.say(json.dumps({"events": [data.hex() for data in events]}))
        js_results = process.until(lambda line: isinstance(line, list))
    python_results = list(map(is_accepted, events))
    assert True in python_results
    assert [
        data for data, by_python, by_js in zip(events, python_results, js_results, strict=True) if by_python != by_js
    ] == []


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(10, 40, 10))])
def test_both_implementations_derive_the_same_state_from_long_histories(seed: int, tmp_path: Path) -> None:
    with js_process(tmp_path, "compare.js") as process:
        for history_seed in range(seed, seed + 10):
            pen = History(
                random_moves(history_seed, 150 + history_seed % 4 // 2), COMPETING_CLAIMS if history_seed % 2 else PLANS
            ).pen
            observer = Observer(pen.coterie)
            observer.receive_all(pen.events)
            shuffled = Random(history_seed).sample(pen.events, len(pen.events))
            process.say(json.dumps({"coterie": pen.coterie, "events": [event.data.hex() for event in shuffled]}))
            js_state = process.until(lambda line: True)
            assert js_state["fingerprint"] == observer.clock.fingerprint.hex()
            assert js_state["heads"] == [head.cid for head in observer.clock.heads]
            assert js_state["digest"] == observer.state.digest(), f"seed {history_seed}"
