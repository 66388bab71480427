"""Tests that all peers converge on small histories across a partition, whatever the delivery order.

Histories with a common prefix share its computation, and every side is paired with every other side. `make nightly`
checks all histories of up to five moves.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import combinations, combinations_with_replacement, islice, product
from random import Random

import pytest

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import SetSuccessor
from coterie_protocols.membership.authority import extract_authority_ops, resolve_authority
from protocols.builders import EventBuilder, key
from protocols.histories import Observer
from protocols.membership.sides import (
    BEFORE,
    BY_CARL,
    MOVES,
    REMOVE_ANNA,
    SECOND,
    Move,
    after,
    before,
    copy_builder,
    enter_second,
    get_cached_sides,
    join,
    promote,
    sides,
)
from protocols.snapshot_observer import ObserverSnapshot

pytestmark = pytest.mark.slow


def generate_pairs(moves: int) -> Iterator[tuple[EventBuilder, EventBuilder]]:
    """Yield all unordered pairs of sides with `moves` moves in total."""
    for shorter in range((moves + 1) // 2):
        yield from product(get_cached_sides(moves - shorter), get_cached_sides(shorter))
    if moves % 2 == 0:
        yield from combinations_with_replacement(get_cached_sides(moves // 2), 2)


def find_heads(events: Sequence[Event]) -> list[Event]:
    """Return the events that have no successors."""
    referenced = {cid for event in events for cid in (*event.header.parents, event.header.prev)}
    return [event for event in events if event.cid not in referenced]


def generate_all_orders(events: Sequence[Event]) -> Iterator[list[Event]]:
    """Yield every topological order of the events."""
    if not events:
        yield []
    for last in find_heads(events):
        yield from ([*others, last] for others in generate_all_orders([item for item in events if item is not last]))


def generate_head_orders(events: Sequence[Event]) -> Iterator[list[Event]]:
    """Yield one order per head, with that head last. Each prefix is covered as a shorter history."""
    for last in find_heads(events):
        yield [*(item for item in events if item is not last), last]


@cache
def _snapshot_before_partition() -> ObserverSnapshot:
    observer = Observer(before().coterie)
    for event in before().events:
        observer.clock.restore(event)
        observer.stored[event.cid] = event
        observer.state.apply(event)
    return ObserverSnapshot(observer)


def make_observer(events: Sequence[Event]) -> Observer:
    """Return an observer that has the shared prefix and then receives the events in order."""
    observer = _snapshot_before_partition().restore()
    for event in events:
        observer.state.runs  # noqa: B018 - fills caches, which must be invalidated later
        observer.receive(event)
    assert observer.clock.count == BEFORE + len(events)
    return observer


def summarize(observer: Observer, headers: Sequence[Header]) -> object:
    """Return what peers must agree on, including each author's roles at write time. Assert that an admin remains."""
    state = observer.state
    assert any("admin" in member.roles for member in state.members.values())
    allowed = [state.authority.had_role(header, role) for header in headers for role in ("admin", "work")]
    return state.digest(), sorted(state.authority.former), allowed


def check(left: EventBuilder, right: EventBuilder, orders: Callable[[Sequence[Event]], Iterator[list[Event]]]) -> None:
    """Assert that all orders lead to the same digest and permissions."""
    events = list({event.cid: event for event in (*left.events[BEFORE:], *right.events[BEFORE:])}.values())
    headers = [event.header for event in (*before().events, *events)]
    snapshots = [summarize(make_observer(order), headers) for order in orders(events)]
    assert all(item == snapshots[0] for item in snapshots)


def check_next(left: EventBuilder, right: EventBuilder) -> None:
    """Assert that the arrival order of the next event from each side does not matter."""
    branch_events = list({event.cid: event for event in (*left.events[BEFORE:], *right.events[BEFORE:])}.values())
    peer = ObserverSnapshot(make_observer(branch_events))
    ours = _list_next_events(left, branch_events, peer)
    both = combinations(ours, 2) if left is right else product(ours, _list_next_events(right, branch_events, peer))
    for (event, knows_event), (last, knows_last) in both:
        if event.cid == last.cid:
            continue
        headers = [item.header for item in (*before().events, *branch_events, event, last)]
        snapshots = [
            summarize(_apply_event(knows_event, last), headers),
            summarize(_apply_event(knows_last, event), headers),
        ]
        for order in generate_head_orders([*branch_events, event, last]):
            if order[-1] is not event and order[-1] is not last:
                snapshots.append(summarize(make_observer(order), headers))
        assert all(item == snapshots[0] for item in snapshots)


