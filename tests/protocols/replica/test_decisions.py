"""Half of an answer misleads: what it brings is judged when the rest has come, or enough of it."""

from random import Random

from coterie_protocols.clock.clock import EmptyEventReader
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Claim, RunId
from coterie_protocols.effects import FetchBlobs, StartTask
from coterie_protocols.replica.decisions import BACKLOG_BATCH_MAX, BUFFERED_EVENTS_MIN, SyncResponseBuffer
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.stimuli import DeadlineReached, Instant
from coterie_protocols.sync.messages import SyncDone
from protocols.building import Pen, claim, done, key, run_of, submit
from protocols.stage import SCHEDULING, Stage, of, untimed


def long_ago(pen: Pen) -> tuple[list[Event], list[Event]]:
    """A run of another peer's that was over long ago, cut where it still looks open."""
    run = run_of(pen.write(2, submit()))
    submitted = pen.events[-1]
    at = pen.write(2, claim(run))
    return [submitted], [at, pen.write(2, done(run, at))]


def asking() -> tuple[Stage, list[Event], list[Event]]:
    """A peer that has seen that it lacks what is long over, and what comes first and last of it."""
    pen = Pen()
    pen.join(2)
    before = list(pen.events)
    first, rest = long_ago(pen)
    stage = Stage(pen, 1, known=before)
    stage.connect(2, slots=0)  # so that this peer would claim at once
    stage.announce(2, slots=0, heads=rest[-1:])
    return stage, first, rest


def test_no_task_is_claimed_whose_result_is_a_frame_away() -> None:
    stage, first, rest = asking()
    effects = stage.hear(*first, by=2) + untimed(stage.wait(1.0))
    assert not stage.written(effects, Claim)
    assert not of(effects, FetchBlobs)
    effects = stage.learn(*rest, by=2) + untimed(stage.wait(10.0))
    assert not stage.written(effects, Claim)
    assert not of(effects, FetchBlobs)


def test_what_concerns_a_task_that_is_watched_is_judged_at_once() -> None:
    pen = Pen()
    pen.join(2)
    before = list(pen.events)
    run = run_of(pen.write(2, submit()))
    submitted, at = pen.events[-1], pen.write(2, claim(run))
    stage = Stage(pen, 1, known=before)
    stage.connect(2)
    stage.learn(submitted, at, by=2)
    assert [key[0] for key in stage.replica.scheduler.leases] == [run]
    ended = pen.write(2, done(run, at))
    stage.announce(2, heads=(pen.write(2),))  # so that it is asked
    stage.hear(ended, by=2)
    assert stage.replica.sync.is_receiving_response
    assert not stage.replica.scheduler.leases


def test_a_task_that_stayed_open_is_claimed_once_the_answer_is_complete() -> None:
    stage, first, _ = asking()
    stage.hear(*first, by=2)
    effects = stage.tell(2, SyncDone((), stage.replica.clock.fingerprint, reply_requested=False))
    assert of(effects, StartTask) or stage.wait_for(StartTask, 1.0)


def test_an_answer_that_breaks_off_is_judged_as_far_as_it_came() -> None:
    stage, first, _ = asking()
    stage.hear(*first, by=2)
    assert stage.written(stage.disconnect(2) + untimed(stage.wait(5.0)), Claim)


def test_a_long_answer_is_judged_bit_by_bit() -> None:
    pen = Pen()
    event = pen.events[0]
    answers = SyncResponseBuffer()
    for number in range(3):
        ripe = answers.add([event] * BUFFERED_EVENTS_MIN, {(RunId(str(number)), None)})
        assert ripe.touched == ({(RunId(str(number - 1)), None)} if number else set())
    assert answers.release().touched == {(RunId("2"), None)}
    assert answers.release().touched == set()


def test_a_peer_does_not_write_before_the_tail_of_its_own_log_may_have_come() -> None:
    pen = Pen()
    pen.join(2)
    before = list(pen.events)
    first, _ = long_ago(pen)
    stage = Stage(pen, 1, known=before, settled=False, recover_timeout_s=3.0)
    stage.connect(2, slots=0)
    for _ in range(5):
        stage.wait(2.0)
        stage.hear(*first, by=2)
    assert not stage.written(untimed(stage.wait(2.9)), Claim)
    assert stage.written(untimed(stage.wait(20.0)), Claim)


def test_a_long_history_is_looked_at_bit_by_bit() -> None:
    pen = Pen()
    for _ in range(2 * BACKLOG_BATCH_MAX):
        pen.write(1, submit())
    replica = Replica(key(1), pen.coterie, EmptyEventReader(), ReplicaSettings("one", SCHEDULING), Random(0))
    replica.load(event.data for event in pen.events)
    now, seen = Instant(0.0, 0), list[int]()
    replica.start(now, ())
    while replica.deadline(now) <= now.monotonic:
        seen.append(len(replica.scheduler.open_tasks))
        replica.handle(DeadlineReached(), now)
    assert seen[0] <= BACKLOG_BATCH_MAX
    assert len(replica.scheduler.open_tasks) + len(replica.scheduler.held) == 2 * BACKLOG_BATCH_MAX
