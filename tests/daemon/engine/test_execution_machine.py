"""Tests the state machine of an execution: needs, attempts, pauses, cancellation, and its reports."""

from collections.abc import Callable
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.engine.journal.port import StepRow
from coterie.engine.machine.execution_machine import ExecutionMachine, InvalidTransition
from coterie.engine.machine.step_graph import StepGraph, StepGroup
from coterie.engine.model import RunState
from support.machine_driver import NOW_MS, MachineDriver, make_driver, parse_graph
from support.machine_simulation import MachineSimulation, compute_expected_states, generate_scenario

# --- needs ---


def test_a_step_is_ready_when_its_own_needs_have_completed() -> None:
    play = make_driver("a b:a c:a d:b,c slow")
    assert play.begin() == ["Ready a", "Ready slow"]
    assert play.complete("a") == ["Ready b", "Ready c"]
    assert play.complete("b") == []
    assert play.complete("c") == ["Ready d"]
    assert play.complete("d") == []
    assert play.complete("slow") == ["Ended completed"]


def test_a_failure_skips_what_needs_it_and_what_needs_that() -> None:
    play = make_driver("a b:a c:b d:a,x x after:c", {"after": "ended"})
    play.begin()
    assert play.fail("a", "no disk") == ["Ready after"]
    assert play.format_states() == "fkkpRR"
    assert play.complete("x") == []
    assert (play.state("d"), play.reason("d")) == ("skipped", "a failed")
    assert play.reason("a") == "no disk"
    assert play.reason("c") == "b was skipped"
    assert play.complete("after") == ["Ended failed"]


def test_a_tolerated_failure_counts_as_completed() -> None:
    play = make_driver("a b:a c:b", {"b": "all", "c": "any"})
    play.begin()
    assert play.fail("a", tolerated=True) == ["Ready b"]
    assert play.state("a") == "failed"
    assert play.machine.has_succeeded(0)
    assert play.machine.row(0).tolerated
    play.complete("b")
    assert play.complete("c") == ["Ended completed"]


def test_a_condition_of_its_own_skips_a_step_before_it_starts() -> None:
    play = make_driver("a b:a c:a d:b,c")
    play.begin()
    play.complete("a")
    play.machine.mark_skipped(play.get_position("b"), "its condition is false", NOW_MS)
    assert play.take_effects() == []
    assert play.reason("b") == "its condition is false"
    assert play.complete("c") == ["Ready d"]


def test_a_run_in_which_everything_was_skipped_is_completed() -> None:
    play = make_driver("a b:a")
    play.begin()
    play.machine.mark_skipped(0, "no", NOW_MS)
    assert play.take_effects() == ["Ended completed"]
    assert play.format_states() == "kk"


def test_an_execution_without_steps_completes_at_once() -> None:
    play = make_driver("")
    assert play.run_state() == "pending"
    assert play.begin() == ["Ended completed"]
    assert play.run_state() == "completed"


def test_a_long_chain_is_skipped_without_recursion() -> None:
    count = 5_000
    graph = StepGraph(map(str, range(count)), [(), *[(str(place),) for place in range(count - 1)]])
    play = MachineDriver(ExecutionMachine(graph), graph)
    play.begin()
    assert play.fail("0") == ["Ended failed"]
    assert play.machine.counts()["skipped"] == count - 1


# --- attempts ---


def test_another_try_waits_for_its_time() -> None:
    play = make_driver("a b")
    play.begin()
    play.start("a", "b")
    play.machine.retry_at(0, 1_500, NOW_MS, reason="connection refused")
    play.machine.retry_at(1, 1_200, NOW_MS)
    assert play.take_effects() == []
    assert play.format_states() == "pp"
    assert play.machine.row(0) == StepRow(0, "pending", attempt=1, due_ms=1_500, reason="connection refused")
    assert play.machine.next_due_ms() == 1_200
    play.machine.wake(1_199)
    assert play.take_effects() == []
    play.machine.wake(1_200)
    assert play.take_effects() == ["Ready b"]
    assert play.machine.next_due_ms() == 1_500
    play.machine.wake(2_000)
    assert play.take_effects() == ["Ready a"]
    assert play.machine.next_due_ms() is None
    play.start("a")
    assert play.machine.row(0) == StepRow(0, "running", attempt=2)


def test_a_time_that_has_gone_is_no_time() -> None:
    play = make_driver("a b")
    play.begin()
    play.start("a")
    play.machine.retry_at(0, 1_500, NOW_MS)
    play.cancel()
    assert play.machine.next_due_ms() is None
    play.machine.wake(2_000)
    assert play.take_effects() == []


