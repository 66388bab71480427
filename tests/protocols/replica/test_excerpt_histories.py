"""A newcomer with an excerpt of a clock agrees with those that have all of it, whatever happened.

Of events whose authors did not know of each other it may think something else, until it has the whole clock.
"""

from collections.abc import Mapping, Sequence

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import ReplaceLog, SendPartialSnapshot, StageEvent
from coterie_protocols.replica import partial_snapshots
from coterie_protocols.replica.log_replacement import LogReplacement
from coterie_protocols.replica.partial_snapshots import PartialSnapshotBuilder
from coterie_protocols.replica.reaction import Reaction
from protocols.building import key
from protocols.histories import KINDS, Move, Observer, small
from protocols.replica.test_forgetting_histories import NOW, WORDS, Coterie, Peer

NEWCOMER = 9
EARLIER = tuple(kind for kind in (*KINDS, *WORDS) if kind != "fork")
"""Of a clock with forks there are no excerpts."""


def excerpt_of(giver: Peer) -> SendPartialSnapshot | None:
    """What a newcomer gets of a clock, however short that is."""
    made = PartialSnapshotBuilder(giver.clock, giver.state, giver.credentials)
    return made.build(key(NEWCOMER).peer_id, NOW.wall_ms, reply_wanted=False)


def take_over(peer: Peer, giver: Peer, sent: SendPartialSnapshot | None, *, in_any_case: bool = False) -> bool:
    """The peer is given an excerpt, or the whole clock. Returns whether that takes the place of its own."""
    aside, reaction = Observer(giver.clock.coterie), Reaction(NOW)
    takeover = LogReplacement(key(NEWCOMER), peer.clock, peer.state, peer.credentials, aside)
    events = list(giver.stored.values())
    if sent is None:
        takeover.start_unpruned(giver.me, reaction)
    else:
        takeover.start_snapshot(giver.me, sent.snapshot, reaction)
        events = [event for event in events if event.cid in sent.events]
    for event in events:
        takeover.ingest([event], reaction)
        aside.stored = stored(reaction)
    takeover.complete(reaction, force=in_any_case)
    if not isinstance(reaction.effects[-1], ReplaceLog):
        return False
    peer.stored = stored(reaction)
    return True


def stored(reaction: Reaction) -> dict[str, Event]:
    """What was set aside."""
    return {effect.event.cid: effect.event for effect in reaction.effects if isinstance(effect, StageEvent)}


def said_of(peer: Peer, runs: Sequence[RunId]) -> Mapping[str, object]:
    """All on which a newcomer must agree with the others: who may do what, and how it stands with these runs."""
    state, authority = peer.state, peer.state.authority
    found = {id: run for id in runs if (run := state.run(id)) is not None}
    return {
        "members": dict(state.members),
        "former": sorted(authority.former),
        "registrations": dict(state.registrations),
        "caches": state.caches,
        "runs": {id: run.get_status(authority) for id, run in found.items()},
        "tasks": {id: {task: run.get_view(task, authority).status for task in run.specs} for id, run in found.items()},
    }


in_turn = st.lists(st.tuples(st.sampled_from(EARLIER), small, small, st.integers(0, 6)), min_size=4, max_size=20)
"""By peers that know all that came before."""
earlier = st.lists(st.tuples(st.sampled_from(EARLIER), small, small, small), min_size=4, max_size=20)
later = st.lists(st.tuples(st.sampled_from((*KINDS, *WORDS)), small, small, small), max_size=12)


@settings(max_examples=300)
@given(in_turn)
def test_an_excerpt_says_the_same_as_the_clock(before: list[Move]) -> None:
    _compare(before)


@settings(max_examples=300)
@given(earlier, later)
def test_the_whole_clock_ends_all_differences(before: list[Move], after: list[Move]) -> None:
    _take_all(before, after)


@pytest.mark.nightly
@settings(max_examples=10_000, derandomize=False)
@given(in_turn, earlier, later)
def test_histories_that_nobody_played(said: list[Move], before: list[Move], after: list[Move]) -> None:
    """Others each night."""
    _compare(said)
    _take_all(before, after)


def _compare(before: list[Move]) -> None:
    _, giver, peer, kept = _at_work(before)
    assert said_of(peer, kept) == said_of(giver, kept)


def _take_all(before: list[Move], after: list[Move]) -> None:
    history, giver, peer, _ = _at_work(before)
    for move in after:
        history._play(*move)
    for each in (giver, peer):
        each.hear(history.pen.events)
    assert take_over(peer, giver, None)
    assert peer.look() == giver.look()


def _at_work(before: list[Move]) -> tuple[Coterie, Peer, Peer, list[RunId]]:
    """A member, and a newcomer with its excerpt of all runs but the older ones that have ended."""
    history = Coterie(before)
    events = history.pen.events
    giver, peer = Peer(events[0].cid, 1), Peer(events[0].cid, NEWCOMER)
    giver.hear(events)
    peer.hear([events[0]])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(partial_snapshots, "EVENTS_MIN", 0)
        patch.setattr(partial_snapshots, "SIZE_RATIO_MIN", 0)
        patch.setattr(partial_snapshots, "ENDED_RUNS", 1)
        sent = excerpt_of(giver)
    assume(sent is not None)
    assert sent is not None
    assert take_over(peer, giver, sent)
    kept = sorted(sent.snapshot.retained_runs)
    assert {run.id for run in peer.state.runs} == set(kept)
    return history, giver, peer, kept
