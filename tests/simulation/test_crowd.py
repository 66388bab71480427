"""Tests that idle traffic per peer does not grow with the cluster size, and that events spread quickly."""

from itertools import count

import pytest

from coterie_protocols.presence import presence
from coterie_protocols.replica.offer_acks import OfferAcks
from protocols.builders import spec, submit
from simulation.caches import cache_decoding
from simulation.crowd import ReplicaCluster

pytestmark = pytest.mark.slow

MESSAGES_PER_S_MAX = 8.0
BURST_MESSAGES_MAX = 40
"""Peers that start together must stagger their announcements, because networks drop bursts."""
SETTLED_S = 30.0
ROTATION_S = 5.0
OBSERVED_PER_PEER_S = 20.0 / 64
"""The observation time per peer in the cluster, which adds up to two heartbeat intervals."""


@pytest.mark.parametrize(
    ("peers", "scale"), [(40, 0.5), *(pytest.param(peers, 1.0, marks=pytest.mark.nightly) for peers in (80, 1_000))]
)
def test_large_cluster_has_bounded_traffic_and_spreads_changes_promptly(
    peers: int, scale: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The checks share a cluster, because starting one takes most of the time.

    `scale` reduces the size above which peers form a partial mesh and slow their heartbeats, and the traffic limits.
    """
    monkeypatch.setattr(presence, "BASE_INTERVAL_MEMBERS_MAX", int(scale * presence.BASE_INTERVAL_MEMBERS_MAX))
    with cache_decoding():
        crowd = ReplicaCluster(peers, scale=scale)
        crowd.pass_time(SETTLED_S)
        check_idle_traffic(crowd, scale)
        check_submission_spreads(crowd)
        check_removal_rotates_the_group_alias(crowd)


def check_idle_traffic(crowd: ReplicaCluster, scale: float) -> None:
    observed_s = OBSERVED_PER_PEER_S * len(crowd.peers) / scale
    settled = before = crowd.received_counts.copy()
    while crowd.now < SETTLED_S + observed_s:
        crowd.pass_time(crowd.now + 1.0)
        assert max((crowd.received_counts - before).values(), default=0) < scale * BURST_MESSAGES_MAX
        before = crowd.received_counts.copy()
    assert max((crowd.received_counts - settled).values()) / observed_s < scale * MESSAGES_PER_S_MAX


def check_submission_spreads(crowd: ReplicaCluster) -> None:
    submitter, *others = crowd.peers.values()
    crowd.submit(submitter.me, submit(spec("t", labels=("nowhere",))))
    crowd.pass_time(crowd.now + 1.0)
    assert all(other.state.runs for other in others)


def check_removal_rotates_the_group_alias(crowd: ReplicaCluster) -> None:
    removed = next(iter(crowd.peers.values())).state.authority.ranking[-1]  # removing a voter would add a decision
    others = [peer for peer in crowd.peers if peer != removed]
    by_id, events = crowd.aliases[removed].published, crowd.peers[others[0]].clock.count
    crowd.remove(removed)
    crowd.pass_time(crowd.now + ROTATION_S)
    (aliases,) = {crowd.aliases[peer].published for peer in others}
    assert set(aliases).isdisjoint(by_id)
    assert crowd.peers[others[0]].clock.count == events + 1, "key rotation adds no event to the clock"


def test_partial_mesh_that_starts_together_exchanges_offers_without_a_storm(monkeypatch: pytest.MonkeyPatch) -> None:
    """Most members are not connected, so their acknowledgements travel in announcements, which everyone receives."""
    monkeypatch.setattr(presence, "BASE_INTERVAL_MEMBERS_MAX", 12)
    checks, keep_waiting = count(), OfferAcks._keep_waiting
    monkeypatch.setattr(OfferAcks, "_keep_waiting", lambda *arguments: (next(checks), keep_waiting(*arguments))[1])
    monkeypatch.setattr(presence.Presence, "declare_offline", lambda *_: pytest.fail("every member is healthy"))
    with cache_decoding():
        crowd = ReplicaCluster(48, scale=0.12)
        crowd.pass_time(6.0)
    assert all(peer.scheduler.candidates.is_offer_known for peer in crowd.peers.values())
    assert crowd.received_counts.total() < 14 * len(crowd.peers) ** 2
    assert next(checks) < 3 * crowd.received_counts.total(), "the work for a message does not grow with the members"
