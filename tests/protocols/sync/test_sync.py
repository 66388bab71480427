"""Tests for sync request scheduling and timeouts, and for startup recovery of a peer's own log."""

from itertools import pairwise
from random import Random

from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.clock.event import hash_author, shorten_frontier
from coterie_protocols.sync.sync import RECOVER_S_MAX, StartupRecovery, SyncScheduler, build_sync_response
from protocols.builders import EventBuilder, key

A, B = key(1).peer_id, key(2).peer_id


def sync() -> SyncScheduler:
    """Create a scheduler with round-numbered settings."""
    return SyncScheduler(timeout_s=10.0, anti_entropy_interval_s=30.0, rng=Random(1))


def test_one_request_at_a_time_unless_concurrent() -> None:
    scheduler = sync()
    assert scheduler.start_request(A, 0.0)
    assert not scheduler.start_request(A, 1.0, concurrent=True)
    assert not scheduler.start_request(B, 1.0)
    assert scheduler.start_request(B, 1.0, concurrent=True)
    scheduler.finish_request(A)
    scheduler.finish_request(B)
    assert scheduler.start_request(A, 2.0)
    scheduler.cancel_request(B)
    scheduler.finish_request(B)
    assert scheduler.get_deadline() == 12.0


def test_progress_extends_the_request_timeout() -> None:
    scheduler = sync()
    scheduler.start_request(A, 0.0)
    scheduler.start_request(B, 0.0, concurrent=True)
    scheduler.record_progress(A, 8.0)
    scheduler.record_progress(key(3).peer_id, 8.0)
    assert scheduler.expire_requests(9.9) == []
    assert scheduler.expire_requests(10.0) == [B]
    assert scheduler.get_deadline() == 18.0
    assert scheduler.expire_requests(18.0) == [A]


def test_round_intervals_are_random_within_bounds() -> None:
    scheduler = sync()
    assert not scheduler.start_round_if_due(1e9)  # not before the start
    scheduler.start(0.0)
    times: list[float] = []
    for _ in range(50):
        now = scheduler.get_deadline()
        assert not scheduler.start_round_if_due(now - 0.001)
        assert scheduler.start_round_if_due(now)
        times.append(now)
    gaps = [b - a for a, b in pairwise(times)]
    assert 15.0 <= min(gaps) < 20.0 < 40.0 < max(gaps) <= 45.0


def test_chooses_a_peer_without_an_outstanding_request() -> None:
    scheduler = sync()
    assert scheduler.choose_peer([]) is None
    assert {scheduler.choose_peer([A, B]) for _ in range(50)} == {A, B}
    scheduler.start_request(A, 0.0)
    assert {scheduler.choose_peer([A, B]) for _ in range(10)} == {B}
    scheduler.start_request(B, 0.0, concurrent=True)
    assert scheduler.choose_peer([A, B]) is None


def test_response_covers_forked_logs_only_if_fingerprints_differ() -> None:
    pen = EventBuilder()
    root = pen.join(2)
    pen.write(2, prev=root, time_ms=1)
    pen.write(2, prev=root, parents=[root], time_ms=2)
    clock = Clock(pen.coterie, EmptyEventReader())
    for event in pen.events:
        clock.insert(event)
    have = shorten_frontier(clock.frontier)
    assert build_sync_response(A, have, clock.fingerprint, clock, reply_requested=True).have == have
    assert [tip.author for tip in build_sync_response(A, have, bytes(32), clock, reply_requested=False).have] == [
        hash_author(A)
    ]


def test_recovery_ends_on_timeout_or_when_finished() -> None:
    recovery = StartupRecovery(3.0)
    assert not recovery.is_in_progress(0.0)  # a single member has no peer to wait for
    recovery.start(10.0)
    assert recovery.is_in_progress(12.9)
    assert not recovery.is_in_progress(13.0)
    recovery.finish(11.0)
    assert not recovery.is_in_progress(11.0)


def test_responses_extend_recovery_up_to_a_limit() -> None:
    recovery = StartupRecovery(3.0)
    recovery.start(0.0)
    recovery.extend(2.0)
    assert recovery.until == 5.0
    now = 4.0
    while recovery.is_in_progress(now):
        recovery.extend(now)
        now += 1.0
    assert now == RECOVER_S_MAX
    recovery.extend(now)
    assert not recovery.is_in_progress(now), "finished recovery must not restart"
