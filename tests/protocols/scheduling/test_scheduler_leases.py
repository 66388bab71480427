"""Tests for leases and takeovers: how long a claim is honored and how it ends."""

import pytest

from coterie_protocols.clock.event import shorten_frontier
from coterie_protocols.clock.ops import Claim, Done, ExecutionGuarantee, Release
from coterie_protocols.effects import Broadcast, Send, StartTask, StopTask
from coterie_protocols.stimuli import RunCancelled, RunSubmitted, ShutdownStarted, TaskEnded, TaskResult
from coterie_protocols.sync.messages import SyncDone, SyncRequest
from protocols.builders import EventBuilder, claim, key, release, run_of, spec, submit
from protocols.replica_harness import SCHEDULING, ReplicaHarness, broadcasts, of, scheduling, sends, untimed
from protocols.scheduler_scenario import LEASE_S, WORKERS, SchedulerScenario, report_result


def test_expired_lease_is_taken_over_by_the_nearest_peer() -> None:
    play = SchedulerScenario(rank=0, attempt=2)
    stage = play.stage
    stage.deliver_events(play.submission, other_claim := play.claim_of(play.others[0]))
    at, start = stage.wait_for(StartTask)
    assert at == 1.25 * LEASE_S
    assert (start.attempt, start.task) == (2, "t")
    ((_, op),) = [(e, op) for e in stage.saved.values() for op in e.ops if isinstance(op, Claim) and op.attempt == 2]
    assert op.supersedes == other_claim.cid


def test_takeover_follows_the_ranking_of_the_new_attempt() -> None:
    play = SchedulerScenario(rank=2, attempt=2)
    play.stage.deliver_events(play.submission, play.claim_of(play.ranking[0]))
    at, _ = play.stage.wait_for(StartTask)
    assert at == pytest.approx(1.25 * LEASE_S + SCHEDULING.stagger_s * 2)


def test_holder_stops_before_others_take_over() -> None:
    """Worst case: the last heartbeat arrives instantly and all later ones are lost."""
    play = SchedulerScenario(rank=0, settings=scheduling(when_isolated="stop"))
    holder = play.stage
    holder.deliver_events(play.submission)
    holder.disconnect(*play.others)
    at, stop = holder.wait_for(StopTask)
    assert at <= LEASE_S
    assert "no other member was reachable" in stop.reason
    observer = SchedulerScenario(rank=1)
    observer.stage.deliver_events(observer.submission, observer.claim_of(observer.ranking[0]))
    late, _ = observer.stage.wait_for(StartTask)
    assert late >= 1.25 * at


def test_holder_that_gets_responses_keeps_its_lease() -> None:
    play = SchedulerScenario(rank=0, settings=scheduling(when_isolated="stop"))
    stage = play.stage
    happened = play.begin()
    for _ in range(60):
        for peer, message in sends(happened):
            if isinstance(message, SyncRequest):
                clock = stage.replica.clock
                other = next(number for number in WORKERS if key(number).peer_id == peer)
                stage.deliver_message(
                    other, SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, reply_requested=False)
                )
        happened = untimed(stage.wait(LEASE_S / 10))
        assert not of(happened, StopTask)


def test_unresponsive_connection_counts_as_isolation() -> None:
    play = SchedulerScenario(rank=0, settings=scheduling(when_isolated="stop"))
    play.begin()
    at, _ = play.stage.wait_for(StopTask)
    assert at <= LEASE_S


def test_isolated_holder_claims_again_only_after_a_response() -> None:
    """The connections stay open, as they do to a frozen relay."""
    play = SchedulerScenario(rank=0, settings=scheduling(when_isolated="stop"))
    stage = play.stage
    (start,) = of(play.begin(), StartTask)
    stage.wait_for(StopTask)
    happened = [*stage.handle(TaskEnded(start.run, start.task, start.claim, None)), *untimed(stage.wait(10 * LEASE_S))]
    assert not of(happened, StartTask)
    asked = [peer for peer, message in sends(happened) if isinstance(message, SyncRequest)]
    other, clock = next(number for number in WORKERS if key(number).peer_id == asked[-1]), stage.replica.clock
    response = SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, reply_requested=False)
    happened = [*stage.deliver_message(other, response), *untimed(stage.wait(LEASE_S / 2))]
    assert [start.attempt for start in of(happened, StartTask)] == [2]


def test_holder_stops_first_after_waking_from_suspend() -> None:
    """The clock advanced during the suspend, so the lease has expired by the time of the first stimulus."""
    play = SchedulerScenario(rank=0, settings=scheduling(when_isolated="stop"))
    play.begin()
    play.stage.now += 3600.0
    effects = play.stage.announce(play.others[0])
    first = next(effect for effect in effects if isinstance(effect, StopTask | Send | Broadcast))
    assert isinstance(first, StopTask), "it must stop before sending anything"


