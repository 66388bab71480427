"""Tests for compensation: completed steps are undone when the execution fails or is cancelled."""

import pytest

from coterie.engine.machine.execution_machine import InvalidTransition
from coterie.engine.machine.step_graph import ChildSettings, StepGroup
from coterie_protocols.errors import UserError
from support.machine_driver import NOW_MS, make_driver, parse_graph


def test_completed_steps_are_undone_in_reverse_order() -> None:
    driver = make_driver("a b:a c:b plain", undoable="a b c")
    driver.begin()
    driver.complete("plain")
    driver.complete("a")
    driver.now_ms += 1
    driver.complete("b")
    assert driver.fail("c") == ["Compensate b"]
    assert driver.machine.run_state == "failed"
    driver.machine.mark_compensated(1, False, "it is gone", NOW_MS)
    assert driver.take_effects() == ["Compensate a"]
    assert (driver.rows[1].compensation, driver.rows[1].reason) == ("failed", "it is gone")
    driver.machine.mark_compensated(0, True, "", NOW_MS)
    assert driver.take_effects() == ["Ended failed"]
    assert driver.rows[0].compensation == "done"
    with pytest.raises(UserError, match="undone"):
        driver.retry()
    with pytest.raises(UserError, match="undone"):
        driver.skip("c")


def test_successful_execution_undoes_nothing() -> None:
    driver = make_driver("a", undoable="a")
    driver.begin()
    assert driver.complete("a") == ["Ended completed"]


def test_ties_are_undone_in_reverse_dependency_order() -> None:
    driver = make_driver("c:b b:a a bad", undoable="a b c")
    driver.begin()
    for name in "abc":
        driver.complete(name)
    assert driver.fail("bad") == ["Compensate c"]
    driver.machine.mark_compensated(0, True, "", NOW_MS)
    assert driver.take_effects() == ["Compensate b"]


def test_children_are_undone_after_their_map_step() -> None:
    graph = parse_graph("m bad:m", children={"m": ChildSettings(StepGroup(), True)})
    driver = make_driver(graph, undoable="m")
    driver.begin()
    driver.expand("m", 2)
    driver.complete("m[0]")
    driver.complete("m[1]")
    driver.complete("m")
    assert driver.fail("bad") == ["Compensate m"]
    driver.machine.mark_compensated(0, True, "", NOW_MS)
    assert driver.take_effects() == ["Compensate m[0]"]


def test_compensation_waits_for_resume_and_running_steps() -> None:
    driver = make_driver("a b:a slow", undoable="a")
    driver.begin()
    driver.complete("a")
    driver.start("slow")
    assert driver.fail("b") == []
    driver.machine.pause(NOW_MS)
    assert driver.complete("slow") == []
    assert driver.retry() == []
    driver.machine.resume(NOW_MS)
    assert driver.take_effects() == ["Ready b"]
    driver.start("b")
    driver.machine.pause(NOW_MS)
    assert driver.fail("b") == []
    assert driver.run_state() == "paused"
    assert driver.cancel() == ["Compensate a"]  # only the pause is left to cancel
    assert driver.run_state() == "failed"
    driver.machine.pause(NOW_MS)
    driver.machine.mark_compensated(0, True, "", NOW_MS)
    assert driver.take_effects() == ["Ended failed"]


def test_a_cancelled_execution_is_undone_too() -> None:
    driver = make_driver("a b:a", undoable="a")
    driver.begin()
    driver.complete("a")
    assert driver.cancel() == ["Withdraw b", "Compensate a"]
    with pytest.raises(InvalidTransition, match="compensated"):
        driver.machine.mark_compensated(1, True, "", NOW_MS)
    driver.machine.mark_compensated(0, True, "", NOW_MS)
    assert driver.take_effects() == ["Ended cancelled"]
