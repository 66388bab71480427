"""Tests which peers lack forgotten events, by the frontiers that they show."""

from coterie_protocols.clock.event import AUTHORS_MAX, ShortTip, hash_author
from coterie_protocols.clock.horizon import Horizon
from protocols.building import key

CUT = Horizon({key(1).peer_id: 7, key(2).peer_id: 1})


def tip(number: int, seq: int) -> ShortTip:
    return ShortTip(hash_author(key(number).peer_id), seq, bytes(16))


def test_who_has_fewer_events_of_somebody_is_behind() -> None:
    assert CUT.is_ahead_of(())
    assert CUT.is_ahead_of((tip(1, 6), tip(2, 1)))
    assert not CUT.is_ahead_of((tip(1, 7), tip(2, 1)))


def test_a_full_frontier_leaves_out_authors_with_few_events() -> None:
    others = tuple(tip(number, 2) for number in range(3, AUTHORS_MAX + 2))
    assert not CUT.is_ahead_of((tip(1, 7), *others))
    assert CUT.is_ahead_of((tip(1, 6), *others))
