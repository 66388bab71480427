"""Tests that a deferred task is replaced by the matrix tasks of its accepted result."""

from coterie_protocols.clock.ops import TASKS_MAX, Done, Expand, TaskSpec
from coterie_protocols.effects import StartTask
from coterie_protocols.scheduling.tasks.task_graph import EXPANSION_DEPTH_MAX, TaskGraph, expand_tasks
from coterie_protocols.stimuli import TaskEnded, TaskResult
from protocols.builders import EventBuilder, claim, done, expand, run_of, spec, submit
from protocols.replica_harness import of
from protocols.scheduler_scenario import SchedulerScenario
from protocols.scheduling.test_state import observe

DEFERRED = (spec("list"), spec("test", "list", deferred=True), spec("report", "test"))


def test_matrix_task_inherits_the_job_of_its_placeholder() -> None:
    placeholder = spec("test", "list", deferred=True, conditional=True)
    wrong = spec("test (1)", "report", job="other", labels=("arm",), fail_fast=True, max_parallel=2, deferred=True)
    placed = expand_tasks([spec("list"), placeholder], lambda _: (wrong,))
    assert placed.tasks[1] == spec(
        "test (1)", "list", job="test", labels=("arm",), fail_fast=True, max_parallel=2, conditional=True
    )


def test_rejects_too_many_matrix_tasks() -> None:
    combinations = tuple(spec(f"test ({number})") for number in range(TASKS_MAX))
    placed = expand_tasks([spec("list"), spec("test", deferred=True)], lambda _: combinations)
    assert len(placed.tasks) == 2
    assert "--placement run" in placed.errors["test"]


def test_dependents_wait_for_the_matrix_tasks() -> None:
    pen = EventBuilder()
    submission = pen.write(1, submit(*DEFERRED))
    run = run_of(submission)
    for task in ("list", "test"):
        claim_event = pen.write(1, claim(run, task))
        combinations = [spec(f"test ({name})", fail_fast=True) for name in "ab"]
        ops = [expand(run, claim_event, *combinations, task=task)] if task == "test" else []
        pen.write(1, *ops, done(run, claim_event, task=task))
    state = observe(pen).state
    view = {task: state.runs[0].get_view(task, state.authority) for task in state.runs[0].specs}
    assert list(view) == ["list", "test (a)", "test (b)", "report"]
    assert [item.ready for item in view.values()] == [False, True, True, False]
    assert state.runs[0].get_status(state.authority) == "running"
    pen.write(1, done(run, pen.write(1, claim(run, "test (b)")), "failure", task="test (b)"))
    state = observe(pen).state
    view = {task: state.runs[0].get_view(task, state.authority) for task in state.runs[0].specs}
    assert [item.status for item in view.values()] == ["success", "cancelled", "failure", "skipped"]


def test_late_winning_claim_brings_its_own_matrix_tasks() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    submission = pen.write(1, submit(spec("t", deferred=True)))
    run = run_of(submission)
    claims = [pen.write(number, claim(run), parents=[submission]) for number in (2, 3)]
    for number, claim_event in zip((2, 3), claims, strict=True):
        pen.write(
            number, expand(run, claim_event, spec(f"t ({number})")), done(run, claim_event), parents=[claim_event]
        )
    first, second = pen.events[-2:]
    state = observe(pen, [event for event in pen.events if event is not second]).state
    assert list(state.runs[0].specs) == ["t (2)"]
    state = observe(pen, [event for event in pen.events if event is not first]).state
    assert list(state.runs[0].specs) == ["t (3)"]
    (combination,) = observe(pen).state.runs[0].specs
    orders = [item.order for item in state.runs[0].get_claims("t")]
    assert combination == f"t ({2 + orders.index(min(orders))})"


def test_expansion_and_result_share_one_event() -> None:
    play = SchedulerScenario(spec("t", deferred=True), spec("after", "t"), present=())
    (start,) = of(play.begin(), StartTask)
    combinations: tuple[TaskSpec, ...] = (spec("t (1)", job="t"), spec("t (2)", job="t"))
    effects = play.stage.handle(
        TaskEnded(start.run, "t", start.claim, TaskResult("success", combinations=combinations))
    )
    (expanded,), (ended,) = play.stage.written(effects, Expand), play.stage.written(effects, Done)
    assert expanded[0] is ended[0]
    assert {(item.task, item.job) for item in of(effects, StartTask)} == {("t (1)", "t"), ("t (2)", "t")}


def test_oversized_expansion_fails_the_job_with_a_reason() -> None:
    play = SchedulerScenario(spec("t", deferred=True), present=())
    (start,) = of(play.begin(), StartTask)
    combinations = tuple(spec(f"t ({number})", labels=(f"{number}" * 90,)) for number in range(TASKS_MAX))
    effects = play.stage.handle(
        TaskEnded(start.run, "t", start.claim, TaskResult("success", combinations=combinations))
    )
    ((_, ended),) = play.stage.written(effects, Done)
    assert ended.status == "failure"
    assert "--placement run" in ended.reason


def test_hostile_expansions_cannot_break_the_graph() -> None:
    """Each expansion nests another one, drops the job that `after` needs, and names tasks that do not exist."""

    def expand(task: str) -> tuple[TaskSpec, ...]:
        return (TaskSpec(f"{task}+", "other", ("after", "missing", f"{task}+"), (), deferred=True, role="open"),)

    tasks = [
        TaskSpec("call (...)", "call", (), (), deferred=True, role="nested"),
        TaskSpec("after", "after", ("call",), ()),
    ]
    expanded = expand_tasks(tasks, expand)
    graph = TaskGraph(expanded.tasks, expanded.combinations)
    assert graph.needs == {"call (...)" + "+" * EXPANSION_DEPTH_MAX: (), "after": ()}
