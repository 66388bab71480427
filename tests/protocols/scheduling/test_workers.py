"""Tasks for workers: who is a candidate, which of several workers gets one, and what becomes of it when it leaves."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import Claim, Release, Submit
from coterie_protocols.effects import Effect, Reply, StartTask, StopTask
from coterie_protocols.errors import NotAllowed
from coterie_protocols.policy import Policy
from coterie_protocols.scheduling.workers import (
    SINGLETON_TAG_PREFIX,
    accepts_tags,
    build_worker_task,
    select_announced_tags,
)
from coterie_protocols.stimuli import PolicyChanged, TaskEnded, TaskResult, WorkerLeft, WorkerWaiting
from coterie_protocols.sync.message_encoding import decode_announcement_untrusted, encode_message
from coterie_protocols.sync.messages import ANNOUNCED_WORKERS_MAX
from protocols.building import Pen, run_of, submit
from protocols.play import LEASE_S, WORKERS
from protocols.stage import SCHEDULING, Stage, broadcasts, of, ranking, scheduling, untimed


def task(*tags: str, priority: float = 3.0) -> Submit:
    """A task for workers."""
    return replace(submit(build_worker_task(tags), priority=priority), event="task")


def ask(stage: Stage, worker: int, *tags: str) -> list[Effect]:
    """A worker asks for a task."""
    return stage.handle(WorkerWaiting(worker, worker, frozenset(tags)))


class House:
    """A founder who only submits, and three members who may have workers, one of them on the stage."""

    def __init__(self, *tags: str, rank: int = 0) -> None:
        self.pen = pen = Pen()
        for member in WORKERS:
            pen.join(member)
        before = list(pen.events)
        self.submission = pen.write(1, task(*tags))
        self.run = run_of(self.submission)
        self.ranking = ranking(pen, self.submission, WORKERS, "task")
        self.stage = Stage(pen, self.ranking[rank], known=before)
        self.others = [member for member in self.ranking if member != self.ranking[rank]]
        self.stage.connect(*self.others)
        self.stage.wait(5.0)


def alone(slots: int = 2) -> Stage:
    """A coterie of one."""
    return Stage(Pen(), 1, scheduling(slots=slots))


def started(effects: list[Effect]) -> list[int | None]:
    """The workers that get a task."""
    return [start.worker for start in of(effects, StartTask)]


@pytest.mark.parametrize(
    ("offered", "wanted", "fits"),
    [
        ("", "", True),
        ("gpu", "gpu", True),
        ("gpu linux", "gpu", True),
        ("gpu", "gpu linux", False),
        ("", "gpu", False),
        ("gpu", "", False),
    ],
)
def test_a_worker_takes_tasks_whose_tags_it_names_all(offered: str, wanted: str, fits: bool) -> None:
    assert accepts_tags(frozenset(offered.split()), frozenset(wanted.split())) is fits


def test_a_task_waits_for_a_worker_and_takes_no_slot() -> None:
    stage = alone(slots=0)
    _, effects = stage.handle_submission(task("GPU"))
    assert not started(effects)
    assert not started(ask(stage, 1, "browser"))
    assert started(ask(stage, 2, "gpu")) == [2]
    assert stage.replica.scheduler.claimer.count_free_slots()[stage.peer] == 0, "and not less"
    assert not stage.replica.scheduler.claimer.workers


def test_a_waiting_worker_gets_a_task_at_once_and_each_worker_what_fits_it() -> None:
    stage = alone()
    ask(stage, 1, "browser")
    ask(stage, 2, "gpu", "linux")
    ask(stage, 3, "gpu")
    assert started(stage.handle_submission(task("gpu"))[1]) == [2]
    assert started(stage.handle_submission(task("gpu"))[1]) == [3]
    assert started(stage.handle_submission(task("gpu"))[1]) == [], "both have theirs"
    assert started(stage.handle_submission(task("browser"))[1]) == [1]


def test_jobs_and_workers_do_not_wait_for_each_other() -> None:
    stage = alone(slots=1)
    ask(stage, 1)
    assert started(stage.handle_submission(submit())[1]) == [None]
    assert started(stage.handle_submission(task())[1]) == [1]
    assert not of(stage.handle_submission(submit())[1], StartTask), "its one slot is taken"


def test_a_workflow_whose_job_names_the_label_of_workers_is_no_task_for_them() -> None:
    stage = alone()
    ask(stage, 1)
    assert not of(stage.handle_submission(submit(build_worker_task(())))[1], StartTask)


def test_the_most_urgent_task_comes_first_whatever_its_tags() -> None:
    stage = alone()
    stage.handle_submission(task("gpu", priority=5.0))
    run, _ = stage.handle_submission(task("linux", priority=1.0))
    (start,) = of(ask(stage, 1, "gpu", "linux"), StartTask)
    assert start.run == run


def test_only_members_with_a_waiting_worker_are_candidates() -> None:
    house = House("gpu", rank=2)
    stage = house.stage
    ask(stage, 1, "gpu")
    assert started(stage.hear(house.submission)) == [1], "nobody nearer has a worker that fits"


def test_a_task_is_left_to_nearer_members_whose_workers_wait() -> None:
    house = House("gpu", rank=2)
    stage = house.stage
    ask(stage, 1, "gpu")
    stage.announce(house.ranking[0], workers=(("gpu", "linux"),), slots=0)
    stage.announce(house.ranking[1], workers=(("browser",),))
    assert not started(stage.hear(house.submission))
    at, start = stage.wait_for(StartTask)
    assert (at, start.worker) == (pytest.approx(SCHEDULING.stagger_s), 1)


def test_members_whose_workers_are_busy_take_different_tasks_from_one_queue() -> None:
    house = House(rank=2)
    stage, other = house.stage, house.others[0]
    stage.announce(other, busy_workers=((),))
    queue = [house.submission, *(house.pen.write(1, task()) for _ in range(12))]
    stage.hear(*queue)
    stage.wait(5.0)
    mine = {run_of(each) for each in queue if ranking(house.pen, each, (stage.me, other), "task")[0] == stage.me}
    assert 0 < len(mine) < len(queue)
    given = [of(ask(stage, worker), StartTask)[0].run for worker in range(len(queue))]
    assert set(given[: len(mine)]) == mine, "then it helps out"


def test_a_busy_worker_is_told_apart_from_one_that_waits() -> None:
    house = House()
    stage = house.stage
    stage.hear(house.submission)
    effects = [*ask(stage, 1), *ask(stage, 2, "gpu"), *untimed(stage.wait(1.0))]
    assert (broadcasts(effects)[-1].workers, broadcasts(effects)[-1].busy_workers) == ((("gpu",),), ((),))


def test_a_worker_that_leaves_gets_nothing_more() -> None:
    stage = alone()
    ask(stage, 1)
    stage.handle(WorkerLeft(1))
    assert not of(stage.handle_submission(task())[1], StartTask)


def test_a_worker_that_leaves_before_its_claim_has_settled_gives_the_task_back() -> None:
    house = House()
    stage = house.stage
    ask(stage, 1)
    stage.disconnect(house.others[0])  # others may see something else now: claims take a moment to settle
    assert not started(stage.hear(house.submission))
    (held,) = stage.replica.scheduler.held.values()
    assert held.worker == 1
    effects = stage.handle(WorkerLeft(1))
    assert [op.reason for _, op in stage.written(effects, Release)] == ["the worker has disconnected"]
    assert not of(effects, StopTask), "nothing of it runs"
    assert started(ask(stage, 2)) or started(untimed(stage.wait(5.0))) == [2]


def test_a_task_that_a_lost_member_held_goes_to_the_next_worker() -> None:
    house = House()
    stage, holder = house.stage, house.others[0]
    theirs = house.pen.write(holder, Claim(house.run, "task", 1, None, {}), parents=[house.submission])
    stage.hear(house.submission, theirs)
    ask(stage, 1)
    at, start = stage.wait_for(StartTask)
    assert (round(at, 3), start.attempt, start.worker) == (1.25 * LEASE_S, 2, 1)


def test_a_result_ends_the_task_and_a_task_given_back_goes_to_the_next_worker() -> None:
    stage = alone()
    run, _ = stage.handle_submission(task())
    (first,) = of(ask(stage, 1), StartTask)
    stage.handle(TaskEnded(run, "task", first.claim, None, "the worker has died"))
    (second,) = of(ask(stage, 2), StartTask)
    assert second.attempt == 2
    stage.handle(TaskEnded(run, "task", second.claim, TaskResult("success", {"output": "1"})))
    assert not of(ask(stage, 3), StartTask)
    found = stage.replica.state.run(run)
    assert found is not None
    assert found.get_status(stage.replica.state.authority) == "success"


@pytest.mark.parametrize("restarted", [False, True])
def test_a_task_that_is_to_begin_at_most_once_fails_with_its_worker(restarted: bool) -> None:
    stage = alone()
    run, _ = stage.handle_submission(replace(task(), guarantee="at-most-once"))
    ask(stage, 1)
    _, start = stage.wait_for(StartTask)
    if restarted:
        stage = Stage(stage.pen, 1)
    else:
        stage.handle(TaskEnded(run, "task", start.claim, None, "its worker has ended"))
    assert not of(ask(stage, 2), StartTask)
    found = stage.replica.state.run(run)
    assert found is not None
    view = found.get_view("task", stage.replica.state.authority)
    assert (view.status, view.reason.split("; ")[1]) == ("failure", "not retried because the task is at-most-once")


def test_who_may_not_work_has_no_workers() -> None:
    pen = Pen()
    pen.join(2, "submit")
    stage = Stage(pen, 2)
    (answer,) = of(ask(stage, 1), Reply)
    assert isinstance(answer.error, NotAllowed)
    assert not of(stage.handle_submission(task())[1], StartTask)


def test_a_policy_judges_only_who_submits_a_task_for_workers_and_no_duty() -> None:
    stage = alone()
    stage.handle(PolicyChanged(Policy(repositories=("github.com/me/it",), labels=("gpu",), network="none")))
    ask(stage, 1)
    assert started(stage.handle_submission(task())[1]) == [1]
    stage.handle(PolicyChanged(Policy(events=("push",))))
    ask(stage, 2)
    assert not started(stage.handle_submission(task())[1])
    ask(stage, 3, SINGLETON_TAG_PREFIX + "poll")
    assert started(stage.handle_submission(task(SINGLETON_TAG_PREFIX + "poll"))[1]) == [3]


def test_others_hear_which_workers_wait() -> None:
    house = House()
    stage = house.stage
    effects = [*ask(stage, 1, "gpu"), *ask(stage, 2, "gpu"), *ask(stage, 3), *untimed(stage.wait(1.0))]
    assert broadcasts(effects)[-1].workers == ((), ("gpu",))
    effects = [*stage.handle(WorkerLeft(3)), *untimed(stage.wait(1.0))]
    assert (broadcasts(effects)[-1].workers, broadcasts(effects)[-1].busy_workers) == ((("gpu",),), ((),))
    assert broadcasts(untimed(stage.wait(30.0)))[-1].busy_workers == (), "it has not come back"


def test_an_announcement_has_room_for_many_workers_and_shows_no_more() -> None:
    free, busy = select_announced_tags(
        ({f"{number:04}", "x" * 20} for number in range(8)), ({str(number)} for number in range(99))
    )
    assert len(free) == 8
    assert 10 < len(busy) <= ANNOUNCED_WORKERS_MAX
    house = House()
    (first, *_) = broadcasts(ask(house.stage, 1, "gpu") + untimed(house.stage.wait(1.0)))
    told = replace(first, workers=free, busy_workers=busy)
    assert decode_announcement_untrusted(encode_message(told)) == told