@pytest.mark.parametrize("care", ["normal", "careful", "at-most-once"])
def test_sole_worker_keeps_its_lease(care: ExecutionGuarantee) -> None:
    stage = ReplicaHarness(EventBuilder(), 1, scheduling(when_isolated="stop"))
    happened = stage.handle(RunSubmitted(1, submit(care=care))) + untimed(stage.wait(10 * LEASE_S))
    assert len(of(happened, StartTask)) == 1
    assert not of(happened, StopTask)


def test_normal_task_continues_when_isolated() -> None:
    play = SchedulerScenario(rank=0)
    play.begin()
    play.stage.disconnect(*play.others)
    assert not of(untimed(play.stage.wait(10 * LEASE_S)), StopTask)


def test_heartbeat_renews_a_lease() -> None:
    play = SchedulerScenario(rank=0, attempt=2)
    stage, holder = play.stage, play.others[0]
    stage.deliver_events(play.submission, other_claim := play.claim_of(holder))
    for _ in range(4):
        assert not of(untimed(stage.wait(LEASE_S)), StartTask)
        stage.announce(holder, claims=[other_claim])
    stage.announce(play.others[1], claims=[other_claim])  # a heartbeat from another peer has no effect
    assert stage.wait_for(StartTask)[0] == 1.25 * LEASE_S


def test_late_heartbeat_closes_a_reopened_task() -> None:
    play = SchedulerScenario(rank=0, settings=scheduling(slots=0))
    stage, holder = play.stage, play.others[0]
    stage.deliver_events(play.submission, other_claim := play.claim_of(holder))
    stage.wait(2 * LEASE_S)
    assert stage.replica.scheduler.open_tasks.get((play.run, "t"))
    stage.announce(holder, claims=[other_claim])
    assert not stage.replica.scheduler.open_tasks.get((play.run, "t"))


def test_superseded_holder_stops() -> None:
    play = SchedulerScenario(rank=0)
    (start,) = of(play.stage.deliver_events(play.submission), StartTask)
    own_claim = play.stage.saved[start.claim]
    effects = play.stage.deliver_events(play.claim_of(play.others[0], attempt=2, supersedes=own_claim))
    assert of(effects, StopTask)[0].claim == start.claim


def test_at_most_once_is_never_taken_over_but_follows_a_release() -> None:
    play = SchedulerScenario(rank=0, care="at-most-once")
    stage, holder = play.stage, play.others[0]
    stage.deliver_events(play.submission, other_claim := play.claim_of(holder))
    assert not of(untimed(stage.wait(20 * LEASE_S)), StartTask)
    effects = stage.deliver_events(play.pen.write(holder, release(play.run, other_claim)))
    started = of(effects, StartTask) + of(untimed(stage.wait(5.0)), StartTask)
    assert [start.attempt for start in started] == [2]


def test_only_cancellation_stops_gracefully() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit())), StartTask)
    (stop,) = of(stage.handle(RunCancelled(2, start.run, "enough")), StopTask)
    assert (stop.claim, stop.reason, stop.is_graceful) == (start.claim, "enough", True)
    stage = ReplicaHarness(EventBuilder(), 1)
    assert of(stage.handle(RunSubmitted(1, submit())), StartTask)
    assert [stop.is_graceful for stop in of(stage.handle(ShutdownStarted()), StopTask)] == [False]


def test_run_with_undecryptable_secrets_is_left_to_others() -> None:
    stage = ReplicaHarness(EventBuilder(), 1, scheduling(slots=1))
    (start,) = of(stage.handle(RunSubmitted(1, submit(spec("t"), spec("u")))), StartTask)
    effects = stage.handle(TaskEnded(start.run, start.task, start.claim, None, "sealed for others", ineligible=True))
    ((_, op),) = stage.written(effects, Release)
    assert op.reason == "sealed for others"
    assert not of(effects + untimed(stage.wait(100.0)), StartTask)
    assert of(stage.handle(RunSubmitted(2, submit())), StartTask), "other runs still start"


def test_old_claims_are_released_and_reclaimed_after_a_restart() -> None:
    pen = EventBuilder()
    submission = pen.write(1, submit())
    old = pen.write(1, claim(run_of(submission)))
    stage = ReplicaHarness(pen, 1, settled=False)
    ((_, op),) = stage.written(stage.first, Release)
    assert (op.claim, op.reason) == (old.cid, "the peer was restarted")
    (start,) = of(stage.first, StartTask)
    assert start.attempt == 2


def test_failures_are_retried_with_exponential_backoff() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit(retries=9))), StartTask)
    delays: list[float] = []
    for _ in range(8):
        report_result(stage, start, "failure")
        at, start = stage.wait_for(StartTask, 120.0)
        delays.append(round(at, 6))
    assert delays == [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0]


def test_task_that_could_not_start_is_released_with_the_reason() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit())), StartTask)
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, None, "no plan: " + "x" * 600))
    ((_, op),) = stage.written(effects, Release)
    assert op.reason.startswith("no plan: x")
    assert [again.attempt for again in of(effects, StartTask)] == [2]


