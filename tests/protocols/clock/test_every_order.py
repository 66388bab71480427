"""Deliver small histories in every causal order. The digest must be the same, and with `rules` no member is lost.

This also covers two-way partitions, which deliver the events of one side before those of the other.
"""

from collections.abc import Iterator, Sequence
from itertools import product

import pytest

from coterie_protocols.clock.event import Event
from coterie_protocols.encoding import Cid
from protocols.builders import EventBuilder, claim, done, run_of, submit
from protocols.histories import Observer

INVITE = 900
MOVES = ("reuse", "invited by the last", "claim", "done")
LENGTH = 4


def generate_histories(*, rules: bool) -> Iterator[EventBuilder]:
    """Yield all histories of LENGTH moves, with both sequential and concurrent authors."""
    for moves in product(MOVES, repeat=LENGTH):
        if moves[0].startswith(("invited", "done")) or (
            "done" in moves and "claim" not in moves[: moves.index("done")]
        ):
            continue  # equivalent to a shorter history
        for apart in (False, True):
            yield build_history(moves, rules=rules, apart=apart)


def build_history(moves: Sequence[str], *, rules: bool, apart: bool) -> EventBuilder:
    """Build a history with a founder, a run and the given moves. Every "reuse" joins with one single-use invitation."""
    pen = EventBuilder(rules=rules)
    certificate = pen.certificate(INVITE, ("admin", "work"))
    submission = pen.write(1, submit())
    run, author, claimed = run_of(submission), 1, submission
    for move in moves:
        parents = [submission] if apart else None
        match move:
            case "reuse":
                author = len(pen.entries) + 1
                pen.join_with(author, certificate, INVITE, parents=None if apart else [pen.genesis, *pen.heads()][:2])
            case "invited by the last":
                pen.join(len(pen.entries) + 1, "work", issuer=author)
            case "claim":
                claimed = pen.write(author, claim(run), parents=parents)
            case _:
                pen.write(author, done(run, claimed), parents=parents)
    return pen


def generate_orders(events: Sequence[Event], delivered: frozenset[Cid] = frozenset()) -> Iterator[list[Event]]:
    """Yield every topological order of the events."""
    if not events:
        yield []
    for event in events:
        if delivered.issuperset([*event.header.parents, *([event.header.prev] if event.header.prev else [])]):
            others = [other for other in events if other is not event]
            yield from ([event, *suffix] for suffix in generate_orders(others, delivered | {event.cid}))


@pytest.mark.slow
@pytest.mark.parametrize("rules", [True, False])
def test_every_order_of_every_small_history_converges(rules: bool) -> None:
    for pen in generate_histories(rules=rules):
        digests = set[str]()
        for order in generate_orders(pen.events):
            observer, members = Observer(pen.coterie), set[str]()
            for event in order:
                assert observer.receive(event) == 1
                assert not rules or members <= observer.state.members.keys()
                members = set(observer.state.members)
            assert not rules or len(members) == len(pen.entries)
            digests.add(observer.state.digest())
        assert len(digests) == 1