def test_a_step_may_fail_or_be_tried_again_without_having_started() -> None:
    play = make_driver("a b c:b")
    play.begin()
    play.machine.retry_at(0, 2_000, NOW_MS)
    play.machine.mark_failed(1, "no room in time", NOW_MS)
    assert play.take_effects() == []
    assert play.format_states() == "pfk"
    assert play.machine.row(0).attempt == 0


@pytest.mark.parametrize("what", ["started", "completed", "failed", "retry_at", "skipped", "cancelled", "expanded"])
def test_what_cannot_have_happened_is_our_own_bug(what: str) -> None:
    play = make_driver("a b:a")
    play.begin()
    calls: dict[str, Callable[[], object]] = {
        "started": lambda: play.machine.mark_started(1, NOW_MS),
        "completed": lambda: play.machine.mark_completed(1, NOW_MS),
        "failed": lambda: play.machine.mark_failed(1, "", NOW_MS),
        "retry_at": lambda: play.machine.retry_at(1, 0, NOW_MS),
        "skipped": lambda: play.machine.mark_skipped(1, "", NOW_MS),
        "cancelled": lambda: play.machine.mark_cancelled(1, NOW_MS),
        "expanded": lambda: play.machine.expand(1, 1, NOW_MS),
    }
    with pytest.raises(InvalidTransition, match=f"b waits for a: it cannot be {what}"):
        calls[what]()


def test_it_begins_once() -> None:
    play = make_driver("a")
    play.begin()
    with pytest.raises(InvalidTransition, match="begun"):
        play.machine.begin(NOW_MS)


def test_a_step_that_is_cancelled_by_itself_cancels_the_execution_unless_something_failed() -> None:
    play = make_driver("a b:a c")
    play.begin()
    play.start("a")
    play.machine.mark_cancelled(0, NOW_MS, reason="the worker went away")
    assert play.reason("a") == "the worker went away"
    assert play.reason("b") == "a was cancelled"
    assert play.complete("c") == ["Ended cancelled"]
    play = make_driver("a c")
    play.begin()
    play.start("a")
    play.confirm_cancelled("a")
    assert play.fail("c") == ["Ended failed"]


# --- pause and cancel ---


def test_a_pause_starts_nothing_more() -> None:
    play = make_driver(parse_graph("a b c:a g1@g g2@g", groups={"g": StepGroup(1)}))
    play.begin()
    play.start("a")
    play.machine.pause(NOW_MS)
    play.machine.pause(NOW_MS)
    assert play.take_effects() == ["Withdraw b", "Withdraw g1"]
    assert play.run_state() == "paused"
    assert play.complete("a") == []
    assert play.explain("c") == "waits for the execution to be resumed: it is paused"
    play.machine.resume(NOW_MS)
    assert play.take_effects() == ["Ready b", "Ready c", "Ready g1"]
    assert play.run_state() == "running"
    play.machine.resume(NOW_MS)
    assert play.take_effects() == []


def test_an_execution_may_end_while_it_is_paused() -> None:
    play = make_driver("a")
    play.begin()
    play.start("a")
    play.machine.pause(NOW_MS)
    assert play.complete("a") == ["Ended completed"]


def test_a_cancellation_ends_everything() -> None:
    play = make_driver("a b c:a d")
    play.begin()
    play.start("a", "d")
    assert play.cancel("changed my mind") == ["Stop a", "Withdraw b", "Stop d"]
    assert play.machine.run_state == "cancelled"
    assert play.reason("c") == "changed my mind"
    assert play.cancel() == []
    assert play.complete("a") == []
    assert play.confirm_cancelled("d") == ["Ended cancelled"]
    assert play.format_states() == "cxxx"


def test_a_paused_execution_can_be_cancelled_and_a_cancelled_one_not_paused() -> None:
    play = make_driver("a b")
    play.begin()
    play.start("a")
    play.machine.pause(NOW_MS)
    assert play.take_effects() == ["Withdraw b"]
    assert play.cancel() == ["Stop a"]
    play.machine.pause(NOW_MS)
    assert play.machine.run_state == "cancelled"
    assert play.fail("a") == ["Ended cancelled"]


def test_a_stopped_step_is_not_tried_again() -> None:
    play = make_driver("a b:a")
    play.begin()
    play.start("a")
    play.cancel()
    play.machine.retry_at(0, 5_000, NOW_MS)
    assert play.take_effects() == ["Ended cancelled"]
    assert play.format_states() == "xx"


