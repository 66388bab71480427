"""Tests that scheduling decisions wait until a sync response is complete, or enough of it has arrived."""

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
from protocols.builders import EventBuilder, claim, done, key, run_of, submit
from protocols.replica_harness import SCHEDULING, ReplicaHarness, of, untimed


def write_finished_run(pen: EventBuilder) -> tuple[list[Event], list[Event]]:
    """Write another peer's finished run, split at a point where the task still looks open."""
    run = run_of(pen.write(2, submit()))
    submitted = pen.events[-1]
    claim_event = pen.write(2, claim(run))
    return [submitted], [claim_event, pen.write(2, done(run, claim_event))]


def make_syncing_peer() -> tuple[ReplicaHarness, list[Event], list[Event]]:
    """Return a peer that is syncing a finished run, and both parts of the run's events."""
    pen = EventBuilder()
    pen.join(2)
    before = list(pen.events)
    first, remaining = write_finished_run(pen)
    stage = ReplicaHarness(pen, 1, known=before)
    stage.connect(2, slots=0)  # so that this peer would claim at once
    stage.announce(2, slots=0, heads=remaining[-1:])
    return stage, first, remaining


def test_task_is_not_claimed_while_its_result_is_in_transit() -> None:
    stage, first, remaining = make_syncing_peer()
    effects = stage.deliver_events(*first, by=2) + untimed(stage.wait(1.0))
    assert not stage.written(effects, Claim)
    assert not of(effects, FetchBlobs)
    effects = stage.sync_events(*remaining, by=2) + untimed(stage.wait(10.0))
    assert not stage.written(effects, Claim)
    assert not of(effects, FetchBlobs)


def test_events_for_a_leased_task_are_handled_immediately() -> None:
    pen = EventBuilder()
    pen.join(2)
    before = list(pen.events)
    run = run_of(pen.write(2, submit()))
    submitted, claim_event = pen.events[-1], pen.write(2, claim(run))
    stage = ReplicaHarness(pen, 1, known=before)
    stage.connect(2)
    stage.sync_events(submitted, claim_event, by=2)
    assert [key[0] for key in stage.replica.scheduler.leases] == [run]
    ended = pen.write(2, done(run, claim_event))
    stage.announce(2, heads=(pen.write(2),))  # triggers a sync request
    stage.deliver_events(ended, by=2)
    assert stage.replica.sync.is_receiving_response
    assert not stage.replica.scheduler.leases


def test_open_task_is_claimed_once_the_response_is_complete() -> None:
    stage, first, _ = make_syncing_peer()
    stage.deliver_events(*first, by=2)
    effects = stage.deliver_message(2, SyncDone((), stage.replica.clock.fingerprint, reply_requested=False))
    assert of(effects, StartTask) or stage.wait_for(StartTask, 1.0)


def test_interrupted_response_is_handled_as_far_as_it_arrived() -> None:
    stage, first, _ = make_syncing_peer()
    stage.deliver_events(*first, by=2)
    assert stage.written(stage.disconnect(2) + untimed(stage.wait(5.0)), Claim)


def test_long_response_is_released_in_batches() -> None:
    pen = EventBuilder()
    event = pen.events[0]
    buffer = SyncResponseBuffer()
    for number in range(3):
        released = buffer.add([event] * BUFFERED_EVENTS_MIN, {(RunId(str(number)), None)})
        assert released.touched == ({(RunId(str(number - 1)), None)} if number else set())
    assert buffer.release().touched == {(RunId("2"), None)}
    assert buffer.release().touched == set()


def test_peer_does_not_write_while_its_own_log_may_be_incomplete() -> None:
    pen = EventBuilder()
    pen.join(2)
    before = list(pen.events)
    first, _ = write_finished_run(pen)
    stage = ReplicaHarness(pen, 1, known=before, settled=False, recover_timeout_s=3.0)
    stage.connect(2, slots=0)
    for _ in range(5):
        stage.wait(2.0)
        stage.deliver_events(*first, by=2)
    assert not stage.written(untimed(stage.wait(2.9)), Claim)
    assert stage.written(untimed(stage.wait(20.0)), Claim)


def test_long_history_is_scheduled_in_batches() -> None:
    pen = EventBuilder()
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
