"""Tests that announcements and connections keep a member online until it shuts down or a suspicion expires."""

from dataclasses import replace

import pytest

from coterie_protocols.presence.presence import (
    LATENESS_S_MAX,
    LATENESS_WINDOW_S,
    LocalHealth,
    Presence,
    SuspicionTracker,
)
from coterie_protocols.sync.messages import Announcement
from protocols.builders import key

PEER, OTHER = key(1).peer_id, key(2).peer_id
WITNESSES = tuple(key(number).peer_id for number in range(2, 5))
HELLO = Announcement(10, 1, "one", (), 1, False, (), (), (), bytes(32), ())


def make_presence() -> Presence:
    """Create a Presence with round-numbered settings. No peers are probed, so a suspicion lasts one second."""
    return Presence(25.0, SuspicionTracker(shortest_s=1.0, longest_s=6.0))


def test_peers_are_initially_unknown() -> None:
    presence = make_presence()
    assert not presence.is_alive(PEER)
    assert presence.get_liveness(PEER) == "unknown"
    presence.get_status(PEER)
    assert (presence.get_liveness(PEER), presence.list_connected({PEER, OTHER})) == ("unknown", [])
    assert presence.changed_at == float("-inf")


def test_announced_peer_is_alive_until_the_timeout() -> None:
    presence = make_presence()
    assert presence.record_announcement(PEER, HELLO, 100.0)
    assert presence.changed_at == 100.0
    assert presence.refresh([PEER], 124.9) == []
    assert presence.get_liveness(PEER) == "alive"
    assert presence.refresh([PEER], 125.0) == [PEER]
    assert presence.refresh([PEER], 125.5) == []  # other peers are probed only once
    assert (presence.is_alive(PEER), presence.get_liveness(PEER)) == (True, "suspect")
    assert presence.changed_at == 100.0  # some peers announce less often and answer a probe each time
    presence.refresh([PEER], 126.0)
    assert (presence.is_alive(PEER), presence.get_liveness(PEER)) == (False, "gone")
    assert presence.changed_at == 126.0
    assert presence.refresh([PEER], 200.0) == []


def test_connected_peer_is_alive() -> None:
    presence = make_presence()
    presence.connect(PEER, 0.0)
    presence.connect(OTHER, 0.0, is_member=False)
    assert (presence.is_alive(PEER), presence.get_liveness(PEER)) == (True, "alive")
    assert presence.list_connected({PEER, OTHER}) == sorted([PEER, OTHER])


def test_connected_peer_without_heartbeats_is_suspected() -> None:
    presence = make_presence()
    presence.connect(PEER, 0.0)
    assert presence.refresh([PEER], 25.0) == [PEER]
    presence.refresh([PEER], 26.0)
    assert presence.get_liveness(PEER) == "gone"
    presence.record_announcement(PEER, HELLO, 30.0)
    assert presence.get_liveness(PEER) == "alive"


def test_disconnected_peer_is_suspected_immediately() -> None:
    presence = make_presence()
    assert not presence.disconnect(OTHER, 0.0)  # it never connected
    presence.connect(PEER, 0.0)
    presence.record_announcement(PEER, HELLO, 40.0)
    assert presence.disconnect(PEER, 50.0)
    assert presence.get_liveness(PEER) == "suspect"
    presence.record_heartbeat(PEER, 50.5)
    presence.refresh([PEER], 75.0)
    assert (presence.get_liveness(PEER), presence.changed_at) == ("alive", 50.0)
    assert presence.refresh([PEER], 75.5) == [PEER]
    presence.refresh([PEER], 76.5)
    presence.connect(PEER, 77.0)
    assert (presence.get_liveness(PEER), presence.changed_at) == ("alive", 77.0)


def test_peer_that_announced_shutdown_is_offline_until_it_restarts() -> None:
    presence = make_presence()
    presence.connect(PEER, 0.0)
    presence.record_announcement(PEER, replace(HELLO, leaving=True), 1.0)
    assert (presence.is_alive(PEER), presence.get_liveness(PEER)) == (False, "gone")
    assert not presence.disconnect(PEER, 1.5)
    presence.record_announcement(PEER, replace(HELLO, boot_ms=11), 2.0)
    assert presence.is_alive(PEER)


def test_peer_that_announced_shutdown_can_return_with_an_earlier_start_time() -> None:
    presence, restored = make_presence(), replace(HELLO, boot_ms=9)
    presence.record_announcement(PEER, replace(HELLO, leaving=True), 1.0)
    assert not presence.record_announcement(PEER, restored, 2.0)  # without a connection, it may be a replay
    presence.connect(PEER, 3.0)
    assert presence.record_announcement(PEER, restored, 3.0)
    assert presence.is_alive(PEER)