def test_what_has_ended_is_not_cancelled_any_more() -> None:
    play = make_driver("a")
    play.begin()
    play.complete("a")
    assert play.cancel() == []
    assert play.machine.run_state == "completed"


def test_an_execution_can_be_cancelled_before_it_begins() -> None:
    play = make_driver("a b:a")
    assert play.cancel() == ["Ended cancelled"]
    assert play.begin() == []


# --- how it stands ---


def test_counts_and_states() -> None:
    play = make_driver("a b:a c d e")
    assert play.machine.run_state == "pending"
    play.begin()
    play.start("a", "c")
    play.machine.retry_at(play.get_position("c"), 5_000, NOW_MS)
    play.fail("d", tolerated=True)
    play.skip("e")
    assert play.machine.counts() == {
        "pending": 2,
        "ready": 0,
        "running": 1,
        "completed": 0,
        "failed": 1,
        "skipped": 1,
        "cancelled": 0,
    }
    assert list(play.machine.iter_positions("pending")) == [1, 2]
    assert list(play.machine.iter_positions("running")) == [0]


@pytest.mark.parametrize(("ends", "state"), [("c", "completed"), ("f", "failed")])
def test_the_state_of_the_execution_when_it_has_ended(ends: str, state: RunState) -> None:
    play = make_driver("a")
    play.begin()
    assert play.machine.run_state == "running"
    if ends == "c":
        play.complete("a")
    else:
        play.fail("a")
    assert play.machine.run_state == state


def test_why() -> None:
    play = make_driver("fetch parse check:fetch,parse size s:size t o", arms={"s": {"size": "s"}})
    assert play.explain("fetch") == "waits for the execution to begin"
    play.begin()
    assert play.explain("check") == "waits for fetch and parse"
    assert play.explain("fetch") == "is ready and waits for room"
    play.start("fetch")
    assert play.explain("fetch") == "runs"
    play.fail("fetch", "boom")
    assert play.explain("fetch") == "failed: boom"
    assert play.explain("check") == "waits for parse"
    play.complete("parse")
    assert play.explain("parse") == "completed"
    assert play.explain("check") == "skipped: fetch failed"
    play.complete("size", arm="l")
    assert play.explain("size") == "completed: chose arm 'l'"
    assert play.explain("s") == "skipped: arm 's' of size was not chosen"
    play.fail("t", "meh", tolerated=True)
    assert play.explain("t") == "failed, which is tolerated: meh"
    play.start("o")
    play.machine.retry_at(play.get_position("o"), 5_000, NOW_MS)
    assert play.explain("o") == "waits to be tried again"
    play.cancel("enough")
    assert play.explain("o") == "cancelled: enough"
    with pytest.raises(IndexError):
        play.machine.explain(99)


RANDOMS = st.randoms(use_true_random=False)


@given(RANDOMS)
@settings(max_examples=150)
def test_every_order_of_events_comes_to_what_the_model_says(random: Random) -> None:
    world = MachineSimulation(generate_scenario(random), random)
    world.finish_all()
    count = len(world.scenario.graph.ids)
    assert [world.machine.state(position) for position in range(count)] == compute_expected_states(world.scenario)


@given(RANDOMS)
@settings(max_examples=150)
def test_an_execution_that_was_interrupted_anywhere_comes_to_the_same(random: Random) -> None:
    world = MachineSimulation(generate_scenario(random), random)
    for _ in range(random.randrange(4)):
        for _ in range(random.randrange(12)):
            if world.final_state is None:
                world.step()
        world.restart()
    world.finish_all()
    count = len(world.scenario.graph.ids)
    assert [world.machine.state(position) for position in range(count)] == compute_expected_states(world.scenario)
    undone = [row.position for row in world.rows.values() if row.compensation]
    if world.final_state == "completed":
        assert not undone
    else:
        completed = [node for node in world.scenario.compensable if world.machine.state(node) == "completed"]
        assert set(completed) == {node for node in undone if node < count}


@given(RANDOMS, st.booleans())
@settings(max_examples=200)
def test_no_promise_is_broken_whatever_people_do(random: Random, fail_fast: bool) -> None:
    world = MachineSimulation(generate_scenario(random), random, fail_fast)
    for _ in range(random.randrange(40)):
        chance = random.random()
        if chance < 0.25:
            world.apply_random_command()
        elif chance < 0.3:
            world.restart()
        elif world.final_state is None and world.ready | world.running | world.gathering:
            world.step()
    world.finish_all()
