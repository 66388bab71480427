"""Tests for causal insertion: pending events, rejected events, and independence of arrival order."""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie_protocols.clock import pending
from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.clock.event import PARENTS_MAX, Event, Header, Tip, decode_event_untrusted, shorten_frontier
from coterie_protocols.clock.genesis_and_join import build_join_op, create_entry, create_genesis
from coterie_protocols.encoding import Cid, Value, compute_event_cid, encode_link
from coterie_protocols.errors import BadMessage
from protocols.builders import NEVER_MS, EventBuilder, cancel, key, raw_body, run_of, seal, submit
from protocols.histories import History, Move, Observer, moves, random_moves


def make_clock(pen: EventBuilder) -> Clock:
    """Return a clock that contains all of the events."""
    clock = Clock(pen.coterie, EmptyEventReader())
    for event in pen.events:
        assert clock.insert(event) == [event]
    return clock


def alter_event(event: Event, signer: int, **changes: Value) -> Event:
    """Replace fields of the event and sign it again."""
    return decode_event_untrusted(seal(key(signer), {**raw_body(event), **changes}))


def test_children_wait_for_their_parents() -> None:
    pen = EventBuilder()
    pen.join(2)
    events = [pen.write(2) for _ in range(5)]
    clock = Clock(pen.coterie, EmptyEventReader())
    clock.insert(pen.genesis)
    clock.insert(pen.events[1])
    for event in reversed(events[1:]):
        assert clock.insert(event) == []
    assert (clock.pending_count, clock.get_missing_parents()) == (4, (events[0].cid,))
    assert not clock.has_event(events[1].cid)
    assert clock.insert(events[0]) == events
    assert (clock.pending_count, clock.get_missing_parents()) == (0, ())
    assert clock.heads == (events[-1].header,)
    assert clock.frontier[key(2).peer_id] == Tip(6, events[-1].cid)


def test_inserting_a_known_or_pending_event_changes_nothing() -> None:
    pen = EventBuilder()
    pen.join(2)
    first, second = pen.write(2), pen.write(2)
    clock = Clock(pen.coterie, EmptyEventReader())
    for event in (pen.genesis, pen.events[1], second, second):
        clock.insert(event)
    assert clock.pending_count == 1
    clock.insert(first)
    before = clock.fingerprint
    assert [clock.insert(event) for event in pen.events] == [[]] * len(pen.events)
    assert (clock.fingerprint, clock.count) == (before, len(pen.events))


def test_is_behind_compares_frontiers() -> None:
    pen = EventBuilder()
    pen.join(2)
    first, second = pen.write(2), pen.write(2)
    clock = make_clock(pen)
    author, unknown = key(2).peer_id, compute_event_cid(b"unknown")
    for frontier, lacks in (
        ({}, False),
        (clock.frontier, False),
        ({author: Tip(2, first.cid)}, False),
        ({**clock.frontier, author: Tip(4, unknown)}, True),
        ({**clock.frontier, author: Tip(3, unknown)}, True),  # the local clock has the other branch of this fork
        ({key(3).peer_id: Tip(1, second.cid)}, True),
    ):
        assert clock.is_behind(shorten_frontier(frontier)) is lacks


def test_the_fingerprint_is_the_sum_of_the_hashes() -> None:
    pen = EventBuilder()
    pen.join(2)
    total = sum(int.from_bytes(encode_link(event.cid)[4:], "big") for event in pen.events) % 2**256
    assert make_clock(pen).fingerprint == total.to_bytes(32, "big")


def test_non_member_events_are_rejected_and_not_buffered() -> None:
    pen = EventBuilder()
    clock = make_clock(pen)
    first = pen.write(8)
    with pytest.raises(BadMessage, match="first event does not start with a join"):
        clock.insert(first)
    assert clock.insert(pen.write(8, prev=first)) == []
    assert clock.pending_count == 0


def make_other_coterie(event: Event) -> EventBuilder:
    """Create a coterie other than the one that the event belongs to."""
    return EventBuilder(7)


FAULTS: dict[str, dict[str, Value]] = {
    "a Lamport time too small": {"lamport": 3},
    "a Lamport time too large": {"lamport": 5},
    "a gap": {"seq": 4},
    "a reused seq": {"seq": 2},
    "another coterie": {"coterie": encode_link(EventBuilder(7).coterie)},
}


@pytest.mark.parametrize("changes", FAULTS.values(), ids=FAULTS)
def test_rejects_causality_violations(changes: dict[str, Value]) -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.write(2)
    clock = make_clock(pen)
    good = pen.write(2)
    assert (good.header.seq, good.header.lamport) == (3, 4)
    bad = alter_event(good, 2, **changes)
    with pytest.raises(BadMessage):
        clock.insert(bad)
    assert not clock.has_event(bad.cid)
    assert clock.insert(good) == [good]


def test_prev_must_have_the_same_author() -> None:
    pen = EventBuilder()
    two, three = pen.join(2), pen.join(3)
    clock = make_clock(pen)
    good = pen.write(2)
    with pytest.raises(BadMessage, match="prev"):
        clock.insert(alter_event(good, 2, prev=encode_link(three.cid)))
    assert two.cid == good.header.prev


