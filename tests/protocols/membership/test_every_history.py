"""Small histories of four members, on both sides of a split: in whatever order they arrive, all peers come to the same.

Whatever is written next is written once for each side that begins alike, and each side meets each other one.
`make nightly` plays all histories of up to five moves.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import combinations, combinations_with_replacement, islice, product
from random import Random

import pytest

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import SetSuccessor
from coterie_protocols.membership.authority import extract_authority_ops, resolve_authority
from protocols.building import Pen, key
from protocols.histories import Observer
from protocols.kept_observer import KeptObserver
from protocols.membership.sides import (
    BEFORE,
    BY_CARL,
    MOVES,
    REMOVE_ANNA,
    SECOND,
    Move,
    after,
    before,
    copied,
    enter_second,
    join,
    kept_sides,
    promote,
    sides,
)


def pairs(moves: int) -> Iterator[tuple[Pen, Pen]]:
    """Makes all pairs of sides with that many moves together; which of them is called the first makes no difference."""
    for less in range((moves + 1) // 2):
        yield from product(kept_sides(moves - less), kept_sides(less))
    if moves % 2 == 0:
        yield from combinations_with_replacement(kept_sides(moves // 2), 2)


def newest(events: Sequence[Event]) -> list[Event]:
    """The events on which no other one follows."""
    named = {cid for event in events for cid in (*event.header.parents, event.header.prev)}
    return [event for event in events if event.cid not in named]


def every_order(events: Sequence[Event]) -> Iterator[list[Event]]:
    """Makes all orders in which causes come first."""
    if not events:
        yield []
    for last in newest(events):
        yield from ([*others, last] for others in every_order([each for each in events if each is not last]))


def each_last(events: Sequence[Event]) -> Iterator[list[Event]]:
    """Makes one order for each newest event, which comes last there. What comes before it is a shorter history."""
    for last in newest(events):
        yield [*(each for each in events if each is not last), last]


@cache
def _at_the_split() -> KeptObserver:
    observer = Observer(before().coterie)
    for event in before().events:
        observer.clock.restore(event)
        observer.stored[event.cid] = event
        observer.state.apply(event)
    return KeptObserver(observer)


def having_heard(events: Sequence[Event]) -> Observer:
    """A peer that had stored what all know, and hears of these events, in this order."""
    observer = _at_the_split().go_on()
    for event in events:
        observer.state.runs  # noqa: B018 - what is derived in between must not stay
        observer.receive(event)
    assert observer.clock.count == BEFORE + len(events)
    return observer


def look(observer: Observer, written: Sequence[Header]) -> object:
    """All on which peers must agree: also which rights the authors had when they wrote. Somebody can invite others."""
    state = observer.state
    assert any("admin" in member.roles for member in state.members.values())
    allowed = [state.authority.had_role(header, role) for header in written for role in ("admin", "work")]
    return state.digest(), sorted(state.authority.former), allowed


def check(one: Pen, other: Pen, orders: Callable[[Sequence[Event]], Iterator[list[Event]]]) -> None:
    """The orders lead to one digest and the same rights."""
    events = list({event.cid: event for event in (*one.events[BEFORE:], *other.events[BEFORE:])}.values())
    written = [event.header for event in (*before().events, *events)]
    looks = [look(having_heard(order), written) for order in orders(events)]
    assert all(each == looks[0] for each in looks)


def check_next(one: Pen, other: Pen) -> None:
    """Whatever each side writes next, the order in which that arrives changes nothing."""
    known = list({event.cid: event for event in (*one.events[BEFORE:], *other.events[BEFORE:])}.values())
    peer = KeptObserver(having_heard(known))
    ours = _next(one, known, peer)
    both = combinations(ours, 2) if one is other else product(ours, _next(other, known, peer))
    for (event, knows_event), (last, knows_last) in both:
        if event.cid == last.cid:
            continue
        written = [each.header for each in (*before().events, *known, event, last)]
        looks = [look(_then(knows_event, last), written), look(_then(knows_last, event), written)]
        for order in each_last([*known, event, last]):
            if order[-1] is not event and order[-1] is not last:
                looks.append(look(having_heard(order), written))
        assert all(each == looks[0] for each in looks)


def _next(side: Pen, known: Sequence[Event], peer: KeptObserver) -> list[tuple[Event, KeptObserver]]:
    """What a side can write next that is not known yet, each with the peer that has heard of it."""
    written = [longer.events[-1] for move in MOVES if (longer := after(side, move))]
    cids = {event.cid for event in known}
    return [(event, KeptObserver(_then(peer, event))) for event in written if event.cid not in cids]


def _then(peer: KeptObserver, event: Event) -> Observer:
    observer = peer.go_on()
    assert observer.receive(event) == 1
    observer.state.runs  # noqa: B018 - what is derived in between must not stay
    return observer


def check_alone(side: Pen) -> None:
    """Where the other side writes nothing, somebody stays that can invite others, in whatever order all arrives."""
    if len(newest(side.events[BEFORE:])) > 1:
        check(side, before(), each_last)
    ops = [op for event in side.events for op in extract_authority_ops(event)]
    assert any("admin" in member.roles for member in resolve_authority(ops).members.values())


def played(*moves: Move, start: Pen | None = None) -> Pen:
    """Plays moves of one side; those that cannot be made are left out."""
    pen = start or before()
    for move in moves:
        pen = after(pen, move) or pen
    return pen


def test_every_history_of_up_to_three_moves() -> None:
    for moves in range(1, 4):
        for side in sides(moves):
            check_alone(side)
        for one, other in pairs(moves - 2) if moves > 1 else ():
            check_next(one, other)


SHARES = 16
"""So many tests divide the longer histories among themselves, for all processors."""


@pytest.mark.nightly
@pytest.mark.parametrize("share", range(SHARES))
@pytest.mark.parametrize("moves", [4, 5])
def test_every_longer_history(moves: int, share: int) -> None:
    for side in islice(sides(moves), share, None, SHARES):
        check_alone(side)
    for one, other in islice(pairs(moves - 2), share, None, SHARES):
        check_next(one, other)


def test_some_longer_histories_in_every_order() -> None:
    """So what peers derived on the way changes nothing later either."""
    for seed in range(150):
        chance = Random(seed)
        moves = [[chance.choice(MOVES) for _ in range(count)] for count in (3, 2)]
        check(played(*moves[0]), played(*moves[1]), every_order)


def test_every_move_beside_the_second_key_of_a_new_admin() -> None:
    promoted = played(promote, enter_second, join(BY_CARL, SECOND))
    for move in MOVES:
        for ours, theirs in (((move, REMOVE_ANNA), ()), ((move,), (REMOVE_ANNA,)), ((REMOVE_ANNA,), (move,))):
            check(played(*ours, start=promoted), played(*theirs), every_order)


def test_who_was_removed_changes_nothing_whatever_it_writes() -> None:
    for one, other in pairs(2):
        observer = Observer(one.coterie)
        observer.receive_all([*one.events, *other.events])
        members, pen = dict(observer.state.members), copied(one)
        pen.entries.update(other.entries)
        gone = [number for number in pen.entries if key(number).peer_id in observer.state.authority.former]
        for by, member in product(gone, pen.entries):
            if by != member:  # over its entry, and over all that it wrote
                pen.remove(by, member, pen.entries[member], parents=[pen.genesis], prev=pen.entries[by])
                pen.remove(by, member, pen.entries[member])
                pen.write(by, SetSuccessor(key(member).peer_id), prev=pen.entries[by])
        observer.receive_all(pen.events)
        assert observer.state.members == members
