"""Tests for worker tasks: which members are candidates, which worker gets a task, and what happens if it leaves."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import Claim, Release, Submit
from coterie_protocols.effects import Effect, Reply, StartTask, StopTask
from coterie_protocols.errors import NotAllowed
from coterie_protocols.policy import Policy
from coterie_protocols.scheduling.claims.workers import (
    SINGLETON_TAG_PREFIX,
    accepts_tags,
    build_worker_task,
    select_announced_tags,
)
from coterie_protocols.stimuli import PolicyChanged, TaskEnded, TaskResult, WorkerLeft, WorkerWaiting
from coterie_protocols.sync.message_encoding import decode_announcement_untrusted, encode_message
from coterie_protocols.sync.messages import ANNOUNCED_WORKERS_MAX
from protocols.builders import EventBuilder, run_of, submit
from protocols.replica_harness import SCHEDULING, ReplicaHarness, broadcasts, of, ranking, scheduling, untimed
from protocols.scheduler_scenario import LEASE_S, WORKERS


def task(*tags: str, priority: float = 3.0) -> Submit:
    """Build the submission of a worker task."""
    return replace(submit(build_worker_task(tags), priority=priority), event="task")


def request_task(stage: ReplicaHarness, worker: int, *tags: str) -> list[Effect]:
    """Request a task as a worker."""
    return stage.handle(WorkerWaiting(worker, worker, frozenset(tags)))


class WorkerHarness:
    """A founder that only submits, and three members that can have workers, one of which is under test."""

    def __init__(self, *tags: str, rank: int = 0) -> None:
        self.pen = pen = EventBuilder()
        for member in WORKERS:
            pen.join(member)
        before = list(pen.events)
        self.submission = pen.write(1, task(*tags))
        self.run = run_of(self.submission)
        self.ranking = ranking(pen, self.submission, WORKERS, "task")
        self.stage = ReplicaHarness(pen, self.ranking[rank], known=before)
        self.others = [member for member in self.ranking if member != self.ranking[rank]]
        self.stage.connect(*self.others)
        self.stage.wait(5.0)


def make_single_member(slots: int = 2) -> ReplicaHarness:
    """Return the harness for a single-member coterie."""
    return ReplicaHarness(EventBuilder(), 1, scheduling(slots=slots))


def started(effects: list[Effect]) -> list[int | None]:
    """Return the workers that were assigned a task."""
    return [start.worker for start in of(effects, StartTask)]


@pytest.mark.parametrize(
    ("offered", "required", "fits"),
    [
        ("", "", True),
        ("gpu", "gpu", True),
        ("gpu linux", "gpu", True),
        ("gpu", "gpu linux", False),
        ("", "gpu", False),
        ("gpu", "", False),
    ],
)
def test_worker_must_have_all_tags_of_a_task(offered: str, required: str, fits: bool) -> None:
    assert accepts_tags(frozenset(offered.split()), frozenset(required.split())) is fits


def test_a_task_waits_for_a_worker_and_takes_no_slot() -> None:
    stage = make_single_member(slots=0)
    _, effects = stage.handle_submission(task("GPU"))
    assert not started(effects)
    assert not started(request_task(stage, 1, "browser"))
    assert started(request_task(stage, 2, "gpu")) == [2]
    assert stage.replica.scheduler.claimer.count_free_slots()[stage.peer] == 0, "free slots must not go negative"
    assert not stage.replica.scheduler.claimer.workers


def test_waiting_workers_get_matching_tasks_immediately() -> None:
    stage = make_single_member()
    request_task(stage, 1, "browser")
    request_task(stage, 2, "gpu", "linux")
    request_task(stage, 3, "gpu")
    assert started(stage.handle_submission(task("gpu"))[1]) == [2]
    assert started(stage.handle_submission(task("gpu"))[1]) == [3]
    assert started(stage.handle_submission(task("gpu"))[1]) == [], "both workers are busy"
    assert started(stage.handle_submission(task("browser"))[1]) == [1]


def test_jobs_and_workers_do_not_wait_for_each_other() -> None:
    stage = make_single_member(slots=1)
    request_task(stage, 1)
    assert started(stage.handle_submission(submit())[1]) == [None]
    assert started(stage.handle_submission(task())[1]) == [1]
    assert not of(stage.handle_submission(submit())[1], StartTask), "its one slot is taken"


def test_workflow_job_with_the_worker_label_is_not_a_worker_task() -> None:
    stage = make_single_member()
    request_task(stage, 1)
    assert not of(stage.handle_submission(submit(build_worker_task(())))[1], StartTask)


def test_the_most_urgent_task_comes_first_whatever_its_tags() -> None:
    stage = make_single_member()
    stage.handle_submission(task("gpu", priority=5.0))
    run, _ = stage.handle_submission(task("linux", priority=1.0))
    (start,) = of(request_task(stage, 1, "gpu", "linux"), StartTask)
    assert start.run == run


def test_only_members_with_a_waiting_worker_are_candidates() -> None:
    harness = WorkerHarness("gpu", rank=2)
    stage = harness.stage
    request_task(stage, 1, "gpu")
    assert started(stage.deliver_events(harness.submission)) == [1], "no nearer peer has a matching worker"


def test_task_is_left_to_nearer_members_with_waiting_workers() -> None:
    harness = WorkerHarness("gpu", rank=2)
    stage = harness.stage
    request_task(stage, 1, "gpu")
    stage.announce(harness.ranking[0], workers=(("gpu", "linux"),), slots=0)
    stage.announce(harness.ranking[1], workers=(("browser",),))
    assert not started(stage.deliver_events(harness.submission))
    at, start = stage.wait_for(StartTask)
    assert (at, start.worker) == (pytest.approx(SCHEDULING.stagger_s), 1)


def test_members_whose_workers_are_busy_take_different_tasks_from_one_queue() -> None:
    harness = WorkerHarness(rank=2)
    stage, other = harness.stage, harness.others[0]
    stage.announce(other, busy_workers=((),))
    queue = [harness.submission, *(harness.pen.write(1, task()) for _ in range(12))]
    stage.deliver_events(*queue)
    stage.wait(5.0)
    nearest_runs = {
        run_of(submission)
        for submission in queue
        if ranking(harness.pen, submission, (stage.me, other), "task")[0] == stage.me
    }
    assert 0 < len(nearest_runs) < len(queue)
    assigned = [of(request_task(stage, worker), StartTask)[0].run for worker in range(len(queue))]
    assert set(assigned[: len(nearest_runs)]) == nearest_runs, "the nearest tasks come first"


def test_busy_and_waiting_workers_are_announced_separately() -> None:
    harness = WorkerHarness()
    stage = harness.stage
    stage.deliver_events(harness.submission)
    effects = [*request_task(stage, 1), *request_task(stage, 2, "gpu"), *untimed(stage.wait(1.0))]
    assert (broadcasts(effects)[-1].workers, broadcasts(effects)[-1].busy_workers) == ((("gpu",),), ((),))


def test_a_worker_that_leaves_gets_nothing_more() -> None:
    stage = make_single_member()
    request_task(stage, 1)
    stage.handle(WorkerLeft(1))
    assert not of(stage.handle_submission(task())[1], StartTask)


def test_unsettled_claim_is_released_when_its_worker_leaves() -> None:
    harness = WorkerHarness()
    stage = harness.stage
    request_task(stage, 1)
    stage.disconnect(harness.others[0])  # after a presence change, claims must settle before they start
    assert not started(stage.deliver_events(harness.submission))
    (held,) = stage.replica.scheduler.held.values()
    assert held.worker == 1
    effects = stage.handle(WorkerLeft(1))
    assert [op.reason for _, op in stage.written(effects, Release)] == ["the worker has disconnected"]
    assert not of(effects, StopTask), "the task never started"
    assert started(request_task(stage, 2)) or started(untimed(stage.wait(5.0))) == [2]


def test_task_of_an_offline_member_goes_to_the_next_worker() -> None:
    harness = WorkerHarness()
    stage, holder = harness.stage, harness.others[0]
    other_claim = harness.pen.write(holder, Claim(harness.run, "task", 1, None, {}), parents=[harness.submission])
    stage.deliver_events(harness.submission, other_claim)
    request_task(stage, 1)
    at, start = stage.wait_for(StartTask)
    assert (round(at, 3), start.attempt, start.worker) == (1.25 * LEASE_S, 2, 1)


def test_released_task_goes_to_the_next_worker_and_a_result_ends_it() -> None:
    stage = make_single_member()
    run, _ = stage.handle_submission(task())
    (first,) = of(request_task(stage, 1), StartTask)
    stage.handle(TaskEnded(run, "task", first.claim, None, "the worker has died"))
    (second,) = of(request_task(stage, 2), StartTask)
    assert second.attempt == 2
    stage.handle(TaskEnded(run, "task", second.claim, TaskResult("success", {"output": "1"})))
    assert not of(request_task(stage, 3), StartTask)
    run_state = stage.replica.state.run(run)
    assert run_state is not None
    assert run_state.get_status(stage.replica.state.authority) == "success"


@pytest.mark.parametrize("restarted", [False, True])
def test_at_most_once_task_fails_with_its_worker(restarted: bool) -> None:
    stage = make_single_member()
    run, _ = stage.handle_submission(replace(task(), guarantee="at-most-once"))
    [start] = of(request_task(stage, 1), StartTask)
    if restarted:
        stage = ReplicaHarness(stage.pen, 1)
    else:
        stage.handle(TaskEnded(run, "task", start.claim, None, "its worker has ended"))
    assert not of(request_task(stage, 2), StartTask)
    run_state = stage.replica.state.run(run)
    assert run_state is not None
    view = run_state.get_view("task", stage.replica.state.authority)
    assert (view.status, view.reason.split("; ")[1]) == ("failure", "not retried because it may start at most once")


def test_workers_require_the_work_role() -> None:
    pen = EventBuilder()
    pen.join(2, "submit")
    stage = ReplicaHarness(pen, 2)
    (reply,) = of(request_task(stage, 1), Reply)
    assert isinstance(reply.error, NotAllowed)
    assert not of(stage.handle_submission(task())[1], StartTask)


def test_policy_checks_only_the_origin_of_worker_tasks_and_exempts_singleton_tasks() -> None:
    stage = make_single_member()
    stage.handle(PolicyChanged(Policy(repositories=("github.com/me/it",), labels=("gpu",), network="none")))
    request_task(stage, 1)
    assert started(stage.handle_submission(task())[1]) == [1]
    stage.handle(PolicyChanged(Policy(events=("push",))))
    request_task(stage, 2)
    assert not started(stage.handle_submission(task())[1])
    request_task(stage, 3, SINGLETON_TAG_PREFIX + "poll")
    assert started(stage.handle_submission(task(SINGLETON_TAG_PREFIX + "poll"))[1]) == [3]


def test_waiting_workers_are_announced() -> None:
    harness = WorkerHarness()
    stage = harness.stage
    effects = [
        *request_task(stage, 1, "gpu"),
        *request_task(stage, 2, "gpu"),
        *request_task(stage, 3),
        *untimed(stage.wait(1.0)),
    ]
    assert broadcasts(effects)[-1].workers == ((), ("gpu",))
    effects = [*stage.handle(WorkerLeft(3)), *untimed(stage.wait(1.0))]
    assert (broadcasts(effects)[-1].workers, broadcasts(effects)[-1].busy_workers) == ((("gpu",),), ((),))
    assert broadcasts(untimed(stage.wait(30.0)))[-1].busy_workers == (), "the worker has not returned"


def test_announced_workers_are_limited() -> None:
    free, busy = select_announced_tags(
        ({f"{number:04}", "x" * 20} for number in range(8)), ({str(number)} for number in range(99))
    )
    assert len(free) == 8
    assert 10 < len(busy) <= ANNOUNCED_WORKERS_MAX
    harness = WorkerHarness()
    (first, *_) = broadcasts(request_task(harness.stage, 1, "gpu") + untimed(harness.stage.wait(1.0)))
    announcement = replace(first, workers=free, busy_workers=busy)
    assert decode_announcement_untrusted(encode_message(announcement)) == announcement