def _list_next_events(
    side: EventBuilder, branch_events: Sequence[Event], peer: ObserverSnapshot
) -> list[tuple[Event, ObserverSnapshot]]:
    """Return each new event that a side can write next, with a snapshot of the peer after receiving it."""
    next_events = [longer.events[-1] for move in MOVES if (longer := after(side, move))]
    cids = {event.cid for event in branch_events}
    return [(event, ObserverSnapshot(_apply_event(peer, event))) for event in next_events if event.cid not in cids]


def _apply_event(peer: ObserverSnapshot, event: Event) -> Observer:
    observer = peer.restore()
    assert observer.receive(event) == 1
    observer.state.runs  # noqa: B018 - fills caches, which must be invalidated later
    return observer


def check_alone(side: EventBuilder) -> None:
    """Assert that an admin remains in every delivery order when the other side writes nothing."""
    if len(find_heads(side.events[BEFORE:])) > 1:
        check(side, before(), generate_head_orders)
    ops = [op for event in side.events for op in extract_authority_ops(event)]
    assert any("admin" in member.roles for member in resolve_authority(ops).members.values())


def apply_moves(*moves: Move, start: EventBuilder | None = None) -> EventBuilder:
    """Apply moves to one side, skipping those that are not possible."""
    pen = start or before()
    for move in moves:
        pen = after(pen, move) or pen
    return pen


def test_every_history_of_up_to_three_moves() -> None:
    for moves in range(1, 4):
        for side in sides(moves):
            check_alone(side)
        for left, right in generate_pairs(moves - 2) if moves > 1 else ():
            check_next(left, right)


SHARDS = 16
"""The number of tests across which the longer histories are split, so that they can use all CPUs."""


@pytest.mark.nightly
@pytest.mark.parametrize("share", range(SHARDS))
@pytest.mark.parametrize("moves", [4, 5])
def test_every_longer_history(moves: int, share: int) -> None:
    for side in islice(sides(moves), share, None, SHARDS):
        check_alone(side)
    for left, right in islice(generate_pairs(moves - 2), share, None, SHARDS):
        check_next(left, right)


def test_some_longer_histories_in_every_order() -> None:
    """Intermediate derived state must not affect later results."""
    for seed in range(150):
        rng = Random(seed)
        moves = [[rng.choice(MOVES) for _ in range(count)] for count in (3, 2)]
        check(apply_moves(*moves[0]), apply_moves(*moves[1]), generate_all_orders)


def test_every_move_concurrent_with_the_second_key_of_a_new_admin() -> None:
    promoted = apply_moves(promote, enter_second, join(BY_CARL, SECOND))
    for move in MOVES:
        for ours, theirs in (((move, REMOVE_ANNA), ()), ((move,), (REMOVE_ANNA,)), ((REMOVE_ANNA,), (move,))):
            check(apply_moves(*ours, start=promoted), apply_moves(*theirs), generate_all_orders)


def test_events_of_a_removed_member_have_no_effect() -> None:
    for left, right in generate_pairs(2):
        observer = Observer(left.coterie)
        observer.receive_all([*left.events, *right.events])
        members, pen = dict(observer.state.members), copy_builder(left)
        pen.entries.update(right.entries)
        removed = [number for number in pen.entries if key(number).peer_id in observer.state.authority.former]
        for author, member in product(removed, pen.entries):
            if author != member:  # once after its entry, and once after its last event
                pen.remove(author, member, pen.entries[member], parents=[pen.genesis], prev=pen.entries[author])
                pen.remove(author, member, pen.entries[member])
                pen.write(author, SetSuccessor(key(member).peer_id), prev=pen.entries[author])
        observer.receive_all(pen.events)
        assert observer.state.members == members
