"""Tests for the execution state machine: dependencies, attempts, pausing, cancellation and status reports."""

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
    driver = make_driver("a b:a c:a d:b,c slow")
    assert driver.begin() == ["Ready a", "Ready slow"]
    assert driver.complete("a") == ["Ready b", "Ready c"]
    assert driver.complete("b") == []
    assert driver.complete("c") == ["Ready d"]
    assert driver.complete("d") == []
    assert driver.complete("slow") == ["Ended completed"]


def test_failure_skips_transitive_dependents() -> None:
    driver = make_driver("a b:a c:b d:a,x x after:c", {"after": "ended"})
    driver.begin()
    assert driver.fail("a", "no disk") == ["Ready after"]
    assert driver.format_states() == "fkkpRR"
    assert driver.complete("x") == []
    assert (driver.state("d"), driver.reason("d")) == ("skipped", "a failed")
    assert driver.reason("a") == "no disk"
    assert driver.reason("c") == "b was skipped"
    assert driver.complete("after") == ["Ended failed"]


def test_a_tolerated_failure_counts_as_completed() -> None:
    driver = make_driver("a b:a c:b", {"b": "all", "c": "any"})
    driver.begin()
    assert driver.fail("a", tolerated=True) == ["Ready b"]
    assert driver.state("a") == "failed"
    assert driver.machine.has_succeeded(0)
    assert driver.machine.row(0).tolerated
    driver.complete("b")
    assert driver.complete("c") == ["Ended completed"]


def test_false_condition_skips_a_step_before_it_starts() -> None:
    driver = make_driver("a b:a c:a d:b,c")
    driver.begin()
    driver.complete("a")
    driver.machine.mark_skipped(driver.get_position("b"), "its condition is false", NOW_MS)
    assert driver.take_effects() == []
    assert driver.reason("b") == "its condition is false"
    assert driver.complete("c") == ["Ready d"]


def test_a_run_in_which_everything_was_skipped_is_completed() -> None:
    driver = make_driver("a b:a")
    driver.begin()
    driver.machine.mark_skipped(0, "no", NOW_MS)
    assert driver.take_effects() == ["Ended completed"]
    assert driver.format_states() == "kk"


def test_an_execution_without_steps_completes_at_once() -> None:
    driver = make_driver("")
    assert driver.run_state() == "pending"
    assert driver.begin() == ["Ended completed"]
    assert driver.run_state() == "completed"


def test_a_long_chain_is_skipped_without_recursion() -> None:
    count = 5_000
    graph = StepGraph(map(str, range(count)), [(), *[(str(index),) for index in range(count - 1)]])
    driver = MachineDriver(ExecutionMachine(graph), graph)
    driver.begin()
    assert driver.fail("0") == ["Ended failed"]
    assert driver.machine.counts()["skipped"] == count - 1


# --- attempts ---


def test_retry_waits_until_it_is_due() -> None:
    driver = make_driver("a b")
    driver.begin()
    driver.start("a", "b")
    driver.machine.retry_at(0, 1_500, NOW_MS, reason="connection refused")
    driver.machine.retry_at(1, 1_200, NOW_MS)
    assert driver.take_effects() == []
    assert driver.format_states() == "pp"
    assert driver.machine.row(0) == StepRow(0, "pending", attempt=1, due_ms=1_500, reason="connection refused")
    assert driver.machine.next_due_ms() == 1_200
    driver.machine.wake(1_199)
    assert driver.take_effects() == []
    driver.machine.wake(1_200)
    assert driver.take_effects() == ["Ready b"]
    assert driver.machine.next_due_ms() == 1_500
    driver.machine.wake(2_000)
    assert driver.take_effects() == ["Ready a"]
    assert driver.machine.next_due_ms() is None
    driver.start("a")
    assert driver.machine.row(0) == StepRow(0, "running", attempt=2)


def test_cancellation_clears_the_due_time() -> None:
    driver = make_driver("a b")
    driver.begin()
    driver.start("a")
    driver.machine.retry_at(0, 1_500, NOW_MS)
    driver.cancel()
    assert driver.machine.next_due_ms() is None
    driver.machine.wake(2_000)
    assert driver.take_effects() == []


def test_step_can_fail_or_be_retried_before_it_starts() -> None:
    driver = make_driver("a b c:b")
    driver.begin()
    driver.machine.retry_at(0, 2_000, NOW_MS)
    driver.machine.mark_failed(1, "timed out waiting for a slot", NOW_MS)
    assert driver.take_effects() == []
    assert driver.format_states() == "pfk"
    assert driver.machine.row(0).attempt == 0


