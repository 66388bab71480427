"""Tests that a joining peer with a partial snapshot agrees with peers that have the full clock, for any history.

It may disagree about concurrent events until it has the full clock.
"""

from collections.abc import Mapping, Sequence

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import ReplaceLog, SendPartialSnapshot, StageEvent
from coterie_protocols.replica.history import partial_snapshots
from coterie_protocols.replica.history.log_replacement import LogReplacement
from coterie_protocols.replica.history.partial_snapshots import PartialSnapshotBuilder
from coterie_protocols.replica.reaction import Reaction
from protocols.builders import key
from protocols.histories import KINDS, Move, Observer, small
from protocols.replica.test_pruning_histories import NOW, WORDS, Coterie, Peer

pytestmark = pytest.mark.slow

JOINING_PEER = 9
EARLIER = tuple(kind for kind in (*KINDS, *WORDS) if kind != "fork")
"""The move kinds without forks, because a forked clock has no partial snapshots."""


def build_snapshot(sender: Peer) -> SendPartialSnapshot | None:
    """Build the partial snapshot for a joining peer, however short the clock is."""
    builder = PartialSnapshotBuilder(sender.clock, sender.state, sender.credentials)
    return builder.build(key(JOINING_PEER).peer_id, NOW.wall_ms, reply_wanted=False)


def replace_log(peer: Peer, sender: Peer, sent: SendPartialSnapshot | None, *, in_any_case: bool = False) -> bool:
    """Send the peer a partial snapshot or the full clock, and return whether it replaces the peer's log."""
    staging, reaction = Observer(sender.clock.coterie), Reaction(NOW)
    replacement = LogReplacement(key(JOINING_PEER), peer.clock, peer.state, peer.credentials, staging)
    events = list(sender.stored.values())
    if sent is None:
        replacement.start_unpruned(sender.me, reaction)
    else:
        replacement.start_snapshot(sender.me, sent.snapshot, reaction)
        events = [event for event in events if event.cid in sent.events]
    for event in events:
        replacement.ingest([event], reaction)
        staging.stored = stored(reaction)
    replacement.complete(reaction, force=in_any_case)
    if not isinstance(reaction.effects[-1], ReplaceLog):
        return False
    peer.stored = stored(reaction)
    return True


def stored(reaction: Reaction) -> dict[str, Event]:
    """Return the staged events."""
    return {effect.event.cid: effect.event for effect in reaction.effects if isinstance(effect, StageEvent)}


def summarize(peer: Peer, runs: Sequence[RunId]) -> Mapping[str, object]:
    """Return what a joining peer must agree on: the roles and the status of the given runs."""
    state, authority = peer.state, peer.state.authority
    runs_by_id = {id: run for id in runs if (run := state.run(id)) is not None}
    return {
        "members": dict(state.members),
        "former": sorted(authority.former),
        "registrations": dict(state.registrations),
        "caches": state.caches,
        "runs": {id: run.get_status(authority) for id, run in runs_by_id.items()},
        "tasks": {
            id: {task: run.get_view(task, authority).status for task in run.specs} for id, run in runs_by_id.items()
        },
    }


in_turn = st.lists(st.tuples(st.sampled_from(EARLIER), small, small, st.integers(0, 6)), min_size=4, max_size=20)
"""Sequential moves, whose authors have seen all earlier events."""
earlier = st.lists(st.tuples(st.sampled_from(EARLIER), small, small, small), min_size=4, max_size=20)
later = st.lists(st.tuples(st.sampled_from((*KINDS, *WORDS)), small, small, small), max_size=12)


@settings(max_examples=100)
@given(in_turn)
def test_partial_snapshot_agrees_with_the_full_clock(before: list[Move]) -> None:
    _compare(before)


@settings(max_examples=100)
@given(earlier, later)
def test_full_clock_resolves_all_differences(before: list[Move], after: list[Move]) -> None:
    _take_all(before, after)


@pytest.mark.nightly
@settings(max_examples=10_000, derandomize=False)
@given(in_turn, earlier, later)
def test_random_histories(sequential: list[Move], before: list[Move], after: list[Move]) -> None:
    """Uses new random examples on every run."""
    _compare(sequential)
    _take_all(before, after)


def _compare(before: list[Move]) -> None:
    _, sender, peer, retained = _set_up_peers(before)
    assert summarize(peer, retained) == summarize(sender, retained)


def _take_all(before: list[Move], after: list[Move]) -> None:
    history, sender, peer, _ = _set_up_peers(before)
    for move in after:
        history._play(*move)
    for replica in (sender, peer):
        replica.receive_events(history.pen.events)
    assert replace_log(peer, sender, None)
    assert peer.look() == sender.look()


def _set_up_peers(before: list[Move]) -> tuple[Coterie, Peer, Peer, list[RunId]]:
    """Return a member, and a joining peer with a snapshot of all runs except the older finished ones."""
    history = Coterie(before)
    events = history.pen.events
    sender, peer = Peer(events[0].cid, 1), Peer(events[0].cid, JOINING_PEER)
    sender.receive_events(events)
    peer.receive_events([events[0]])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(partial_snapshots, "EVENTS_MIN", 0)
        patch.setattr(partial_snapshots, "SIZE_RATIO_MIN", 0)
        patch.setattr(partial_snapshots, "ENDED_RUNS", 1)
        sent = build_snapshot(sender)
    assume(sent is not None)
    assert sent is not None
    assert replace_log(peer, sender, sent)
    retained = sorted(sent.snapshot.retained_runs)
    assert {run.id for run in peer.state.runs} == set(retained)
    return history, sender, peer, retained
