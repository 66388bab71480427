"""Tests that of several runs for one occasion one counts, the same for every peer."""

from coterie_protocols.clock.ops import Done, Release, TriggerKey
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.stimuli import TaskEnded, TaskResult
from protocols.building import Pen, claim, done, run_of, spec, submit
from protocols.scheduling.test_state import observe
from protocols.stage import Stage, of

TICK = TriggerKey("nightly", "0 5 * * */1766466000000")
AGAIN = submit(occasion=TICK)


def statuses(pen: Pen) -> list[str]:
    """The statuses of the runs in the order of writing."""
    state = observe(pen).state
    return [run.get_status(state.authority) for run in state.runs]


def test_the_earlier_one_counts() -> None:
    pen = Pen()
    pen.write(1, AGAIN)
    pen.write(1, AGAIN)
    pen.write(1, submit(occasion=TriggerKey("nightly", "another")))
    pen.write(1, submit())
    assert statuses(pen) == ["queued", "cancelled", "queued", "queued"]


def test_what_is_done_is_not_done_again_for_a_latecomer() -> None:
    pen = Pen()
    pen.join(2)
    pen.write(1)
    first = pen.write(1, AGAIN)
    pen.write(1, done(run_of(first), pen.write(1, claim(run_of(first)))))
    late = pen.write(2, AGAIN, parents=[pen.entries[2]])
    assert late.header.lamport < first.header.lamport
    assert statuses(pen) == ["success", "cancelled"]


def test_a_run_that_began_and_does_not_count_is_stopped_and_says_no_result() -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3)
    pen.write(1)
    stage = Stage(pen, 2)
    late = pen.write(1, submit(spec("t"), spec("u", "t"), occasion=TICK))
    early = pen.write(3, AGAIN, parents=[pen.entries[3]])
    (start,) = of(stage.hear(late), StartTask)
    assert start.run == run_of(late)
    effects = stage.hear(early)
    (stop,) = of(effects, StopTask)
    assert "the same trigger" in stop.reason
    assert [each.run for each in of(effects, StartTask)] == [run_of(early)]
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("cancelled")))
    assert not stage.written(effects, Done)
    assert len(stage.written(effects, Release)) == 1


def test_who_may_not_submit_can_not_take_the_place_of_a_run() -> None:
    pen = Pen()
    pen.join(2, "work")
    pen.write(2, AGAIN, parents=[pen.entries[2]])
    pen.write(1)
    pen.write(1, AGAIN)
    assert statuses(pen) == ["queued"]
