"""However many members there are: a peer hears no more of them while nothing happens, and soon all know what does."""

import pytest

from protocols.building import spec, submit
from simulation.crowd import Crowd, shared_messages
from support.nightly import mark_nightly

HEARD_PER_S_MAX = 8.0
HEARD_IN_ONE_S_MAX = 40
"""Peers that started together must spread their announcements: a network drops what comes all at once."""
SETTLED_S = 30.0
RENAMED_S = 5.0
WATCHED_S = 20.0 / 64
"""The time that is watched of each peer: twice that between its signs of life."""


@pytest.mark.parametrize("peers", [80, *mark_nightly([1_000])])
def test_a_peer_hears_no_more_in_a_larger_crowd(peers: int) -> None:
    with shared_messages():
        crowd = Crowd(peers)
        crowd.pass_time(SETTLED_S)
        settled = before = crowd.heard.copy()
        while crowd.now < SETTLED_S + WATCHED_S * peers:
            crowd.pass_time(crowd.now + 1.0)
            assert max((crowd.heard - before).values(), default=0) < HEARD_IN_ONE_S_MAX
            before = crowd.heard.copy()
        assert max((crowd.heard - settled).values()) / (WATCHED_S * peers) < HEARD_PER_S_MAX
        one, *others = crowd.peers.values()
        crowd.submit(one.me, submit(spec("t", labels=("nowhere",))))
        crowd.pass_time(crowd.now + 1.0)
        assert all(other.state.runs for other in others)


@pytest.mark.parametrize("peers", [80, *mark_nightly([1_000])])
def test_after_a_removal_a_crowd_has_another_name_at_once(peers: int) -> None:
    with shared_messages():
        crowd = Crowd(peers)
        crowd.pass_time(SETTLED_S)
        *others, gone = crowd.peers
        by_id, events, heard = crowd.aliases[gone].published, crowd.peers[others[0]].clock.count, crowd.heard.copy()
        crowd.remove(gone)
        crowd.pass_time(crowd.now + RENAMED_S)
        (spoken,) = {crowd.aliases[peer].published for peer in others}
        assert set(spoken).isdisjoint(by_id)
        assert crowd.peers[others[0]].clock.count == events + 1, "the key takes no room in the clock"
        print("messages for each peer", sum((crowd.heard - heard).values()) / peers)
