"""Tests for which peer merges excess heads, and when."""

from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.presence.presence import Presence, SuspicionTracker
from coterie_protocols.replica.event_log import HEAD_MERGE_DELAY_S, HEADS_MAX, HeadMerger
from coterie_protocols.scheduling.state import State
from protocols.builders import EventBuilder, key


def make_merger(me: int) -> tuple[HeadMerger, Presence]:
    """Create a coterie with one head too many and no members online."""
    pen = EventBuilder()
    for number in range(2, HEADS_MAX + 3):
        pen.join(number, parents=[pen.genesis])
    clock = Clock(pen.coterie, EmptyEventReader())
    state = State(clock)
    for event in pen.events:
        clock.insert(event)
        state.apply(event)
    assert len(clock.heads) == HEADS_MAX + 1
    presence = Presence(25.0, SuspicionTracker(shortest_s=1.0, longest_s=6.0))
    return HeadMerger(key(me).peer_id, clock, state, presence), presence


def test_lowest_online_peer_merges_heads_once_after_a_delay() -> None:
    lower, higher = sorted((1, 2), key=lambda number: key(number).peer_id)
    for me, other, merges in ((lower, higher, True), (higher, lower, False)):
        heads, presence = make_merger(me)
        presence.connect(key(other).peer_id, 0.0)
        assert not heads.is_due(0.0, may_write=True)
        assert heads.deadline() == HEAD_MERGE_DELAY_S
        assert not heads.is_due(HEAD_MERGE_DELAY_S, may_write=False)
        assert heads.is_due(HEAD_MERGE_DELAY_S, may_write=True) == merges
        assert not heads.is_due(HEAD_MERGE_DELAY_S + 0.1, may_write=True)
