"""Tests that all peers choose the same run among several with one trigger key."""

from coterie_protocols.clock.ops import Done, Release, TriggerKey
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.stimuli import TaskEnded, TaskResult
from protocols.builders import EventBuilder, claim, done, run_of, spec, submit
from protocols.replica_harness import ReplicaHarness, of
from protocols.scheduling.test_state import observe

TICK = TriggerKey("nightly", "0 5 * * */1766466000000")
TRIGGERED = submit(occasion=TICK)


def statuses(pen: EventBuilder) -> list[str]:
    """Return the statuses of the runs in write order."""
    state = observe(pen).state
    return [run.get_status(state.authority) for run in state.runs]


def test_earlier_run_wins() -> None:
    pen = EventBuilder()
    pen.write(1, TRIGGERED)
    pen.write(1, TRIGGERED)
    pen.write(1, submit(occasion=TriggerKey("nightly", "another")))
    pen.write(1, submit())
    assert statuses(pen) == ["queued", "cancelled", "queued", "queued"]


def test_finished_run_wins_over_an_earlier_one_that_arrives_late() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.write(1)
    first = pen.write(1, TRIGGERED)
    pen.write(1, done(run_of(first), pen.write(1, claim(run_of(first)))))
    late = pen.write(2, TRIGGERED, parents=[pen.entries[2]])
    assert late.header.lamport < first.header.lamport
    assert statuses(pen) == ["success", "cancelled"]


def test_invalidated_run_is_stopped_without_a_result() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    pen.write(1)
    stage = ReplicaHarness(pen, 2)
    late = pen.write(1, submit(spec("t"), spec("u", "t"), occasion=TICK))
    early = pen.write(3, TRIGGERED, parents=[pen.entries[3]])
    (start,) = of(stage.deliver_events(late), StartTask)
    assert start.run == run_of(late)
    effects = stage.deliver_events(early)
    (stop,) = of(effects, StopTask)
    assert "the same trigger" in stop.reason
    assert [effect.run for effect in of(effects, StartTask)] == [run_of(early)]
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("cancelled")))
    assert not stage.written(effects, Done)
    assert len(stage.written(effects, Release)) == 1


def test_run_without_the_submit_role_cannot_displace_another() -> None:
    pen = EventBuilder()
    pen.join(2, "work")
    pen.write(2, TRIGGERED, parents=[pen.entries[2]])
    pen.write(1)
    pen.write(1, TRIGGERED)
    assert statuses(pen) == ["queued"]