@pytest.mark.parametrize(
    "transition", ["started", "completed", "failed", "retry_at", "skipped", "cancelled", "expanded"]
)
def test_invalid_transition_raises(transition: str) -> None:
    driver = make_driver("a b:a")
    driver.begin()
    calls: dict[str, Callable[[], object]] = {
        "started": lambda: driver.machine.mark_started(1, NOW_MS),
        "completed": lambda: driver.machine.mark_completed(1, NOW_MS),
        "failed": lambda: driver.machine.mark_failed(1, "", NOW_MS),
        "retry_at": lambda: driver.machine.retry_at(1, 0, NOW_MS),
        "skipped": lambda: driver.machine.mark_skipped(1, "", NOW_MS),
        "cancelled": lambda: driver.machine.mark_cancelled(1, NOW_MS),
        "expanded": lambda: driver.machine.expand(1, 1, NOW_MS),
    }
    with pytest.raises(InvalidTransition, match=rf"b \(waiting for a\) cannot be {transition}"):
        calls[transition]()


def test_cannot_begin_twice() -> None:
    driver = make_driver("a")
    driver.begin()
    with pytest.raises(InvalidTransition, match="already started"):
        driver.machine.begin(NOW_MS)


def test_cancelled_step_cancels_the_execution_unless_a_step_failed() -> None:
    driver = make_driver("a b:a c")
    driver.begin()
    driver.start("a")
    driver.machine.mark_cancelled(0, NOW_MS, reason="the worker went away")
    assert driver.reason("a") == "the worker went away"
    assert driver.reason("b") == "a was cancelled"
    assert driver.complete("c") == ["Ended cancelled"]
    driver = make_driver("a c")
    driver.begin()
    driver.start("a")
    driver.confirm_cancelled("a")
    assert driver.fail("c") == ["Ended failed"]


# --- pause and cancel ---


def test_paused_execution_starts_no_steps() -> None:
    driver = make_driver(parse_graph("a b c:a g1@g g2@g", groups={"g": StepGroup(1)}))
    driver.begin()
    driver.start("a")
    driver.machine.pause(NOW_MS)
    driver.machine.pause(NOW_MS)
    assert driver.take_effects() == ["Withdraw b", "Withdraw g1"]
    assert driver.run_state() == "paused"
    assert driver.complete("a") == []
    assert driver.explain("c") == "waiting for the paused execution to be resumed"
    driver.machine.resume(NOW_MS)
    assert driver.take_effects() == ["Ready b", "Ready c", "Ready g1"]
    assert driver.run_state() == "running"
    driver.machine.resume(NOW_MS)
    assert driver.take_effects() == []


def test_an_execution_may_end_while_it_is_paused() -> None:
    driver = make_driver("a")
    driver.begin()
    driver.start("a")
    driver.machine.pause(NOW_MS)
    assert driver.complete("a") == ["Ended completed"]


def test_a_cancellation_ends_everything() -> None:
    driver = make_driver("a b c:a d")
    driver.begin()
    driver.start("a", "d")
    assert driver.cancel("changed my mind") == ["Stop a", "Withdraw b", "Stop d"]
    assert driver.machine.run_state == "cancelled"
    assert driver.reason("c") == "changed my mind"
    assert driver.cancel() == []
    assert driver.complete("a") == []
    assert driver.confirm_cancelled("d") == ["Ended cancelled"]
    assert driver.format_states() == "cxxx"


def test_a_paused_execution_can_be_cancelled_and_a_cancelled_one_not_paused() -> None:
    driver = make_driver("a b")
    driver.begin()
    driver.start("a")
    driver.machine.pause(NOW_MS)
    assert driver.take_effects() == ["Withdraw b"]
    assert driver.cancel() == ["Stop a"]
    driver.machine.pause(NOW_MS)
    assert driver.machine.run_state == "cancelled"
    assert driver.fail("a") == ["Ended cancelled"]


def test_stopped_step_is_not_retried() -> None:
    driver = make_driver("a b:a")
    driver.begin()
    driver.start("a")
    driver.cancel()
    driver.machine.retry_at(0, 5_000, NOW_MS)
    assert driver.take_effects() == ["Ended cancelled"]
    assert driver.format_states() == "xx"


def test_finished_execution_ignores_cancellation() -> None:
    driver = make_driver("a")
    driver.begin()
    driver.complete("a")
    assert driver.cancel() == []
    assert driver.machine.run_state == "completed"


