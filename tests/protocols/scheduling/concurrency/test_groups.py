"""Tests for concurrency groups: one run or task proceeds at a time, and the newest ones wait for it."""

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Cancel, ConcurrencyGroup, Done, Release
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import TaskEnded, TaskResult
from protocols.builders import EventBuilder, claim, done, release, run_of, spec, submit
from protocols.replica_harness import SCHEDULING, ReplicaHarness, of, untimed
from protocols.scheduling.test_state import observe

DEPLOY = ConcurrencyGroup("deploy")
PREEMPTING = ConcurrencyGroup("deploy", cancel_in_progress=True)
LEASE_S = SCHEDULING.lease_s


def get_wait_reason(state: State, submission: Event, task: str = "t") -> str:
    """Return the reason why a task is waiting."""
    run = state.run(run_of(submission))
    assert run is not None
    return state.groups.get_wait_reason(run, run.specs[task], state.authority)


def complete_task(pen: EventBuilder, submission: Event, task: str = "t") -> None:
    """Claim and finish a task."""
    run = run_of(submission)
    pen.write(1, done(run, pen.write(1, claim(run, task)), task=task))


def test_runs_take_turns() -> None:
    pen = EventBuilder()
    first, second, other = (pen.write(1, submit(group=group)) for group in (DEPLOY, DEPLOY, ConcurrencyGroup("test")))
    state = observe(pen).state
    assert (get_wait_reason(state, first), get_wait_reason(state, other)) == ("", "")
    assert get_wait_reason(state, second) == f"waiting for run {run_of(first)} in concurrency group deploy"
    complete_task(pen, first)
    assert not get_wait_reason(observe(pen).state, second)


def test_runs_and_tasks_share_names() -> None:
    pen = EventBuilder()
    tasks = pen.write(1, submit(spec("build"), spec("deploy", "build", group=DEPLOY)))
    run = pen.write(1, submit(group=DEPLOY))
    assert not get_wait_reason(observe(pen).state, run), "a task that is not ready must not block the group"
    complete_task(pen, tasks, "build")
    claim_event = pen.write(1, claim(run_of(tasks), "deploy"))
    state = observe(pen).state
    assert get_wait_reason(state, run) == f"waiting for deploy of run {run_of(tasks)} in concurrency group deploy"
    pen.write(1, release(run_of(tasks), claim_event, task="deploy"))
    state = observe(pen).state
    assert not get_wait_reason(state, run)
    assert get_wait_reason(state, tasks, "deploy")


def test_task_of_a_waiting_run_does_not_block_another_group() -> None:
    pen = EventBuilder()
    one = pen.write(1, submit(spec("t", group=ConcurrencyGroup("b")), group=ConcurrencyGroup("a")))
    two = pen.write(1, submit(spec("t", group=ConcurrencyGroup("b")), group=ConcurrencyGroup("a")))
    three = pen.write(1, submit(spec("t", group=ConcurrencyGroup("b"))))
    complete_task(pen, one)
    state = observe(pen).state
    assert not get_wait_reason(state, two)
    assert get_wait_reason(state, three)


def test_started_run_holds_the_group_regardless_of_submission_order() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    pen.write(1)
    first = pen.write(1, submit(spec("t"), spec("u"), group=DEPLOY))
    late = pen.write(2, submit(group=DEPLOY), parents=[pen.entries[2]])
    assert late.header.lamport < first.header.lamport
    pen.write(3, claim(run_of(first)), parents=[first])
    state = observe(pen).state
    assert get_wait_reason(state, late)
    assert not get_wait_reason(state, first, "u")


def test_newest_submitter_cancels_older_queued_runs() -> None:
    pen = EventBuilder()
    stage = ReplicaHarness(pen, 1, SCHEDULING)
    runs = [stage.handle_submission(submit(group=DEPLOY)) for _ in range(3)]
    effects = [effect for _, item in runs for effect in item]
    ((_, cancel),) = stage.written(effects, Cancel)
    assert (cancel.run, cancel.waiting) == (runs[1][0], True)
    assert cancel.reason == f"superseded by run {runs[2][0]} in concurrency group deploy"
    state = stage.replica.state
    assert [run.get_status(state.authority) for run in state.runs] == ["running", "cancelled", "queued"]
    (start,) = of(effects, StartTask)
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("success")))
    assert [item.run for item in of(effects, StartTask)] == [runs[2][0]]