def test_shutdown_releases_running_tasks_and_stops_claiming() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit())), StartTask)
    assert of(stage.handle(ShutdownStarted()), StopTask)[0].claim == start.claim
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("cancelled")))
    ((_, op),) = stage.written(effects, Release)
    assert (op.claim, op.reason) == (start.claim, "the peer is shutting down")
    assert not of(effects, StartTask)
    assert not stage.written(stage.handle(RunSubmitted(2, submit())), Claim)


def test_result_during_shutdown_is_recorded() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit(care="at-most-once"))), StartTask) or [
        stage.wait_for(StartTask)[1]
    ]
    stage.handle(ShutdownStarted())
    effects = report_result(stage, start)
    assert [op.status for _, op in stage.written(effects, Done)] == ["success"]


def test_shutdown_with_finish_lets_running_tasks_complete() -> None:
    stage = ReplicaHarness(EventBuilder(), 1, scheduling(slots=1))
    (start,) = of(stage.handle(RunSubmitted(1, submit(spec("a"), spec("b")))), StartTask)
    assert not of(stage.handle(ShutdownStarted(finish=True)), StopTask)
    effects = report_result(stage, start)
    assert [op.status for _, op in stage.written(effects, Done)] == ["success"]
    assert not of(effects, StartTask)


def test_shutdown_releases_unstarted_claims_immediately() -> None:
    play = SchedulerScenario(rank=0, care="careful")
    play.begin()
    effects = play.stage.handle(ShutdownStarted(finish=True))
    assert [op.reason for _, op in play.stage.written(effects, Release)] == ["the peer is shutting down"]


def test_run_ends_when_its_submitter_is_displaced() -> None:
    """Two peers join with a single-use certificate. The earlier entry arrives late and invalidates the other's run.

    This happens only if no admin has written `rules`.
    """
    pen = EventBuilder(rules=False)
    pen.join(4)
    certificate = pen.certificate(900, ("submit",), uses=1)
    late = pen.write(1)
    second = pen.join_with(3, certificate, 900, parents=[late, pen.genesis])
    stage = ReplicaHarness(pen, 4, scheduling(slots=1))
    running = pen.write(3, submit(spec("a"), spec("b"), spec("c")), parents=[second])
    (start,) = of(stage.deliver_events(running), StartTask)
    first = pen.join_with(2, certificate, 900, parents=[pen.genesis])
    effects = stage.deliver_events(first)
    assert not stage.replica.state.runs
    (stop,) = of(effects, StopTask)
    assert stop.claim == start.claim
    happened = [*stage.handle(TaskEnded(start.run, start.task, start.claim, TaskResult("cancelled")))]
    happened += untimed(stage.wait(60.0))
    assert not of(happened, StartTask)
    assert not stage.replica.scheduler.open_tasks.get((start.run, "b"))


def test_displaced_worker_stops_and_stays_idle() -> None:
    pen = EventBuilder(rules=False)
    certificate = pen.certificate(900, ("submit", "work"), uses=1)
    late = pen.write(1)
    pen.join_with(3, certificate, 900, parents=[late, pen.genesis])
    stage = ReplicaHarness(pen, 3, scheduling(slots=1))
    (start,) = of(stage.deliver_events(pen.write(1, submit(spec("a"), spec("b")))), StartTask)
    effects = stage.deliver_events(pen.join_with(2, certificate, 900, parents=[pen.genesis]))
    assert of(effects, StopTask)[0].claim == start.claim
    stage.handle(TaskEnded(start.run, start.task, start.claim, TaskResult("cancelled")))
    assert not of(untimed(stage.wait(60.0)), StartTask)


def test_a_claim_that_becomes_valid_late_is_respected() -> None:
    """The claim's author becomes a member only after the submission has arrived."""
    play = SchedulerScenario(rank=0, settings=scheduling(slots=0))
    stage = play.stage
    stage.deliver_events(play.submission)
    stage.deliver_events(play.pen.join(9, parents=[play.pen.genesis]), by=9)
    stage.deliver_events(play.claim_of(9))
    assert stage.replica.scheduler.leases[(play.run, "t")].claim.author == key(9).peer_id


def test_holder_sends_four_heartbeats_per_lease() -> None:
    play = SchedulerScenario(rank=0)
    (start,) = of(play.stage.deliver_events(play.submission), StartTask)
    happened = play.stage.wait(LEASE_S)
    shown = [announcement.claims for announcement in broadcasts(untimed(happened))]
    assert len(shown) >= 4
    assert all(claims == (start.claim,) for claims in shown)


def test_slots_are_limited_to_the_claims_that_fit_an_announcement() -> None:
    """A claim that no heartbeat lists would be taken over."""
    scheduling(slots=64)
    for slots in (-1, 65):
        with pytest.raises(ValueError, match="slots"):
            scheduling(slots=slots)
