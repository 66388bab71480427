"""Tests for tasks during which daemons were killed: how that is reported, and that no third attempt starts."""

from dataclasses import replace

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import Claim, Done, Release
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from protocols.builders import EventBuilder, claim, release, run_of, submit
from protocols.replica_harness import SCHEDULING, ReplicaHarness, of, untimed
from protocols.scheduler_scenario import LEASE_S, WORKERS, SchedulerScenario


def stopped(play: SchedulerScenario, number: int, other_claim: Event, *more: Event) -> Event:
    """Write a worker's report that its daemon was killed while running the task."""
    op = replace(release(play.run, other_claim), stopped=True)
    return play.pen.write(number, op, parents=[other_claim, *more])


def twice_stopped(play: SchedulerScenario, first: int, second: int) -> list[Event]:
    """Return the events of two attempts, during both of which the worker was killed."""
    one = play.claim_of(first)
    one_stopped = stopped(play, first, one)
    two = play.pen.write(second, claim(play.run, "t", 2, one), parents=[one_stopped])
    return [play.submission, one, one_stopped, two, stopped(play, second, two)]


def test_task_fails_after_two_members_were_killed_running_it() -> None:
    play = SchedulerScenario(rank=0, attempt=3)
    stage = play.stage
    effects = stage.deliver_events(*twice_stopped(play, *play.others)) + untimed(stage.wait(5.0))
    assert not of(effects, StartTask)
    ((_, done),) = stage.written(effects, Done)
    assert (done.status, done.attempt) == ("failure", 3)
    for number in play.others:
        assert f"peer {number}" in done.reason, "it names both machines"
    assert f"coterie rerun {play.run}" in done.reason
    assert done.started_ms == done.ended_ms > 0


def test_retries_do_not_start_a_third_attempt() -> None:
    play = SchedulerScenario(rank=0, attempt=3, retries=9)
    effects = play.stage.deliver_events(*twice_stopped(play, *play.others)) + untimed(play.stage.wait(10.0))
    assert not of(effects, StartTask)
    assert len(play.stage.written(effects, Done)) == 10
    run = play.stage.replica.state.run(play.run)
    assert run is not None
    assert run.get_status(play.stage.replica.state.authority) == "failure"


def test_one_member_killed_twice_does_not_fail_the_task() -> None:
    play = SchedulerScenario(rank=0, attempt=3)
    other = play.others[0]
    effects = play.stage.deliver_events(*twice_stopped(play, other, other)) + untimed(play.stage.wait(5.0))
    assert [start.attempt for start in of(effects, StartTask)] == [3]


def test_second_holder_has_a_grace_period_to_report_the_kill() -> None:
    play = SchedulerScenario(rank=0, attempt=3)
    stage, (first, second) = play.stage, play.others
    events = twice_stopped(play, first, second)
    stage.deliver_events(*events[:-1])
    assert not of(untimed(stage.wait(1.25 * LEASE_S + 59.0)), StartTask)
    effects = stage.deliver_events(events[-1]) + untimed(stage.wait(0.5))
    assert [done.status for _, done in stage.written(effects, Done)] == ["failure"], "immediately"


def test_task_is_taken_over_after_the_grace_period() -> None:
    play = SchedulerScenario(rank=0, attempt=3)
    play.stage.deliver_events(*twice_stopped(play, *play.others)[:-1])
    at, start = play.stage.wait_for(StartTask, 200.0)
    assert (at, start.attempt) == (1.25 * LEASE_S + SCHEDULING.kill_report_timeout_s, 3)


def test_kill_report_from_a_non_holder_is_ignored() -> None:
    play = SchedulerScenario(rank=0, attempt=2)
    first, second = play.others
    one = play.claim_of(first)
    events = [play.submission, one, stopped(play, first, one), stopped(play, second, one)]
    effects = play.stage.deliver_events(*events) + untimed(play.stage.wait(5.0))
    assert [start.attempt for start in of(effects, StartTask)] == [2]


def restarted(pen: EventBuilder, *killed_during: Cid, me: int = 1) -> ReplicaHarness:
    """Return a restarted peer whose previous daemon was killed while holding these claims."""
    return ReplicaHarness(pen, me, settled=False, killed_during=killed_during)


def test_restarted_daemon_reports_the_kill() -> None:
    pen = EventBuilder()
    submission = pen.write(1, submit())
    old = pen.write(1, claim(run_of(submission)))
    stage = restarted(pen, old.cid)
    ((_, op),) = stage.written(stage.first, Release)
    assert (op.claim, op.stopped, op.reason) == (old.cid, True, "the daemon was killed while running this job")
    assert [start.attempt for start in of(stage.first, StartTask)] == [2], "a single member retries"
    again = restarted(pen, old.cid)
    assert not [op for _, op in again.written(again.first, Release) if op.stopped], "the kill is reported once"


def test_kill_is_reported_even_after_a_takeover() -> None:
    pen = EventBuilder()
    for worker in WORKERS:
        pen.join(worker)
    submission = pen.write(1, submit())
    run = run_of(submission)
    own_claim = pen.write(2, claim(run))
    other_claim = pen.write(3, claim(run, "t", 2, own_claim))
    stage = restarted(pen, own_claim.cid, me=2)
    effects = stage.first + untimed(stage.wait(5.0))
    assert [(op.claim, op.stopped) for _, op in stage.written(effects, Release)] == [(own_claim.cid, True)]
    assert not stage.written(effects, Claim)
    task_state = stage.replica.state.runs[0].get_task_state("t", stage.replica.state.authority)
    assert (task_state.phase, task_state.claim and task_state.claim.cid) == ("claimed", other_claim.cid)


def test_kill_is_not_reported_for_a_finished_task() -> None:
    pen = EventBuilder()
    submission = pen.write(1, submit())
    old = pen.write(1, claim(run_of(submission)))
    pen.write(1, Done(run_of(submission), "t", 1, old.cid, "success", {}, None, 1, 2, ""))
    stage = restarted(pen, old.cid)
    assert not stage.written(stage.first, Release)


def test_invalid_stopped_field_is_ignored_as_in_older_releases() -> None:
    pen = EventBuilder()
    submission = pen.write(1, submit())
    op = replace(release(run_of(submission), submission), stopped=True)
    value = op_to_value(op)
    assert parse_op_untrusted(value) == op
    assert parse_op_untrusted({**value, "stopped": "yes"}) == replace(op, stopped=False)
    assert "stopped" not in op_to_value(replace(op, stopped=False))
