"""Tests for the MerkleClock library class: appending, merging, verification and serialization."""

import json
from random import Random
from typing import cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie_protocols.clock.event import Event
from coterie_protocols.errors import BadMessage
from coterie_protocols.merkle_clock import MerkleClock
from protocols.builders import EventBuilder, cancel, key, run_of, submit
from protocols.histories import History, Move, moves

some = settings(max_examples=30)


def make_partial_clock(pen: EventBuilder, seed: int) -> MerkleClock:
    """Build a clock with a random subset of the events and their ancestors."""
    chance = Random(seed)
    clock = MerkleClock(pen.coterie)
    clock.insert(pen.genesis)
    for event in pen.events:
        if chance.random() < 0.7:
            clock.insert(event)
    return clock


def copy(clock: MerkleClock) -> MerkleClock:
    """Copy a clock by serializing it."""
    return MerkleClock.from_dict(clock.to_dict())


def summarize(clock: MerkleClock) -> tuple[object, ...]:
    """Return the comparable parts of a clock."""
    return clock.fingerprint, clock.heads, clock.frontier, {event.cid for event in clock.events}


def union(*clocks: MerkleClock) -> MerkleClock:
    """Merge the clocks in order."""
    result = copy(clocks[0])
    for other in clocks[1:]:
        result.merge(other)
    return result


@pytest.mark.slow
@some
@given(moves, st.tuples(*[st.integers(0, 2**16)] * 3))
def test_merge_is_commutative_associative_and_idempotent(moves: list[Move], seeds: tuple[int, int, int]) -> None:
    pen = History(moves).pen
    a, b, c = (make_partial_clock(pen, seed) for seed in seeds)
    assert summarize(union(a, b)) == summarize(union(b, a))
    assert summarize(union(union(a, b), c)) == summarize(union(a, union(b, c)))
    assert summarize(union(a, a)) == summarize(a)
    both = union(a, b)
    assert both.merge(a) == both.merge(b) == 0
    assert {event.cid for event in both.events} == {event.cid for event in (*a.events, *b.events)}


def make_small_clock() -> tuple[MerkleClock, Event]:
    """Return a clock with three events."""
    clock = MerkleClock.found(key(1), "home", bytes(16), 0)
    event = clock.append(key(1), [submit()], 1)
    clock.append(key(1), [cancel(run_of(event))], 2)
    return clock, event


def texts(form: dict[str, object]) -> list[str]:
    """Return the events of a serialized clock."""
    return cast(list[str], form["events"])


def test_append() -> None:
    clock, event = make_small_clock()
    assert [item.header.seq for item in clock.events] == [1, 2, 3]
    assert clock.heads == (clock.events[-1].cid,)
    assert clock.header(event.cid) == event.header
    assert clock.header(clock.coterie) == clock.events[0].header
    assert MerkleClock(clock.coterie).header(event.cid) is None
    with pytest.raises(ValueError, match="has not joined"):
        clock.append(key(2), [], 3)
    clock.verify()


def test_serialized_form_is_json() -> None:
    clock, _ = make_small_clock()
    again = MerkleClock.from_dict(json.loads(json.dumps(clock.to_dict())))
    assert summarize(again) == summarize(clock)
    assert again.to_dict() == clock.to_dict()


@pytest.mark.slow
def test_detects_any_changed_byte() -> None:
    clock, event = make_small_clock()
    for index in range(len(event.data)):
        worse = bytearray(event.data)
        worse[index] ^= 1 << index % 8
        form = clock.to_dict()
        events = texts(form)
        with pytest.raises(BadMessage):
            MerkleClock.from_dict({**form, "events": [events[0], bytes(worse).hex(), events[2]]}).verify()
        spoilt = MerkleClock(clock.coterie)
        spoilt._events = {item.cid: item for item in clock.events}
        spoilt._events[event.cid] = Event(event.header, event.ops, bytes(worse))
        with pytest.raises(BadMessage):
            spoilt.verify()


def test_detects_missing_or_reordered_events() -> None:
    clock, event = make_small_clock()
    form = clock.to_dict()
    events = texts(form)
    for invalid_events in ([events[0], events[2]], [events[1]], [events[0], events[2], events[1]]):
        with pytest.raises(BadMessage):
            MerkleClock.from_dict({**form, "events": invalid_events})
    clock._events.pop(event.cid)
    with pytest.raises(BadMessage):
        clock.verify()


@pytest.mark.parametrize(
    "value",
    [
        {},
        {"coterie": 1, "events": []},
        {"coterie": "bafy", "events": {}},
        {"coterie": "bafy", "events": [1]},
        {"coterie": "bafy", "events": [None]},
        {"coterie": "bafy", "events": ["zz"]},
        {"coterie": "bafy", "events": ["00"]},
    ],
)
def test_rejects_invalid_documents(value: dict[str, object]) -> None:
    with pytest.raises(BadMessage):
        MerkleClock.from_dict(value)


def test_merging_another_coterie() -> None:
    clock, _ = make_small_clock()
    with pytest.raises(BadMessage):
        clock.merge(MerkleClock.found(key(2), "home", bytes(16), 0))
