"""Tests that a result is discarded if it was computed from inputs that have since been superseded."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.decisions import Discard
from coterie_protocols.clock.ops import TASKS_MAX, TaskSpec
from coterie_protocols.clock.submission import RULES_V3
from coterie_protocols.scheduling.tasks.task_inputs import InputHasher, describe_inputs, find_stale_results
from coterie_protocols.scheduling.tasks.task_results import build_result_ops
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.planning.call_tasks import split_call
from protocols.builders import EventBuilder, claim, done, expand, run_of, spec, submit
from protocols.scheduling.test_state import observe

Expansions = dict[str, tuple[TaskSpec, ...]]
CALL = split_call(spec("call (1)", "list", job="call"))
MATRIX_OF_CALLS: Expansions = {"call": CALL, CALL[0].id: (spec("build"),)}
CALL_OF_MATRIX: Expansions = {CALL[0].id: (spec("build", deferred=True),), "build": (spec("build (1)"),)}


@pytest.mark.parametrize("is_stale", [False, True])
@pytest.mark.parametrize(
    ("tasks", "expansions"),
    [(split_call(spec("call", "list", deferred=True)), MATRIX_OF_CALLS), (CALL, CALL_OF_MATRIX)],
)
def test_outer_placeholder_of_nested_expansions_is_checked(
    tasks: tuple[TaskSpec, ...], expansions: Expansions, is_stale: bool
) -> None:
    author, outer = EventBuilder(), next(iter(expansions))
    run = run_of(author.write(1, submit(spec("list"), *tasks)))
    author.write(1, done(run, author.write(1, claim(run, "list")), task="list"))
    for task, children in expansions.items():
        state = observe(author).state
        inputs = InputHasher(state.runs[0], state.authority).hash_inputs(task)
        claimed = author.write(1, claim(run, task))
        result = replace(done(run, claimed, task=task), inputs="0" * 32 if is_stale and task == outer else inputs)
        author.write(1, expand(run, claimed, *children, task=task), result)
    state = observe(author).state
    discards = find_stale_results(state.runs[0], state.runs[0].specs, state.authority)
    assert [discard.task for discard in discards] == ([outer] if is_stale else [])


def execute(author, run_id, task, result):
    """Claim a task, and record a result as its holder does. Return the claim."""
    claimed = author.write(1, claim(run_id, task))
    state = observe(author).state
    run = state.runs[0]
    inputs = describe_inputs(run, task, state.authority)
    author.write(1, *build_result_ops(run.get_task_state(task, state.authority).claim, result, inputs))
    return claimed


def repeat(author, run, task, first, *children, **result):
    """Replace the result of a task's first attempt."""
    author.write(1, Discard(run, task, first.cid))
    second = author.write(1, replace(claim(run, task), attempt=2, supersedes=first.cid))
    expansions = [replace(expand(run, second, *children, task=task), attempt=2)] if children else []
    author.write(1, *expansions, replace(done(run, second, task=task), attempt=2, **result))


def list_stale_tasks(author):
    state = observe(author).state
    return [discard.task for discard in find_stale_results(state.runs[0], state.runs[0].specs, state.authority)]


@pytest.mark.parametrize(
    ("first_needs", "later_needs", "expected"),
    [((), (), []), ((), ("a",), ["b"]), (("a",), (), ["b"]), (("a",), ("a",), [])],
)
def test_a_called_job_is_repeated_if_a_later_expansion_changes_its_needs(first_needs, later_needs, expected):
    author, (opening, closing) = EventBuilder(), split_call(spec("call"))
    run = run_of(author.write(1, replace(submit(opening, closing), rules=RULES_V3)))
    first = execute(author, run, opening.id, TaskResult("success", combinations=(spec("a"), spec("b", *first_needs))))
    for task in "ab":
        execute(author, run, task, TaskResult("success"))
    assert list_stale_tasks(author) == []
    repeat(author, run, opening.id, first, spec("a"), spec("b", *later_needs))
    assert list_stale_tasks(author) == expected


def test_a_matrix_that_was_too_large_is_expanded_again_if_its_inputs_change():
    author = EventBuilder()
    run = run_of(author.write(1, replace(submit(spec("list"), spec("build", "list", deferred=True)), rules=RULES_V3)))
    first = execute(author, run, "list", TaskResult("success", outputs={"matrix": "large"}))
    jobs = tuple(spec(f"build ({index})") for index in range(TASKS_MAX + 1))
    execute(author, run, "build", TaskResult("success", combinations=jobs))
    assert list_stale_tasks(author) == []
    repeat(author, run, "list", first, outputs={"matrix": "small"})
    assert list_stale_tasks(author) == ["build"]


def test_a_result_that_was_carried_over_is_kept():
    author = EventBuilder()
    run = run_of(author.write(1, replace(submit(spec("a"), spec("b", "a")), rules=RULES_V3)))
    execute(author, run, "a", TaskResult("success"))
    author.write(1, done(run, author.write(1, claim(run, "b")), task="b"))
    assert list_stale_tasks(author) == []


def test_finished_call_of_a_limited_matrix_reopens_after_a_discard() -> None:
    author, (opening, closing) = EventBuilder(), split_call(spec("call (1)", job="call", max_parallel=1))
    run = run_of(author.write(1, submit(opening, closing)))
    claimed = author.write(1, claim(run, opening.id))
    author.write(1, expand(run, claimed, spec("build"), task=opening.id), done(run, claimed, task=opening.id))
    for task in ("build", closing.id):
        author.write(1, done(run, author.write(1, claim(run, task)), task=task))
    author.write(1, Discard(run, opening.id, claimed.cid))
    state = observe(author).state
    assert state.runs[0].get_view(opening.id, state.authority).ready