def test_stale_announcements_are_ignored() -> None:
    presence = make_presence()
    second = replace(HELLO, number=2, slots=9)
    assert presence.record_announcement(PEER, second, 0.0)
    for old in (HELLO, second, replace(HELLO, boot_ms=9, number=99)):
        assert not presence.record_announcement(PEER, old, 50.0)
    assert presence.get_status(PEER).announcement == second
    assert presence.refresh([PEER], 50.0) == [PEER]
    assert presence.record_announcement(PEER, replace(HELLO, boot_ms=11), 50.0)


def test_non_members_are_removed() -> None:
    presence = make_presence()
    presence.connect(PEER, 0.0, is_member=False)
    presence.remove(PEER)
    presence.remove(OTHER)
    assert (presence.list_connected({PEER, OTHER}), presence.get_liveness(PEER)) == ([], "unknown")
    assert presence.changed_at == float("-inf")


def suspicions(asked: int = 3) -> SuspicionTracker:
    """Create a tracker that has suspected PEER since time 100."""
    suspicions = SuspicionTracker(shortest_s=1.0, longest_s=6.0)
    assert suspicions.start(PEER, 100.0)
    suspicions.record_probes(PEER, asked)
    return suspicions


def test_each_confirmation_shortens_a_suspicion() -> None:
    tracker = suspicions()
    ends = [tracker.get_deadline(100.0)]
    for witness in (WITNESSES[0], *WITNESSES, key(9).peer_id):
        tracker.confirm(PEER, witness)
        ends.append(tracker.get_deadline(100.0))
    assert ends == [106.0, 103.5, 103.5, pytest.approx(102.04, abs=0.01), 101.0, 101.0]
    assert (list(tracker.find_expired(100.9)), list(tracker.find_expired(101.0))) == ([], [PEER])


def test_suspicion_is_shortest_without_witnesses() -> None:
    assert suspicions(asked=0).get_deadline(100.0) == 101.0


def test_clearing_ends_a_suspicion() -> None:
    tracker = suspicions()
    assert not tracker.start(PEER, 105.0)
    tracker.clear(PEER)
    tracker.confirm(PEER, WITNESSES[0])
    assert (PEER in tracker, tracker.get_deadline(106.0), list(tracker.find_expired(1e9))) == (False, float("inf"), [])


def test_local_lateness_extends_suspicions() -> None:
    tracker = suspicions(asked=0)
    tracker.health.record_wakeup(due=100.0, now=103.0)
    assert tracker.get_deadline(103.0) == 104.0
    assert tracker.get_deadline(103.0 + LATENESS_WINDOW_S) == 101.0


def test_lateness_is_the_recent_maximum() -> None:
    health = LocalHealth()
    health.record_wakeup(float("-inf"), 0.0)
    health.record_wakeup(10.0, 10.1)
    assert health.get_lateness_s(10.1) == 0.0
    health.record_wakeup(20.0, 22.0)
    health.record_wakeup(23.0, 23.5)
    assert health.get_lateness_s(23.5) == 2.0
    health.record_wakeup(30.0, 99.0)
    assert health.get_lateness_s(99.0) == LATENESS_S_MAX


def test_announced_interval_extends_the_timeout() -> None:
    presence = make_presence()
    presence.record_announcement(PEER, replace(HELLO, every_s=100), 0.0)
    presence.record_announcement(OTHER, HELLO, 0.0)
    assert presence.refresh([PEER, OTHER], 249.0) == [OTHER]
    assert presence.refresh([PEER, OTHER], 250.0) == [PEER]


def test_interval_grows_with_coterie_size() -> None:
    presence = make_presence()
    peers = [key(number).peer_id for number in range(1, 128)]
    for peer in peers:
        presence.record_announcement(peer, HELLO, 0.0)
    assert (presence.compute_interval_factor(peers[:63]), presence.compute_interval_factor(peers)) == (1.0, 2.0)
    presence.record_announcement(peers[5], replace(HELLO, number=2, leaving=True), 1.0)
    assert presence.compute_interval_factor(peers) == 127 / 64


def test_detects_an_older_daemon_with_the_same_key_and_ignores_replays() -> None:
    presence = make_presence()
    presence.record_announcement(PEER, replace(HELLO, number=5), 0.0)
    presence.record_announcement(PEER, replace(HELLO, boot_ms=20), 1.0)
    accepted = [presence.record_older_daemon(PEER, replace(HELLO, number=number), 2.0) for number in (5, 6, 6, 4, 7)]
    assert accepted == [False, True, False, False, True]
    assert not presence.record_older_daemon(PEER, replace(HELLO, boot_ms=20, number=2), 2.0)
    fresh = make_presence()
    fresh.record_announcement(PEER, replace(HELLO, boot_ms=20), 1.0)
    assert [fresh.record_older_daemon(PEER, replace(HELLO, number=number), 2.0) for number in (5, 6)] == [False, True]
