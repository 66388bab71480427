"""Members are believed to be there, by announcements and connections, until the goodbye or the end of a suspicion."""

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
from protocols.building import key

PEER, OTHER = key(1).peer_id, key(2).peer_id
WITNESSES = tuple(key(number).peer_id for number in range(2, 5))
HELLO = Announcement(10, 1, "one", (), 1, False, (), (), (), bytes(32), ())


def watching() -> Presence:
    """Makes a presence with round numbers. Nobody else is ever asked, so that a suspicion lasts a second."""
    return Presence(25.0, SuspicionTracker(shortest_s=1.0, longest_s=6.0))


def test_nobody_is_there_at_first() -> None:
    presence = watching()
    assert not presence.is_alive(PEER)
    assert presence.get_liveness(PEER) == "unknown"
    presence.get_status(PEER)
    assert (presence.get_liveness(PEER), presence.list_connected({PEER, OTHER})) == ("unknown", [])
    assert presence.changed_at == float("-inf")


def test_who_was_heard_of_is_alive_for_a_while() -> None:
    presence = watching()
    assert presence.record_announcement(PEER, HELLO, 100.0)
    assert presence.changed_at == 100.0
    assert presence.refresh([PEER], 124.9) == []
    assert presence.get_liveness(PEER) == "alive"
    assert presence.refresh([PEER], 125.0) == [PEER]
    assert presence.refresh([PEER], 125.5) == []  # others are asked once
    assert (presence.is_alive(PEER), presence.get_liveness(PEER)) == (True, "suspect")
    assert presence.changed_at == 100.0  # some announce at a slower pace, and prove each time that they are there
    presence.refresh([PEER], 126.0)
    assert (presence.is_alive(PEER), presence.get_liveness(PEER)) == (False, "gone")
    assert presence.changed_at == 126.0
    assert presence.refresh([PEER], 200.0) == []


def test_who_is_connected_is_alive() -> None:
    presence = watching()
    presence.connect(PEER, 0.0)
    presence.connect(OTHER, 0.0, is_member=False)
    assert (presence.is_alive(PEER), presence.get_liveness(PEER)) == (True, "alive")
    assert presence.list_connected({PEER, OTHER}) == sorted([PEER, OTHER])


def test_who_is_connected_and_silent_may_be_frozen() -> None:
    presence = watching()
    presence.connect(PEER, 0.0)
    assert presence.refresh([PEER], 25.0) == [PEER]
    presence.refresh([PEER], 26.0)
    assert presence.get_liveness(PEER) == "gone"
    presence.record_announcement(PEER, HELLO, 30.0)
    assert presence.get_liveness(PEER) == "alive"


def test_who_was_lost_is_suspected_at_once() -> None:
    presence = watching()
    assert not presence.disconnect(OTHER, 0.0)  # it was never here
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


def test_who_said_goodbye_is_gone_until_it_comes_back() -> None:
    presence = watching()
    presence.connect(PEER, 0.0)
    presence.record_announcement(PEER, replace(HELLO, leaving=True), 1.0)
    assert (presence.is_alive(PEER), presence.get_liveness(PEER)) == (False, "gone")
    assert not presence.disconnect(PEER, 1.5)
    presence.record_announcement(PEER, replace(HELLO, boot_ms=11), 2.0)
    assert presence.is_alive(PEER)


def test_old_announcements_are_passed_over() -> None:
    presence = watching()
    second = replace(HELLO, number=2, slots=9)
    assert presence.record_announcement(PEER, second, 0.0)
    for old in (HELLO, second, replace(HELLO, boot_ms=9, number=99)):
        assert not presence.record_announcement(PEER, old, 50.0)
    assert presence.get_status(PEER).announcement == second
    assert presence.refresh([PEER], 50.0) == [PEER]
    assert presence.record_announcement(PEER, replace(HELLO, boot_ms=11), 50.0)


def test_strangers_are_forgotten() -> None:
    presence = watching()
    presence.connect(PEER, 0.0, is_member=False)
    presence.remove(PEER)
    presence.remove(OTHER)
    assert (presence.list_connected({PEER, OTHER}), presence.get_liveness(PEER)) == ([], "unknown")
    assert presence.changed_at == float("-inf")