def test_newest_run_sets_the_queue_limit() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    many = ConcurrencyGroup("deploy", pending_max=3)
    runs = [stage.handle_submission(submit(group=many))[0] for _ in range(6)]
    state = stage.replica.state
    cancelled = [run.id for run in state.runs if run.get_status(state.authority) == "cancelled"]
    assert cancelled == runs[1:3]


def test_cancel_in_progress_waits_for_the_older_run_to_stop() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    _, effects = stage.handle_submission(submit(spec("t"), spec("u", "t"), group=DEPLOY))
    (start,) = of(effects, StartTask)
    newer, effects = stage.handle_submission(submit(group=PREEMPTING))
    assert [item.claim for item in of(effects, StopTask)] == [start.claim]
    assert not of(effects, StartTask)
    assert not of(untimed(stage.wait(5)), StartTask), "the older run has not stopped yet"
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("cancelled")))
    assert [op.status for _, op in stage.written(effects, Done)] == ["cancelled"]
    assert [item.run for item in of(effects, StartTask)] == [newer]


def test_concurrently_started_run_is_not_cancelled_as_queued() -> None:
    pen = EventBuilder()
    pen.join(2)
    one, two = pen.write(1, submit(group=DEPLOY)), pen.write(1, submit(group=DEPLOY))
    pen.write(1, Cancel(run_of(two), "a newer one waits", waiting=True))
    state = observe(pen).state
    assert [run.get_status(state.authority) for run in state.runs] == ["queued", "cancelled"]
    claim_event = pen.write(2, claim(run_of(two)), parents=[two])
    state = observe(pen).state
    assert [run.get_status(state.authority) for run in state.runs] == ["queued", "running"]
    assert get_wait_reason(state, one)
    pen.write(2, release(run_of(two), claim_event), parents=[claim_event])
    state = observe(pen).state
    assert [run.get_status(state.authority) for run in state.runs] == ["queued", "cancelled"]


def test_one_task_can_be_cancelled() -> None:
    pen = EventBuilder()
    run = run_of(pen.write(1, submit(spec("t"), spec("u"))))
    pen.write(1, Cancel(run, "not this one", "u"), Cancel(run, "nor this", "t", waiting=True))
    pen.write(1, claim(run))
    state = observe(pen).state
    views = [state.runs[0].get_view(task, state.authority) for task in ("t", "u")]
    assert [(view.status, view.reason) for view in views] == [(None, ""), ("cancelled", "not this one")]


def test_unstarted_claim_is_released_if_the_group_was_claimed_first() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    pen.write(1)
    stage = ReplicaHarness(pen, 2)
    stage.connect(1, 3, slots=0)
    stage.wait(5)
    local_run, remote_run = (
        pen.write(1, submit(group=DEPLOY)),
        pen.write(3, submit(group=DEPLOY), parents=[pen.entries[3]]),
    )
    taken = pen.write(3, claim(run_of(remote_run)), parents=[remote_run])
    assert not of(stage.deliver_events(local_run), StartTask), "the claim has not settled yet"
    effects = untimed(stage.wait(0.2))
    effects += stage.deliver_events(remote_run, taken)
    ((_, op),) = stage.written(effects, Release)
    assert op.run == run_of(local_run)
    assert not of([*effects, *untimed(stage.wait(5))], StartTask)


def test_cancelled_run_of_an_offline_worker_frees_the_group() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    stage = ReplicaHarness(pen, 2)
    stage.connect(1, 3)
    stage.wait(5)
    first = pen.write(1, submit(spec("t", labels=("gpu",)), group=DEPLOY))
    claim_event = pen.write(3, claim(run_of(first)))
    newer = pen.write(1, submit(group=PREEMPTING))
    cancel = pen.write(1, Cancel(run_of(first), "newer"))
    assert not of(stage.deliver_events(first, claim_event, newer, cancel), StartTask)
    stage.disconnect(3)
    after, start = stage.wait_for(StartTask, 60)
    assert start.run == run_of(newer)
    assert after > LEASE_S
