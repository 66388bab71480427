"""Tests for restoring an execution from its stored rows after a restart."""

import pytest

from coterie.engine.journal.port import StepRow
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.machine.step_graph import ChildSettings, StepGroup
from support.machine_driver import NOW_MS, make_driver, parse_graph, restart_driver


def test_running_steps_are_lost_and_run_again() -> None:
    driver = make_driver("a b c:a d:b")
    driver.begin()
    driver.complete("a")
    driver.start("c", "b")
    restored = restart_driver(driver)
    assert restored.machine.run_state == "pending"
    assert restored.begin() == ["Ready b", "Ready c"]
    assert (restored.rows[1].attempt, restored.rows[1].lost) == (1, 1)
    restored.start("b")
    assert (restored.rows[1].attempt, restored.rows[1].lost) == (2, 1)
    assert (restored.machine.attempts(1), restored.machine.get_lost_attempts(1)) == (2, 1)
    assert restart_driver(restored).machine.row(1).lost == 2


def test_lost_step_reruns_regardless_of_its_dependencies() -> None:
    driver = make_driver("a b:a", {"b": "ended"})
    driver.begin()
    driver.fail("a")
    driver.start("b")
    driver.retry("a")
    assert restart_driver(driver).begin() == ["Ready b", "Ready a"]


def test_pending_retry_survives_a_restart() -> None:
    driver = make_driver("a b")
    driver.begin()
    driver.start("a", "b")
    driver.machine.retry_at(0, 5_000, NOW_MS, reason="refused")
    driver.machine.retry_at(1, 1_000, NOW_MS)
    driver.save_rows()
    restored = restart_driver(driver)
    assert restored.begin() == ["Ready b"]
    assert restored.explain("a") == "waiting to retry: refused"
    assert restored.machine.next_due_ms() == 5_000


def test_outcomes_skips_and_branches_survive_a_restart() -> None:
    driver = make_driver("size s:size l:size own:s by:own bad t x:bad", arms={"s": {"size": "s"}, "l": {"size": "l"}})
    driver.begin()
    driver.complete("size", arm="s")
    driver.complete("s")
    driver.machine.mark_skipped(driver.get_position("own"), "its condition is false", NOW_MS)
    driver.skip("t", "by me")
    driver.fail("bad", "boom")
    restored = restart_driver(driver)
    assert restored.begin() == ["Ended failed"]
    assert restored.format_states() == driver.format_states() == "cckkkfkk"
    for name in ("size", "l", "own", "by", "bad", "t", "x"):
        assert (restored.explain(name), restored.reason(name)) == (driver.explain(name), driver.reason(name))
    assert restored.retry() == ["Ready bad"]


def test_finished_execution_can_be_restored_and_retried() -> None:
    driver = make_driver("a b c", fail_fast=True)
    driver.begin()
    assert driver.fail("a") == ["Withdraw b", "Withdraw c", "Ended failed"]
    restored = restart_driver(driver, fail_fast=True)
    assert restored.retry("a") == ["Ready a", "Ready b", "Ready c"]
    assert restored.begin() == []
    assert restored.fail("a") == ["Withdraw b", "Withdraw c", "Ended failed"]


def test_group_fail_fast_cancellations_survive_a_restart() -> None:
    driver = make_driver(parse_graph("a@g b@g c", groups={"g": StepGroup(0, True)}))
    driver.begin()
    driver.fail("a")
    restored = restart_driver(driver)
    assert restored.begin() == ["Ready c"]
    assert restored.retry("a") == ["Ready a", "Ready b"]


def test_stopping_steps_finish_on_restart() -> None:
    driver = make_driver(parse_graph("a@g b@g c d:c e", groups={"g": StepGroup(0, True)}))
    driver.begin()
    driver.start("a", "b", "c", "e")
    driver.fail("a")
    driver.skip("c", "hangs")
    restored = restart_driver(driver)
    assert restored.begin() == ["Ready e", "Ready d"]
    assert restored.reason("b") == "a failed"
    assert restored.explain("c") == "skipped by a user: hangs"
    assert (restored.rows[1].state, restored.rows[2].state) == ("cancelled", "skipped")


def test_cancellation_completes_after_a_restart() -> None:
    driver = make_driver("a b c:a")
    driver.begin()
    driver.start("a")
    restored = restart_driver(driver, cancelled=True, paused=True)
    assert restored.machine.run_state == "cancelled"
    assert restored.begin() == ["Ended cancelled"]
    assert restored.format_states() == "xxx"