def test_rejects_a_different_genesis() -> None:
    clock = make_clock(EventBuilder())
    with pytest.raises(BadMessage):
        clock.insert(create_genesis(key(1), "home", b"\x01" * 16, 0))
    empty = Clock(EventBuilder().coterie, EmptyEventReader())
    with pytest.raises(BadMessage):
        empty.insert(create_genesis(key(2), "home", bytes(16), 0))


def test_genesis_op_must_come_first() -> None:
    pen = EventBuilder()
    odd = alter_event(pen.genesis, 1, ops=[{"op": "later"}, *raw_body(pen.genesis)["ops"]])
    with pytest.raises(BadMessage):
        Clock(odd.cid, EmptyEventReader()).insert(odd)


def test_events_of_another_coterie_are_not_buffered() -> None:
    pen, other = EventBuilder(), EventBuilder(7)
    other.write(7)
    with pytest.raises(BadMessage, match="another coterie"):
        make_clock(pen).insert(other.write(7))


@pytest.mark.parametrize("fault", ["expired", "foreign", "not an admin", "issuer unseen", "for another", "not first"])
def test_rejects_invalid_entries(fault: str) -> None:
    pen = EventBuilder()
    worker = pen.join(3, "work")
    clock = make_clock(pen)
    match fault:
        case "expired":
            bad = pen.join_with(2, pen.certificate(900, expires_ms=10), 900, time_ms=11)
        case "foreign":
            bad = pen.join_with(2, pen.certificate(900, coterie=EventBuilder(7).coterie), 900)
        case "not an admin":
            bad = pen.join(2, issuer=3, parents=[worker])
        case "issuer unseen":
            bad = pen.join_with(2, pen.certificate(900), 900, parents=[worker])
        case "for another":
            op = build_join_op(
                key(900), pen.certificate(900), joining_peer=key(4).peer_id, name="x", labels=(), slots=1
            )
            bad = pen.write(2, op, parents=[pen.genesis])
        case _:
            op = build_join_op(
                key(900), pen.certificate(900), joining_peer=key(2).peer_id, name="x", labels=(), slots=1
            )
            bad = pen.write(2, cancel(run_of(worker)), op, parents=[pen.genesis])
    with pytest.raises(BadMessage):
        clock.insert(bad)
    assert not clock.has_event(bad.cid)


def test_pending_event_is_dropped_if_invalid_once_its_parents_arrive() -> None:
    pen = EventBuilder()
    pen.join(2)
    first, second = pen.write(2), pen.write(2)
    bad = alter_event(second, 2, lamport=9)
    clock = Clock(pen.coterie, EmptyEventReader())
    clock.insert(pen.genesis)
    clock.insert(pen.events[1])
    assert clock.insert(bad) == []
    assert clock.insert(first) == [first]
    assert (clock.pending_count, clock.has_event(bad.cid)) == (0, False)


def test_descendants_of_an_invalid_pending_event_are_dropped() -> None:
    pen = EventBuilder()
    pen.join(2)
    first, second = pen.write(2), pen.write(2)
    bad = alter_event(second, 2, lamport=9)
    child = alter_event(pen.write(2, parents=[bad], prev=bad), 2, lamport=10)
    clock = Clock(pen.coterie, EmptyEventReader())
    for event in (pen.genesis, pen.events[1], bad, child):
        clock.insert(event)
    assert clock.pending_count == 2
    clock.insert(first)
    assert (clock.pending_count, clock.get_missing_parents()) == (0, ())


def test_one_author_cannot_fill_the_pool(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending, "PENDING_PER_AUTHOR_MAX", 3)
    monkeypatch.setattr(pending, "PENDING_MAX", 5)
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    clock = make_clock(pen)
    lost = pen.write(1)
    by_two = [pen.write(2, parents=[lost]) for _ in range(6)]
    by_three = [pen.write(3, parents=[lost]) for _ in range(6)]
    for event in [*by_two, *by_three]:
        assert clock.insert(event) == []
    assert clock.pending_count == 5
    assert clock.insert(lost) == [lost, *by_two[:3], *by_three[:2]]
    assert clock.insert(by_two[3]) == [by_two[3]]  # the pool has capacity again, and sync fetches the rest


def test_forks_are_kept_and_the_tip_does_not_depend_on_the_order() -> None:
    pen = EventBuilder()
    root = pen.join(2)
    branches = [[first := pen.write(2, prev=root, time_ms=i), pen.write(2, prev=first)] for i in range(3)]
    events = [event for branch in branches for event in branch]
    tips: set[Tip] = set()
    for seed in range(20):
        clock = Clock(pen.coterie, EmptyEventReader())
        clock.insert(pen.genesis)
        clock.insert(root)
        order = Random(seed).sample(branches, 3)
        for event in [event for branch in order for event in branch]:
            clock.insert(event)
        tips.add(clock.frontier[key(2).peer_id])
        assert clock.forks == {key(2).peer_id: 2}
        assert clock.count == 8
    assert tips == {Tip(3, min(branch[1].cid for branch in branches))}
    assert len(events) == 6


