"""A run again: what runs, what is kept, and that nobody ever sees kept tasks open."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import Claim, Done, Rerun, Role, RunId, Status, Submit, TaskSpec
from coterie_protocols.effects import Broadcast, StartTask
from coterie_protocols.results import expand_with_dependents
from coterie_protocols.scheduling.reruns import build_rerun_specs, get_next_attempt, select_tasks_to_rerun
from coterie_protocols.scheduling.run import Run
from protocols.building import Pen, claim, done, expand, run_of, spec, submit
from protocols.stage import Stage, broadcasts, of, scheduling, untimed

TASKS = (
    spec("build"),
    spec("lint"),
    spec("test (a)", "build", job="test", fail_fast=True),
    spec("test (b)", "build", job="test", fail_fast=True),
    spec("report", "test", conditional=True),
    spec("ship", "report", "lint"),
)
ENDS: dict[str, Status] = {
    "build": "success",
    "lint": "success",
    "test (a)": "failure",
    "test (b)": "success",
    "report": "success",
    "ship": "success",
}


def ended_run(pen: Pen, *tasks: TaskSpec, ends: dict[str, Status] = ENDS, worker: int = 2, retries: int = 0) -> RunId:
    """A run that one worker brought to its end."""
    run = run_of(pen.write(1, submit(*(tasks or TASKS), retries=retries)))
    for task, status in ends.items():
        before = None
        for attempt in range(1, retries + 2 if status == "failure" else 2):
            before = pen.write(worker, claim(run, task, attempt, before))
            pen.write(worker, done(run, before, status, task=task, attempt=attempt))
    return run


def rerun_of(stage: Stage, run: RunId, **which: object) -> tuple[Run, Submit]:
    """The run as the stage knows it, and the submission that repeats it."""
    before = stage.replica.state.run(run)
    assert before is not None
    assert before.submission is not None
    rerun = Rerun(run, get_next_attempt(before, stage.replica.state), **which)  # type: ignore[arg-type]
    tasks = build_rerun_specs(before.submission.op.tasks, before, rerun, stage.replica.state.authority)
    return before, replace(before.submission.op, tasks=tasks, rerun=rerun)


def coterie(*roles: tuple[Role, ...]) -> Pen:
    """A founder, and a member with each of the roles."""
    pen = Pen()
    for number, each in enumerate(roles, 2):
        pen.join(number, *each)
    return pen


def started(effects: Sequence[object]) -> set[str]:
    """The tasks that began to run."""
    return {effect.task for effect in effects if isinstance(effect, StartTask)}


def test_all_that_depends_on_a_thing_runs_with_it() -> None:
    dependents = {"a": ("b",), "b": ("c", "d"), "d": ("b",)}
    assert expand_with_dependents(["a"], lambda each: dependents.get(each, ())) == {"a", "b", "c", "d"}
    assert expand_with_dependents([], lambda each: ()) == set()


@pytest.mark.parametrize(
    ("which", "expected"),
    [
        ({}, set(ENDS)),
        ({"failed": True}, {"test (a)", "report", "ship"}),
        ({"job": "test (b)"}, {"test (b)", "report", "ship"}),
        ({"job": "test"}, {"test (a)", "test (b)", "report", "ship"}),
        ({"job": "lint"}, {"lint", "ship"}),
    ],
)
def test_what_runs_again(which: dict[str, object], expected: set[str]) -> None:
    pen = coterie(("submit", "work"))
    stage = Stage(pen, 1, scheduling(slots=0), known=None)
    run = ended_run(pen)
    stage.learn(*pen.events)
    before, op = rerun_of(stage, run, **which)
    assert op.rerun is not None
    assert select_tasks_to_rerun(before, op.rerun, stage.replica.state.authority) == expected


def test_only_what_failed_runs_again_and_the_rest_keeps_its_results() -> None:
    pen = coterie(("submit", "work"))
    run = ended_run(pen)
    stage = Stage(pen, 1, scheduling(slots=10))
    again, effects = stage.handle_submission(rerun_of(stage, run, failed=True)[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"test (a)"}
    found = stage.replica.state.run(again)
    assert found is not None
    views = {task: found.get_view(task, stage.replica.state.authority) for task in found.specs}
    assert {task: view.status for task, view in views.items()} == {
        **dict.fromkeys(("build", "lint", "test (b)"), "success"),
        **dict.fromkeys(("test (a)", "report", "ship")),
    }
    assert views["build"].done is not None
    assert views["build"].done.op.outputs == {"made": "success"}


def test_one_cell_runs_again_though_its_sibling_stays_failed() -> None:
    pen = coterie(("submit", "work"))
    run = ended_run(pen, retries=2)
    stage = Stage(pen, 1, scheduling(slots=10))
    again, effects = stage.handle_submission(rerun_of(stage, run, job="test (b)")[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"test (b)"}
    found = stage.replica.state.run(again)
    assert found is not None
    assert found.get_view("test (a)", stage.replica.state.authority).status == "failure"


def test_a_matrix_that_came_from_needs_keeps_its_cells() -> None:
    pen = coterie(("submit", "work"))
    run = run_of(pen.write(1, submit(spec("plan"), spec("test (...)", "plan", job="test", deferred=True))))
    for task, cells in (("plan", ()), ("test (...)", (spec("test (1)"), spec("test (2)")))):
        held = pen.write(2, claim(run, task))
        pen.write(2, *([expand(run, held, *cells, task=task)] if cells else []), done(run, held, task=task))
    for task, status in (("test (1)", "failure"), ("test (2)", "success")):
        held = pen.write(2, claim(run, task))
        pen.write(2, done(run, held, status, task=task))  # type: ignore[arg-type]
    stage = Stage(pen, 1, scheduling(slots=10))
    again, effects = stage.handle_submission(rerun_of(stage, run, failed=True)[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"test (1)"}
    found = stage.replica.state.run(again)
    assert found is not None
    assert list(found.specs) == ["plan", "test (1)", "test (2)"]
    _, effects = stage.handle_submission(rerun_of(stage, run, job="plan")[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"plan"}


def test_a_matrix_that_was_refused_stays_so() -> None:
    pen = coterie(("submit", "work"))
    run = run_of(pen.write(1, submit(spec("lint"), spec("test (...)", job="test", deferred=True))))
    held = pen.write(2, claim(run, "test (...)"))
    pen.write(2, expand(run, held, spec("lint"), task="test (...)"), done(run, held, task="test (...)"))
    held = pen.write(2, claim(run, "lint"))
    pen.write(2, done(run, held, task="lint"))
    stage = Stage(pen, 1, scheduling(slots=10))
    again, effects = stage.handle_submission(rerun_of(stage, run, job="lint")[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"lint"}
    found = stage.replica.state.run(again)
    assert found is not None
    assert found.get_view("test (...)", stage.replica.state.authority).status == "failure"


def test_where_the_submitter_may_not_work_others_record_what_is_kept() -> None:
    pen = coterie(("submit",), ("submit", "work"))
    run = ended_run(pen, worker=3)
    author = Stage(pen, 2)
    again, effects = author.handle_submission(rerun_of(author, run, failed=True)[1])
    assert not author.written(effects, Claim)
    worker = Stage(pen, 3, scheduling(slots=2), settled=False)
    assert started(untimed(worker.wait(30.0))) == {"test (a)"}
    found = worker.replica.state.run(again)
    assert found is not None
    kept = {task for task in found.specs if found.get_task_state(task, worker.replica.state.authority).done}
    assert kept == {"build", "lint", "test (b)"}


@pytest.mark.parametrize("count", [3, 60])
def test_others_hear_of_a_rerun_together_with_all_that_it_keeps_or_not_at_all(count: int) -> None:
    pen = coterie(("submit", "work"))
    tasks = {f"t{number}": "success" for number in range(count)}
    run = ended_run(pen, *map(spec, [*tasks, "bad"]), ends={**tasks, "bad": "failure"})  # type: ignore[dict-item]
    stage = Stage(pen, 1, scheduling(slots=0))
    stage.connect(2)
    stage.wait(5.0)
    _, effects = stage.handle_submission(rerun_of(stage, run, failed=True)[1])
    effects += untimed(stage.wait(0.5))
    assert of(effects, Broadcast)
    shown = {event for each in broadcasts(effects) for event in each.events}
    written = {event.data for kind in (Submit, Claim, Done) for event, _ in stage.written(effects, kind)}  # type: ignore[type-var]
    assert shown in (written, set())
    assert bool(shown) == (count == 3)


def test_reruns_of_reruns_count_on() -> None:
    pen = coterie(("submit", "work"))
    run = ended_run(pen)
    stage = Stage(pen, 1, scheduling(slots=0))
    second, _ = stage.handle_submission(rerun_of(stage, run)[1])
    for repeated, attempt in ((second, 3), (run, 4)):
        op = rerun_of(stage, repeated)[1]
        assert op.rerun is not None
        assert op.rerun.attempt == attempt
        stage.handle_submission(op)


@pytest.mark.parametrize("spoilt", [None, 7, {}, {"run": "r" * 33, "attempt": 2}, {"run": "r", "attempt": 1}])
def test_what_older_peers_pass_over_makes_no_event_one_to_be_refused(spoilt: object) -> None:
    op = replace(submit(), rerun=Rerun(RunId("r"), 2, failed=True))
    value = op_to_value(op)
    assert parse_op_untrusted(value) == op
    assert parse_op_untrusted({**value, "rerun": spoilt}) == replace(op, rerun=None)
