"""Tests for detecting from a peer's frontier that it lacks pruned events."""

from coterie_protocols.clock.event import AUTHORS_MAX, ShortTip, hash_author
from coterie_protocols.clock.horizon import Horizon
from protocols.builders import key

HORIZON = Horizon({key(1).peer_id: 7, key(2).peer_id: 1})


def make_tip(number: int, seq: int) -> ShortTip:
    return ShortTip(hash_author(key(number).peer_id), seq, bytes(16))


def test_horizon_is_ahead_of_a_peer_that_lacks_events_of_any_author() -> None:
    assert HORIZON.is_ahead_of(())
    assert HORIZON.is_ahead_of((make_tip(1, 6), make_tip(2, 1)))
    assert not HORIZON.is_ahead_of((make_tip(1, 7), make_tip(2, 1)))


def test_truncated_frontier_may_omit_authors_with_few_events() -> None:
    others = tuple(make_tip(number, 2) for number in range(3, AUTHORS_MAX + 2))
    assert not HORIZON.is_ahead_of((make_tip(1, 7), *others))
    assert HORIZON.is_ahead_of((make_tip(1, 6), *others))