def test_cancelled_execution_can_be_retried_after_a_restart() -> None:
    driver = make_driver("a b")
    driver.begin()
    driver.fail("a")
    driver.cancel()
    restored = restart_driver(driver, cancelled=True)
    assert restored.machine.run_state == "cancelled"
    assert restored.retry() == ["Ready a", "Ready b"]
    assert restored.begin() == []


def test_pause_survives_a_restart() -> None:
    driver = make_driver("a b")
    driver.begin()
    driver.start("a")
    restored = restart_driver(driver, paused=True)
    assert restored.begin() == []
    restored.machine.resume(NOW_MS)
    assert restored.take_effects() == ["Ready a", "Ready b"]


def test_map_step_resumes_its_children() -> None:
    driver = make_driver(
        parse_graph("m after:m", children={"m": ChildSettings(StepGroup(2), inner=ChildSettings(StepGroup(1)))})
    )
    driver.begin()
    driver.expand("m", 3)
    driver.expand("m[0]", 2)
    driver.start("m[1]")
    driver.complete("m[0][0]")
    driver.complete("m[1]")
    driver.start("m[2]")
    restored = restart_driver(driver, expansions=("m", "m[0]"))
    assert restored.begin() == ["Ready m[0][1]", "Ready m[2]"]
    assert restored.machine.row(0).lost == 0
    assert restored.machine.row(restored.get_position("m[2]")).lost == 1
    restored.complete("m[2]")
    assert restored.complete("m[0][1]") == ["Gather m[0]"]
    assert restored.complete("m[0]") == ["Gather m"]
    assert restart_driver(restored, expansions=("m", "m[0]")).begin() == ["Gather m"]


def test_child_waits_until_its_map_step_has_a_slot() -> None:
    driver = make_driver(parse_graph("m@g n@g", groups={"g": StepGroup(1)}))
    driver.begin()
    driver.expand("m", 1)
    driver.fail("m[0]")
    driver.fail("m")
    driver.expand("n", 1)
    driver.start("n[0]")
    driver.retry("m")
    restored = restart_driver(driver, expansions=("m", "n"))
    assert restored.begin() == ["Ready n[0]"]  # n was running, m was waiting
    driver.confirm_cancelled("n[0]")
    driver.machine.mark_failed(driver.get_position("n"), "cancelled", NOW_MS)
    driver.retry("n[0]")
    assert driver.take_effects() == []
    rows = {**driver.rows, 3: StepRow(3, "pending", attempt=1, due_ms=500)}
    driver.rows = rows
    restored = restart_driver(driver, expansions=("m", "n"))
    assert restored.begin() == ["Ready m[0]"]
    assert restored.explain("n[0]") == "waiting for n to resume"
    restored.complete("m[0]")
    assert restored.complete("m") == ["Ready n[0]"]


def test_children_of_a_cancelled_map_step_are_cancelled() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.expand("m", 2)
    driver.start("m[0]")
    driver.rows[0] = StepRow(0, "running", attempt=1, reason="cancelled by a user")
    restored = restart_driver(driver, expansions=("m",))
    assert restored.begin() == ["Ended cancelled"]
    assert restored.format_states() == "xxx"
    assert restored.reason("m[1]") == "m has finished"


def test_expansions_must_be_contiguous() -> None:
    with pytest.raises(ValueError, match="the children of 0 start at position 3, expected 1"):
        ExecutionMachine.restore(parse_graph("m"), (), NOW_MS, expansions={0: (3, 1)})


def test_compensation_resumes_in_order() -> None:
    driver = make_driver("c:b b:a a bad:c", undoable="a b c")
    driver.begin()
    driver.complete("a")
    driver.complete("b")
    driver.now_ms += 5
    driver.complete("c")
    assert driver.fail("bad") == ["Compensate c"]
    driver.machine.mark_compensated(0, True, "", NOW_MS)
    assert driver.take_effects() == ["Compensate b"]
    restored = restart_driver(driver, undoable="a b c")
    assert restored.begin() == ["Compensate b"]
    restored.machine.mark_compensated(1, True, "", NOW_MS)
    assert restored.take_effects() == ["Compensate a"]
    restored.machine.mark_compensated(2, True, "", NOW_MS)
    assert restored.take_effects() == ["Ended failed"]