def test_write_appends_a_valid_event() -> None:
    pen = EventBuilder()
    pen.join(2)
    clock = make_clock(pen)
    event = clock.write(key(2), (submit(),), 7)
    assert decode_event_untrusted(event.data) == event
    assert (event.header.seq, event.header.parents, event.header.time_ms) == (2, (pen.events[1].cid,), 7)
    assert clock.heads == (event.header,)
    assert make_clock(pen).insert(event) == [event]
    with pytest.raises(ValueError, match="has not joined"):
        clock.write(key(3), (), 0)


def test_the_newest_eight_heads_become_parents() -> None:
    pen = EventBuilder()
    for number in range(2, 14):
        pen.join(number)
    clock = make_clock(pen)
    assert len(clock.heads) == 12
    event = clock.write(key(1), (), 0)
    assert event.header.parents == tuple(header.cid for header in make_clock(pen).heads[:PARENTS_MAX])
    assert len(clock.heads) == 12 - PARENTS_MAX + 1


@settings(max_examples=40)
@given(moves)
def test_ancestry_matches_a_naive_traversal(moves: list[Move]) -> None:
    pen = History(moves).pen
    clock = make_clock(pen)
    past: dict[Cid, set[Cid]] = {}
    for event in pen.events:
        near = {*event.header.parents, *([event.header.prev] if event.header.prev else [])}
        past[event.cid] = near.union(*(past[cid] for cid in near))
    for newer in pen.events:
        for older in pen.events:
            assert clock.is_ancestor(older.cid, newer.header) == (older.cid in past[newer.cid])


def test_unknown_event_is_not_an_ancestor() -> None:
    pen = EventBuilder()
    assert not make_clock(pen).is_ancestor(compute_event_cid(b""), pen.genesis.header)


@settings(max_examples=40)
@given(moves, st.integers(0, 2**32))
def test_heads_are_the_events_without_children(moves: list[Move], seed: int) -> None:
    pen = History(moves).pen
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events, Random(seed))
    parent_cids = {cid for event in pen.events for cid in event.header.parents}
    heads = [event.header for event in pen.events if event.cid not in parent_cids]
    assert sorted(observer.clock.heads, key=lambda h: h.cid) == sorted(set(heads), key=lambda h: h.cid)


@pytest.mark.parametrize("issuer", [1, 2])
def test_create_entry_builds_a_valid_entry(issuer: int) -> None:
    pen = EventBuilder()
    pen.join(2, "admin")
    certificate = pen.certificate(900, issuer=issuer, expires_ms=NEVER_MS)
    op = build_join_op(key(900), certificate, joining_peer=key(3).peer_id, name="three", labels=(), slots=1)
    entry = pen.entries[issuer]
    event = create_entry(key(3), pen.coterie, entry.header, op, 5)
    assert make_clock(pen).insert(decode_event_untrusted(event.data)) == [event]
    assert replace(event.header, cid=entry.cid).parents[0] == entry.cid


class DeferredStore(EmptyEventReader):
    """A store that contains only the headers that the test adds explicitly."""

    def __init__(self) -> None:
        self.headers: dict[Cid, Header] = {}

    def header(self, cid: Cid) -> Header | None:
        return self.headers.get(cid)


def test_unsaved_events_are_not_evicted() -> None:
    """Events are saved in batches with one fsync. Until then, only the clock has them."""
    pen = EventBuilder()
    pen.join(2)
    for _ in range(20):
        pen.write(2)
    store = DeferredStore()
    clock = Clock(pen.coterie, store, recent_max=4)
    for event in [*pen.events, *pen.events]:
        clock.insert(event)
    assert (clock.count, clock.fingerprint) == (22, make_clock(pen).fingerprint)
    store.headers = {event.cid: event.header for event in pen.events}
    for _ in range(2):
        clock.insert(last := pen.write(2))
        store.headers[last.cid] = last.header
    assert len(clock._recent) <= 5


def test_restore_rebuilds_the_clock_from_stored_events() -> None:
    pen = History(random_moves(7, 60)).pen
    store = DeferredStore()
    store.headers = {event.cid: event.header for event in pen.events}
    clock, whole = Clock(pen.coterie, store, recent_max=4), make_clock(pen)
    for event in pen.events:
        clock.restore(event)
    assert (clock.fingerprint, clock.heads, clock.frontier) == (whole.fingerprint, whole.heads, whole.frontier)
    assert (clock.forks, clock.entries, clock.count) == (whole.forks, whole.entries, whole.count)


def test_event_stored_after_its_child_is_not_a_head_after_restart() -> None:
    """After pruning, a peer can accept a child before its parent, and stores them in that order."""
    pen = EventBuilder()
    pen.join(2)
    earlier = pen.write(2)
    later = pen.write(1)
    assert later.header.parents == (earlier.cid,)
    stored = [*(event for event in pen.events if event is not earlier), earlier]
    observer = Observer(pen.genesis.cid)
    observer.stored = {event.cid: event for event in stored}
    observer.clock.checkpoint_lamport = earlier.header.lamport
    for event in stored:
        observer.clock.restore(event)
    assert [head.cid for head in observer.clock.heads] == [later.cid]
