"""A deferred task gives its place to the cells that its accepted result names."""

from coterie_protocols.clock.ops import TASKS_MAX, Done, Expand, TaskSpec
from coterie_protocols.effects import StartTask
from coterie_protocols.scheduling.task_graph import expand_tasks
from coterie_protocols.stimuli import TaskEnded, TaskResult
from protocols.building import Pen, claim, done, expand, run_of, spec, submit
from protocols.play import Play
from protocols.scheduling.test_state import observe
from protocols.stage import of

DEFERRED = (spec("list"), spec("test", "list", deferred=True), spec("report", "test"))


def test_a_cell_belongs_to_the_job_that_it_stands_for() -> None:
    place = spec("test", "list", deferred=True, conditional=True)
    wrong = spec("test (1)", "report", job="other", labels=("arm",), fail_fast=True, max_parallel=2, deferred=True)
    placed = expand_tasks([spec("list"), place], {"test": (wrong,)})
    assert placed.tasks[1] == spec(
        "test (1)", "list", job="test", labels=("arm",), fail_fast=True, max_parallel=2, conditional=True
    )


def test_too_many_cells_are_refused() -> None:
    cells = tuple(spec(f"test ({number})") for number in range(TASKS_MAX))
    placed = expand_tasks([spec("list"), spec("test", deferred=True)], {"test": cells})
    assert len(placed.tasks) == 2
    assert "--placement run" in placed.errors["test"]


def test_dependents_wait_for_the_cells() -> None:
    pen = Pen()
    submission = pen.write(1, submit(*DEFERRED))
    run = run_of(submission)
    for task in ("list", "test"):
        at = pen.write(1, claim(run, task))
        cells = [spec(f"test ({name})", fail_fast=True) for name in "ab"]
        ops = [expand(run, at, *cells, task=task)] if task == "test" else []
        pen.write(1, *ops, done(run, at, task=task))
    state = observe(pen).state
    view = {task: state.runs[0].get_view(task, state.authority) for task in state.runs[0].specs}
    assert list(view) == ["list", "test (a)", "test (b)", "report"]
    assert [each.ready for each in view.values()] == [False, True, True, False]
    assert state.runs[0].get_status(state.authority) == "running"
    pen.write(1, done(run, pen.write(1, claim(run, "test (b)")), "failure", task="test (b)"))
    state = observe(pen).state
    view = {task: state.runs[0].get_view(task, state.authority) for task in state.runs[0].specs}
    assert [each.status for each in view.values()] == ["success", "cancelled", "failure", "skipped"]


def test_a_better_claim_that_turns_up_late_brings_its_own_cells() -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3)
    submission = pen.write(1, submit(spec("t", deferred=True)))
    run = run_of(submission)
    claims = [pen.write(number, claim(run), parents=[submission]) for number in (2, 3)]
    for number, at in zip((2, 3), claims, strict=True):
        pen.write(number, expand(run, at, spec(f"t ({number})")), done(run, at), parents=[at])
    first, second = pen.events[-2:]
    state = observe(pen, [event for event in pen.events if event is not second]).state
    assert list(state.runs[0].specs) == ["t (2)"]
    state = observe(pen, [event for event in pen.events if event is not first]).state
    assert list(state.runs[0].specs) == ["t (3)"]
    (cell,) = observe(pen).state.runs[0].specs
    orders = [each.order for each in state.runs[0].get_claims("t")]
    assert cell == f"t ({2 + orders.index(min(orders))})"


def test_the_cells_and_the_result_are_told_together() -> None:
    play = Play(spec("t", deferred=True), spec("after", "t"), present=())
    (start,) = of(play.begin(), StartTask)
    cells: tuple[TaskSpec, ...] = (spec("t (1)", job="t"), spec("t (2)", job="t"))
    effects = play.stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("success", combinations=cells)))
    (expanded,), (ended,) = play.stage.written(effects, Expand), play.stage.written(effects, Done)
    assert expanded[0] is ended[0]
    assert {(each.task, each.job) for each in of(effects, StartTask)} == {("t (1)", "t"), ("t (2)", "t")}


def test_cells_that_nobody_could_take_in_fail_the_job_and_say_why() -> None:
    play = Play(spec("t", deferred=True), present=())
    (start,) = of(play.begin(), StartTask)
    cells = tuple(spec(f"t ({number})", labels=(f"{number}" * 90,)) for number in range(TASKS_MAX))
    effects = play.stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("success", combinations=cells)))
    ((_, ended),) = play.stage.written(effects, Done)
    assert ended.status == "failure"
    assert "--placement run" in ended.reason
