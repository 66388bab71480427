"""Tests concurrency groups: of all runs and tasks in one, one goes on, and the newest wait for it."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Cancel, ConcurrencyGroup, Done, Release
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import TaskEnded, TaskResult
from protocols.building import Pen, claim, done, release, run_of, spec, submit
from protocols.scheduling.test_state import observe
from protocols.stage import SCHEDULING, Stage, of, untimed

DEPLOY = ConcurrencyGroup("deploy")
BREAKING = ConcurrencyGroup("deploy", cancel_in_progress=True)
LEASE_S = SCHEDULING.lease_s


def waits(state: State, submission: Event, task: str = "t") -> str:
    """The reason for which a task has to wait."""
    run = state.run(run_of(submission))
    assert run is not None
    return state.groups.get_wait_reason(run, run.specs[task], state.authority)


def run_through(pen: Pen, submission: Event, task: str = "t") -> None:
    """Somebody runs a task to its end."""
    run = run_of(submission)
    pen.write(1, done(run, pen.write(1, claim(run, task)), task=task))


def test_runs_take_turns() -> None:
    pen = Pen()
    first, second, other = (pen.write(1, submit(group=group)) for group in (DEPLOY, DEPLOY, ConcurrencyGroup("test")))
    state = observe(pen).state
    assert (waits(state, first), waits(state, other)) == ("", "")
    assert waits(state, second) == f"waiting for run {run_of(first)} in concurrency group deploy"
    run_through(pen, first)
    assert not waits(observe(pen).state, second)


def test_runs_and_tasks_share_names() -> None:
    pen = Pen()
    tasks = pen.write(1, submit(spec("build"), spec("deploy", "build", group=DEPLOY)))
    run = pen.write(1, submit(group=DEPLOY))
    assert not waits(observe(pen).state, run), "a task that is not ready keeps nobody waiting"
    run_through(pen, tasks, "build")
    at = pen.write(1, claim(run_of(tasks), "deploy"))
    state = observe(pen).state
    assert waits(state, run) == f"waiting for deploy of run {run_of(tasks)} in concurrency group deploy"
    pen.write(1, release(run_of(tasks), at, task="deploy"))
    state = observe(pen).state
    assert not waits(state, run)
    assert waits(state, tasks, "deploy")


def test_a_task_whose_run_waits_keeps_nobody_from_another_group() -> None:
    pen = Pen()
    one = pen.write(1, submit(spec("t", group=ConcurrencyGroup("b")), group=ConcurrencyGroup("a")))
    two = pen.write(1, submit(spec("t", group=ConcurrencyGroup("b")), group=ConcurrencyGroup("a")))
    three = pen.write(1, submit(spec("t", group=ConcurrencyGroup("b"))))
    run_through(pen, one)
    state = observe(pen).state
    assert not waits(state, two)
    assert waits(state, three)


def test_what_began_first_goes_on_whoever_came_first() -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3)
    pen.write(1)
    first = pen.write(1, submit(spec("t"), spec("u"), group=DEPLOY))
    late = pen.write(2, submit(group=DEPLOY), parents=[pen.entries[2]])
    assert late.header.lamport < first.header.lamport
    pen.write(3, claim(run_of(first)), parents=[first])
    state = observe(pen).state
    assert waits(state, late)
    assert not waits(state, first, "u")


def test_the_submitter_of_the_newest_has_the_older_that_wait_give_way() -> None:
    pen = Pen()
    stage = Stage(pen, 1, SCHEDULING)
    runs = [stage.handle_submission(submit(group=DEPLOY)) for _ in range(3)]
    effects = [effect for _, each in runs for effect in each]
    ((_, cancel),) = stage.written(effects, Cancel)
    assert (cancel.run, cancel.waiting) == (runs[1][0], True)
    assert cancel.reason == f"superseded by run {runs[2][0]} in concurrency group deploy"
    state = stage.replica.state
    assert [run.get_status(state.authority) for run in state.runs] == ["running", "cancelled", "queued"]
    (start,) = of(effects, StartTask)
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("success")))
    assert [each.run for each in of(effects, StartTask)] == [runs[2][0]]


def test_more_may_wait_if_the_newest_says_so() -> None:
    stage = Stage(Pen(), 1)
    many = ConcurrencyGroup("deploy", pending_max=3)
    runs = [stage.handle_submission(submit(group=many))[0] for _ in range(6)]
    state = stage.replica.state
    cancelled = [run.id for run in state.runs if run.get_status(state.authority) == "cancelled"]
    assert cancelled == runs[1:3]


def test_a_newer_one_cancels_what_goes_on_and_starts_once_that_has_ended() -> None:
    stage = Stage(Pen(), 1)
    _, effects = stage.handle_submission(submit(spec("t"), spec("u", "t"), group=DEPLOY))
    (start,) = of(effects, StartTask)
    newer, effects = stage.handle_submission(submit(group=BREAKING))
    assert [each.claim for each in of(effects, StopTask)] == [start.claim]
    assert not of(effects, StartTask)
    assert not of(untimed(stage.wait(5)), StartTask), "the older one is not dead yet"
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("cancelled")))
    assert [op.status for _, op in stage.written(effects, Done)] == ["cancelled"]
    assert [each.run for each in of(effects, StartTask)] == [newer]


def test_what_began_unnoticed_is_not_cancelled_as_if_it_waited() -> None:
    pen = Pen()
    pen.join(2)
    one, two = pen.write(1, submit(group=DEPLOY)), pen.write(1, submit(group=DEPLOY))
    pen.write(1, Cancel(run_of(two), "a newer one waits", waiting=True))
    state = observe(pen).state
    assert [run.get_status(state.authority) for run in state.runs] == ["queued", "cancelled"]
    at = pen.write(2, claim(run_of(two)), parents=[two])
    state = observe(pen).state
    assert [run.get_status(state.authority) for run in state.runs] == ["queued", "running"]
    assert waits(state, one)
    pen.write(2, release(run_of(two), at), parents=[at])
    state = observe(pen).state
    assert [run.get_status(state.authority) for run in state.runs] == ["queued", "cancelled"]


def test_one_task_can_be_cancelled() -> None:
    pen = Pen()
    run = run_of(pen.write(1, submit(spec("t"), spec("u"))))
    pen.write(1, Cancel(run, "not this one", "u"), Cancel(run, "nor this", "t", waiting=True))
    pen.write(1, claim(run))
    state = observe(pen).state
    views = [state.runs[0].get_view(task, state.authority) for task in ("t", "u")]
    assert [(view.status, view.reason) for view in views] == [(None, ""), ("cancelled", "not this one")]


def test_a_claim_gives_way_before_it_starts_if_another_of_the_group_was_claimed_first() -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3)
    pen.write(1)
    stage = Stage(pen, 2)
    stage.connect(1, 3, slots=0)
    stage.wait(5)
    here, there = pen.write(1, submit(group=DEPLOY)), pen.write(3, submit(group=DEPLOY), parents=[pen.entries[3]])
    taken = pen.write(3, claim(run_of(there)), parents=[there])
    assert not of(stage.hear(here), StartTask), "others may not have heard of it"
    effects = untimed(stage.wait(0.2))
    effects += stage.hear(there, taken)
    ((_, op),) = stage.written(effects, Release)
    assert op.run == run_of(here)
    assert not of([*effects, *untimed(stage.wait(5))], StartTask)


def test_somebody_says_for_the_dead_that_a_cancelled_run_is_over() -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3)
    stage = Stage(pen, 2)
    stage.connect(1, 3)
    stage.wait(5)
    first = pen.write(1, submit(spec("t", labels=("gpu",)), group=DEPLOY))
    at = pen.write(3, claim(run_of(first)))
    newer = pen.write(1, submit(group=BREAKING))
    cancel = pen.write(1, Cancel(run_of(first), "newer"))
    assert not of(stage.hear(first, at, newer, cancel), StartTask)
    stage.disconnect(3)
    after, start = stage.wait_for(StartTask, 60)
    assert start.run == run_of(newer)
    assert after > LEASE_S
