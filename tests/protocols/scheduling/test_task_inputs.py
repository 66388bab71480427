"""Tests that a result is discarded if it was computed from inputs that have since been superseded."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.decisions import Discard
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.scheduling.task_inputs import InputHasher, find_stale_results
from coterie_protocols.workflow.call_tasks import split_call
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
