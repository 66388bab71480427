"""Tests for reruns: which tasks run again, which results are reused, and that reused tasks never appear open."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import Claim, Done, Rerun, Role, RunId, Status, Submit, TaskSpec
from coterie_protocols.effects import Broadcast, StartTask
from coterie_protocols.results import expand_with_dependents
from coterie_protocols.scheduling.runs.reruns import build_rerun_specs, get_next_attempt, select_tasks_to_rerun
from coterie_protocols.scheduling.runs.run import Run
from protocols.builders import EventBuilder, claim, done, expand, run_of, spec, submit
from protocols.replica_harness import ReplicaHarness, broadcasts, of, scheduling, untimed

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


def ended_run(
    pen: EventBuilder, *tasks: TaskSpec, ends: dict[str, Status] = ENDS, worker: int = 2, retries: int = 0
) -> RunId:
    """Write a run that one worker has finished."""
    run = run_of(pen.write(1, submit(*(tasks or TASKS), retries=retries)))
    for task, status in ends.items():
        before = None
        for attempt in range(1, retries + 2 if status == "failure" else 2):
            before = pen.write(worker, claim(run, task, attempt, before))
            pen.write(worker, done(run, before, status, task=task, attempt=attempt))
    return run


def rerun_of(stage: ReplicaHarness, run: RunId, **which: object) -> tuple[Run, Submit]:
    """Return the original run and the submission that reruns it."""
    before = stage.replica.state.run(run)
    assert before is not None
    assert before.submission is not None
    rerun = Rerun(run, get_next_attempt(before, stage.replica.state), **which)  # type: ignore[arg-type]
    tasks = build_rerun_specs(before.submission.op.tasks, before, rerun, stage.replica.state.authority)
    return before, replace(before.submission.op, tasks=tasks, rerun=rerun)


def coterie(*roles: tuple[Role, ...]) -> EventBuilder:
    """Build a coterie with a founder and one member for each role set."""
    pen = EventBuilder()
    for number, item in enumerate(roles, 2):
        pen.join(number, *item)
    return pen


def started(effects: Sequence[object]) -> set[str]:
    """Return the tasks that started."""
    return {effect.task for effect in effects if isinstance(effect, StartTask)}


def test_dependents_are_included_transitively() -> None:
    dependents = {"a": ("b",), "b": ("c", "d"), "d": ("b",)}
    assert expand_with_dependents(["a"], lambda item: dependents.get(item, ())) == {"a", "b", "c", "d"}
    assert expand_with_dependents([], lambda item: ()) == set()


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
def test_selects_tasks_to_rerun(which: dict[str, object], expected: set[str]) -> None:
    pen = coterie(("submit", "work"))
    stage = ReplicaHarness(pen, 1, scheduling(slots=0), known=None)
    run = ended_run(pen)
    stage.sync_events(*pen.events)
    before, op = rerun_of(stage, run, **which)
    assert op.rerun is not None
    assert select_tasks_to_rerun(before, op.rerun, stage.replica.state.authority) == expected


def test_failed_tasks_rerun_and_others_keep_their_results() -> None:
    pen = coterie(("submit", "work"))
    run = ended_run(pen)
    stage = ReplicaHarness(pen, 1, scheduling(slots=10))
    again, effects = stage.handle_submission(rerun_of(stage, run, failed=True)[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"test (a)"}
    run_state = stage.replica.state.run(again)
    assert run_state is not None
    views = {task: run_state.get_view(task, stage.replica.state.authority) for task in run_state.specs}
    assert {task: view.status for task, view in views.items()} == {
        **dict.fromkeys(("build", "lint", "test (b)"), "success"),
        **dict.fromkeys(("test (a)", "report", "ship")),
    }
    assert views["build"].done is not None
    assert views["build"].done.op.outputs == {"made": "success"}


def test_one_matrix_job_reruns_while_its_sibling_stays_failed() -> None:
    pen = coterie(("submit", "work"))
    run = ended_run(pen, retries=2)
    stage = ReplicaHarness(pen, 1, scheduling(slots=10))
    again, effects = stage.handle_submission(rerun_of(stage, run, job="test (b)")[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"test (b)"}
    run_state = stage.replica.state.run(again)
    assert run_state is not None
    assert run_state.get_view("test (a)", stage.replica.state.authority).status == "failure"


def test_dynamic_matrix_keeps_its_combinations() -> None:
    pen = coterie(("submit", "work"))
    run = run_of(pen.write(1, submit(spec("plan"), spec("test (...)", "plan", job="test", deferred=True))))
    for task, combinations in (("plan", ()), ("test (...)", (spec("test (1)"), spec("test (2)")))):
        claim_event = pen.write(2, claim(run, task))
        pen.write(
            2,
            *([expand(run, claim_event, *combinations, task=task)] if combinations else []),
            done(run, claim_event, task=task),
        )
    for task, status in (("test (1)", "failure"), ("test (2)", "success")):
        claim_event = pen.write(2, claim(run, task))
        pen.write(2, done(run, claim_event, status, task=task))  # type: ignore[arg-type]
    stage = ReplicaHarness(pen, 1, scheduling(slots=10))
    again, effects = stage.handle_submission(rerun_of(stage, run, failed=True)[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"test (1)"}
    run_state = stage.replica.state.run(again)
    assert run_state is not None
    assert list(run_state.specs) == ["plan", "test (1)", "test (2)"]
    _, effects = stage.handle_submission(rerun_of(stage, run, job="plan")[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"plan"}


def test_rejected_matrix_stays_failed() -> None:
    pen = coterie(("submit", "work"))
    run = run_of(pen.write(1, submit(spec("lint"), spec("test (...)", job="test", deferred=True))))
    claim_event = pen.write(2, claim(run, "test (...)"))
    pen.write(2, expand(run, claim_event, spec("lint"), task="test (...)"), done(run, claim_event, task="test (...)"))
    claim_event = pen.write(2, claim(run, "lint"))
    pen.write(2, done(run, claim_event, task="lint"))
    stage = ReplicaHarness(pen, 1, scheduling(slots=10))
    again, effects = stage.handle_submission(rerun_of(stage, run, job="lint")[1])
    assert started([*effects, *untimed(stage.wait(30.0))]) == {"lint"}
    run_state = stage.replica.state.run(again)
    assert run_state is not None
    assert run_state.get_view("test (...)", stage.replica.state.authority).status == "failure"


def test_workers_record_reused_results_if_the_submitter_cannot_work() -> None:
    pen = coterie(("submit",), ("submit", "work"))
    run = ended_run(pen, worker=3)
    author = ReplicaHarness(pen, 2)
    again, effects = author.handle_submission(rerun_of(author, run, failed=True)[1])
    assert not author.written(effects, Claim)
    worker = ReplicaHarness(pen, 3, scheduling(slots=2), settled=False)
    assert started(untimed(worker.wait(30.0))) == {"test (a)"}
    run_state = worker.replica.state.run(again)
    assert run_state is not None
    reused = {task for task in run_state.specs if run_state.get_task_state(task, worker.replica.state.authority).done}
    assert reused == {"build", "lint", "test (b)"}


@pytest.mark.parametrize("count", [3, 60])
def test_rerun_and_its_reused_results_are_announced_atomically(count: int) -> None:
    pen = coterie(("submit", "work"))
    tasks = {f"t{number}": "success" for number in range(count)}
    run = ended_run(pen, *map(spec, [*tasks, "bad"]), ends={**tasks, "bad": "failure"})  # type: ignore[dict-item]
    stage = ReplicaHarness(pen, 1, scheduling(slots=0))
    stage.connect(2)
    stage.wait(5.0)
    _, effects = stage.handle_submission(rerun_of(stage, run, failed=True)[1])
    effects += untimed(stage.wait(0.5))
    assert of(effects, Broadcast)
    shown = {event for item in broadcasts(effects) for event in item.events}
    written = {event.data for kind in (Submit, Claim, Done) for event, _ in stage.written(effects, kind)}  # type: ignore[type-var]
    assert shown in (written, set())
    assert bool(shown) == (count == 3)


def test_attempt_number_increases_across_reruns() -> None:
    pen = coterie(("submit", "work"))
    run = ended_run(pen)
    stage = ReplicaHarness(pen, 1, scheduling(slots=0))
    second, _ = stage.handle_submission(rerun_of(stage, run)[1])
    for repeated, attempt in ((second, 3), (run, 4)):
        op = rerun_of(stage, repeated)[1]
        assert op.rerun is not None
        assert op.rerun.attempt == attempt
        stage.handle_submission(op)


@pytest.mark.parametrize("spoilt", [None, 7, {}, {"run": "r" * 33, "attempt": 2}, {"run": "r", "attempt": 1}])
def test_invalid_rerun_field_is_ignored_as_in_older_releases(spoilt: object) -> None:
    op = replace(submit(), rerun=Rerun(RunId("r"), 2, failed=True))
    value = op_to_value(op)
    assert parse_op_untrusted(value) == op
    assert parse_op_untrusted({**value, "rerun": spoilt}) == replace(op, rerun=None)