def test_an_execution_can_be_cancelled_before_it_begins() -> None:
    driver = make_driver("a b:a")
    assert driver.cancel() == ["Ended cancelled"]
    assert driver.begin() == []


# --- status ---


def test_counts_and_states() -> None:
    driver = make_driver("a b:a c d e")
    assert driver.machine.run_state == "pending"
    driver.begin()
    driver.start("a", "c")
    driver.machine.retry_at(driver.get_position("c"), 5_000, NOW_MS)
    driver.fail("d", tolerated=True)
    driver.skip("e")
    assert driver.machine.counts() == {
        "pending": 2,
        "ready": 0,
        "running": 1,
        "completed": 0,
        "failed": 1,
        "skipped": 1,
        "cancelled": 0,
    }
    assert list(driver.machine.iter_positions("pending")) == [1, 2]
    assert list(driver.machine.iter_positions("running")) == [0]


@pytest.mark.parametrize(("ends", "state"), [("c", "completed"), ("f", "failed")])
def test_final_execution_state(ends: str, state: RunState) -> None:
    driver = make_driver("a")
    driver.begin()
    assert driver.machine.run_state == "running"
    if ends == "c":
        driver.complete("a")
    else:
        driver.fail("a")
    assert driver.machine.run_state == state


def test_explain_describes_each_state() -> None:
    driver = make_driver("fetch parse check:fetch,parse size s:size t o", arms={"s": {"size": "s"}})
    assert driver.explain("fetch") == "waiting for the execution to start"
    driver.begin()
    assert driver.explain("check") == "waiting for fetch and parse"
    assert driver.explain("fetch") == "ready and waiting for a free slot"
    driver.start("fetch")
    assert driver.explain("fetch") == "running"
    driver.fail("fetch", "boom")
    assert driver.explain("fetch") == "failed: boom"
    assert driver.explain("check") == "waiting for parse"
    driver.complete("parse")
    assert driver.explain("parse") == "completed"
    assert driver.explain("check") == "skipped: fetch failed"
    driver.complete("size", arm="l")
    assert driver.explain("size") == "completed: chose branch 'l'"
    assert driver.explain("s") == "skipped: branch 's' of size was not chosen"
    driver.fail("t", "meh", tolerated=True)
    assert driver.explain("t") == "failed (tolerated): meh"
    driver.start("o")
    driver.machine.retry_at(driver.get_position("o"), 5_000, NOW_MS)
    assert driver.explain("o") == "waiting to retry"
    driver.cancel("enough")
    assert driver.explain("o") == "cancelled: enough"
    with pytest.raises(IndexError):
        driver.machine.explain(99)


RANDOMS = st.randoms(use_true_random=False)


@pytest.mark.slow
@given(RANDOMS)
@settings(max_examples=150)
def test_any_event_order_matches_the_reference_model(random: Random) -> None:
    simulation = MachineSimulation(generate_scenario(random), random)
    simulation.finish_all()
    count = len(simulation.scenario.graph.ids)
    assert [simulation.machine.state(position) for position in range(count)] == compute_expected_states(
        simulation.scenario
    )


@pytest.mark.slow
@given(RANDOMS)
@settings(max_examples=150)
def test_restart_at_any_point_gives_the_same_result(random: Random) -> None:
    simulation = MachineSimulation(generate_scenario(random), random)
    for _ in range(random.randrange(4)):
        for _ in range(random.randrange(12)):
            if simulation.final_state is None:
                simulation.step()
        simulation.restart()
    simulation.finish_all()
    count = len(simulation.scenario.graph.ids)
    assert [simulation.machine.state(position) for position in range(count)] == compute_expected_states(
        simulation.scenario
    )
    undone = [row.position for row in simulation.rows.values() if row.compensation]
    if simulation.final_state == "completed":
        assert not undone
    else:
        completed = [node for node in simulation.scenario.compensable if simulation.machine.state(node) == "completed"]
        assert set(completed) == {node for node in undone if node < count}


@pytest.mark.slow
@given(RANDOMS, st.booleans())
@settings(max_examples=200)
def test_invariants_hold_under_random_commands(random: Random, fail_fast: bool) -> None:
    simulation = MachineSimulation(generate_scenario(random), random, fail_fast)
    for _ in range(random.randrange(40)):
        roll = random.random()
        if roll < 0.25:
            simulation.apply_random_command()
        elif roll < 0.3:
            simulation.restart()
        elif simulation.final_state is None and simulation.ready | simulation.running | simulation.gathering:
            simulation.step()
    simulation.finish_all()
