"""Tests that idle traffic per peer does not grow with the cluster size, and that events spread quickly."""

import pytest

from protocols.builders import spec, submit
from simulation.caches import cache_decoding
from simulation.crowd import ReplicaCluster
from support.nightly import mark_nightly

MESSAGES_PER_S_MAX = 8.0
BURST_MESSAGES_MAX = 40
"""Peers that start together must stagger their announcements, because networks drop bursts."""
SETTLED_S = 30.0
ROTATION_S = 5.0
OBSERVED_PER_PEER_S = 20.0 / 64
"""The observation time per peer in the cluster, which adds up to two heartbeat intervals."""


@pytest.mark.parametrize("peers", [80, *mark_nightly([1_000])])
def test_large_cluster_has_bounded_traffic_and_spreads_changes_promptly(peers: int) -> None:
    """The checks share a cluster, because starting one takes most of the time."""
    with cache_decoding():
        crowd = ReplicaCluster(peers)
        crowd.pass_time(SETTLED_S)
        check_idle_traffic(crowd)
        check_submission_spreads(crowd)
        check_removal_rotates_the_group_alias(crowd)


def check_idle_traffic(crowd: ReplicaCluster) -> None:
    observed_s = OBSERVED_PER_PEER_S * len(crowd.peers)
    settled = before = crowd.received_counts.copy()
    while crowd.now < SETTLED_S + observed_s:
        crowd.pass_time(crowd.now + 1.0)
        assert max((crowd.received_counts - before).values(), default=0) < BURST_MESSAGES_MAX
        before = crowd.received_counts.copy()
    assert max((crowd.received_counts - settled).values()) / observed_s < MESSAGES_PER_S_MAX


def check_submission_spreads(crowd: ReplicaCluster) -> None:
    submitter, *others = crowd.peers.values()
    crowd.submit(submitter.me, submit(spec("t", labels=("nowhere",))))
    crowd.pass_time(crowd.now + 1.0)
    assert all(other.state.runs for other in others)


def check_removal_rotates_the_group_alias(crowd: ReplicaCluster) -> None:
    *others, removed = crowd.peers
    by_id, events = crowd.aliases[removed].published, crowd.peers[others[0]].clock.count
    crowd.remove(removed)
    crowd.pass_time(crowd.now + ROTATION_S)
    (aliases,) = {crowd.aliases[peer].published for peer in others}
    assert set(aliases).isdisjoint(by_id)
    assert crowd.peers[others[0]].clock.count == events + 1, "key rotation adds no event to the clock"
