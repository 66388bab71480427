"""Each peer is asked one question at a time, which has an end; and nobody acts before it has its own log back."""

from itertools import pairwise
from random import Random

from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.clock.event import hash_author, shorten_frontier
from coterie_protocols.sync.sync import RECOVER_S_MAX, StartupRecovery, SyncScheduler, build_sync_response
from protocols.building import Pen, key

A, B = key(1).peer_id, key(2).peer_id


def sync() -> SyncScheduler:
    """Makes a sync with round numbers."""
    return SyncScheduler(timeout_s=10.0, anti_entropy_interval_s=30.0, rng=Random(1))


def test_one_question_at_a_time_unless_it_is_meant() -> None:
    questions = sync()
    assert questions.start_request(A, 0.0)
    assert not questions.start_request(A, 1.0, concurrent=True)
    assert not questions.start_request(B, 1.0)
    assert questions.start_request(B, 1.0, concurrent=True)
    questions.finish_request(A)
    questions.finish_request(B)
    assert questions.start_request(A, 2.0)
    questions.cancel_request(B)
    questions.finish_request(B)
    assert questions.get_deadline() == 12.0


def test_a_question_lasts_while_its_answer_comes() -> None:
    questions = sync()
    questions.start_request(A, 0.0)
    questions.start_request(B, 0.0, concurrent=True)
    questions.record_progress(A, 8.0)
    questions.record_progress(key(3).peer_id, 8.0)
    assert questions.expire_requests(9.9) == []
    assert questions.expire_requests(10.0) == [B]
    assert questions.get_deadline() == 18.0
    assert questions.expire_requests(18.0) == [A]


def test_rounds_come_at_random_but_within_bounds() -> None:
    questions = sync()
    assert not questions.start_round_if_due(1e9)  # not before the start
    questions.start(0.0)
    times: list[float] = []
    for _ in range(50):
        now = questions.get_deadline()
        assert not questions.start_round_if_due(now - 0.001)
        assert questions.start_round_if_due(now)
        times.append(now)
    gaps = [b - a for a, b in pairwise(times)]
    assert 15.0 <= min(gaps) < 20.0 < 40.0 < max(gaps) <= 45.0


def test_who_owes_no_answer_is_asked() -> None:
    questions = sync()
    assert questions.choose_peer([]) is None
    assert {questions.choose_peer([A, B]) for _ in range(50)} == {A, B}
    questions.start_request(A, 0.0)
    assert {questions.choose_peer([A, B]) for _ in range(10)} == {B}
    questions.start_request(B, 0.0, concurrent=True)
    assert questions.choose_peer([A, B]) is None


def test_answers_cover_forked_logs_only_where_the_sets_differ() -> None:
    pen = Pen()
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


def test_it_ends_by_itself_or_when_somebody_has_told_all() -> None:
    recovery = StartupRecovery(3.0)
    assert not recovery.is_in_progress(0.0)  # who is alone has nobody to wait for
    recovery.start(10.0)
    assert recovery.is_in_progress(12.9)
    assert not recovery.is_in_progress(13.0)
    recovery.finish(11.0)
    assert not recovery.is_in_progress(11.0)


def test_answers_that_come_in_prolong_it_but_not_without_end() -> None:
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
    assert not recovery.is_in_progress(now), "what is over does not begin again"