def suspicions(asked: int = 3) -> SuspicionTracker:
    """Makes suspicions with a peer that is suspected since 100."""
    suspicions = SuspicionTracker(shortest_s=1.0, longest_s=6.0)
    assert suspicions.start(PEER, 100.0)
    suspicions.record_probes(PEER, asked)
    return suspicions


def test_each_witness_that_lost_it_too_shortens_a_suspicion() -> None:
    mine = suspicions()
    ends = [mine.get_deadline(100.0)]
    for witness in (WITNESSES[0], *WITNESSES, key(9).peer_id):
        mine.confirm(PEER, witness)
        ends.append(mine.get_deadline(100.0))
    assert ends == [106.0, 103.5, 103.5, pytest.approx(102.04, abs=0.01), 101.0, 101.0]
    assert (list(mine.find_expired(100.9)), list(mine.find_expired(101.0))) == ([], [PEER])


def test_with_nobody_to_ask_there_is_nobody_to_wait_for() -> None:
    assert suspicions(asked=0).get_deadline(100.0) == 101.0


def test_who_gives_a_sign_of_life_is_no_suspect() -> None:
    mine = suspicions()
    assert not mine.start(PEER, 105.0)
    mine.clear(PEER)
    mine.confirm(PEER, WITNESSES[0])
    assert (PEER in mine, mine.get_deadline(106.0), list(mine.find_expired(1e9))) == (False, float("inf"), [])


def test_who_was_late_itself_is_as_patient_with_others() -> None:
    mine = suspicions(asked=0)
    mine.health.record_wakeup(due=100.0, now=103.0)
    assert mine.get_deadline(103.0) == 104.0
    assert mine.get_deadline(103.0 + LATENESS_WINDOW_S) == 101.0


def test_the_worst_lateness_of_the_last_seconds_counts() -> None:
    health = LocalHealth()
    health.record_wakeup(float("-inf"), 0.0)
    health.record_wakeup(10.0, 10.1)
    assert health.get_lateness_s(10.1) == 0.0
    health.record_wakeup(20.0, 22.0)
    health.record_wakeup(23.0, 23.5)
    assert health.get_lateness_s(23.5) == 2.0
    health.record_wakeup(30.0, 99.0)
    assert health.get_lateness_s(99.0) == LATENESS_S_MAX


def test_who_says_that_it_speaks_seldom_may_be_silent_for_longer() -> None:
    presence = watching()
    presence.record_announcement(PEER, replace(HELLO, every_s=100), 0.0)
    presence.record_announcement(OTHER, HELLO, 0.0)
    assert presence.refresh([PEER, OTHER], 249.0) == [OTHER]
    assert presence.refresh([PEER, OTHER], 250.0) == [PEER]


def test_in_a_crowd_all_speak_less_often_unless_one_would_not_understand() -> None:
    presence = watching()
    crowd = [key(number).peer_id for number in range(1, 128)]
    for peer in crowd:
        presence.record_announcement(peer, replace(HELLO, version=2), 0.0)
    assert (presence.compute_interval_factor(crowd[:63]), presence.compute_interval_factor(crowd)) == (1.0, 2.0)
    presence.record_announcement(
        crowd[5], replace(HELLO, number=2, leaving=True), 1.0
    )  # of an older release, but it has left
    assert presence.compute_interval_factor(crowd) == 127 / 64
    presence.record_announcement(crowd[6], replace(HELLO, number=2), 1.0)
    assert presence.compute_interval_factor(crowd) == 1.0


def test_a_daemon_goes_on_beside_a_later_one_with_its_key_and_old_words_count_for_nothing() -> None:
    presence = watching()
    presence.record_announcement(PEER, replace(HELLO, number=5), 0.0)
    presence.record_announcement(PEER, replace(HELLO, boot_ms=20), 1.0)
    heard = [presence.record_older_daemon(PEER, replace(HELLO, number=number), 2.0) for number in (5, 6, 6, 4, 7)]
    assert heard == [False, True, False, False, True]
    assert not presence.record_older_daemon(PEER, replace(HELLO, boot_ms=20, number=2), 2.0)
    fresh = watching()
    fresh.record_announcement(PEER, replace(HELLO, boot_ms=20), 1.0)
    assert [fresh.record_older_daemon(PEER, replace(HELLO, number=number), 2.0) for number in (5, 6)] == [False, True]
