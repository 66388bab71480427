"""Tests for retrying steps manually."""

import pytest

from coterie.engine.journal.port import StepRow
from coterie.engine.machine.step_graph import ChildSettings, StepGroup
from coterie_protocols.errors import UserError
from support.machine_driver import NOW_MS, make_driver, parse_graph


def test_retries_failed_and_cancelled_steps() -> None:
    driver = make_driver("a b c:a d:c e:a,b f", {"e": "ended"})
    driver.begin()
    driver.complete("b")
    driver.fail("a")
    driver.complete("e")
    driver.start("f")
    assert driver.confirm_cancelled("f") == ["Ended failed"]
    assert driver.format_states() == "fckkcx"
    assert driver.retry() == ["Ready a", "Ready f"]
    assert driver.format_states() == "RcppcR"
    assert driver.rows[2] == StepRow(2, "pending")
    assert driver.machine.run_state == "running"
    driver.complete("f")
    assert driver.complete("a") == ["Ready c"]
    assert driver.machine.row(0).attempt == 2
    driver.complete("c")
    assert driver.complete("d") == ["Ended completed"]


def test_retries_a_single_step() -> None:
    driver = make_driver("a b c:a d:b")
    driver.begin()
    driver.fail("a")
    driver.fail("b", tolerated=True)
    driver.fail("d")
    assert driver.retry("a") == ["Ready a"]
    assert driver.format_states() == "Rfpf"
    assert driver.retry("b") == ["Ready b"]  # tolerated, but requested by name
    driver.complete("a")
    driver.complete("c")
    assert driver.complete("b") == ["Ended failed"]


def test_manual_retry_skips_the_backoff_delay() -> None:
    driver = make_driver("a")
    driver.begin()
    driver.start("a")
    driver.machine.retry_at(0, 99_000, NOW_MS)
    driver.save_rows()
    assert driver.rows[0].due_ms == 99_000
    assert driver.retry("a") == ["Ready a"]
    assert driver.rows[0].due_ms is None
    assert driver.machine.next_due_ms() is None


def test_ready_dependents_are_withdrawn_when_a_dependency_is_retried() -> None:
    graph = parse_graph("a b end:a,b free@g:a any:a,b", {"end": "ended", "any": "first"}, groups={"g": StepGroup(1)})
    driver = make_driver(graph)
    driver.begin()
    driver.fail("a", tolerated=True)
    assert driver.complete("b") == ["Ready end"]
    assert driver.format_states() == "fcRRR"
    assert driver.retry("a") == ["Withdraw end", "Withdraw free", "Ready a"]
    assert driver.format_states() == "RcppR"
    assert driver.explain("end") == "waiting for a"
    assert driver.complete("a") == ["Ready end", "Ready free"]


def test_started_dependents_are_not_withdrawn() -> None:
    driver = make_driver("a b:a c:a d:a,x x", {"b": "ended", "c": "ended"})
    driver.begin()
    driver.fail("a")
    driver.start("b", "c")
    driver.machine.retry_at(driver.get_position("b"), 5_000, NOW_MS)
    driver.machine.wake(5_000)
    assert driver.take_effects() == ["Ready b"]
    assert driver.retry("a") == ["Ready a"]
    assert driver.format_states() == "RRrpR"
    driver.complete("x")
    assert driver.complete("a") == ["Ready d"]


def test_retry_restores_steps_cancelled_by_fail_fast() -> None:
    driver = make_driver(parse_graph("a@g b@g c@g", groups={"g": StepGroup(1, True)}))
    driver.begin()
    assert driver.fail("a") == ["Ended failed"]
    assert driver.retry("a") == ["Ready a"]
    assert driver.format_states() == "Rpp"
    assert driver.complete("a") == ["Ready b"]
    assert driver.fail("b") == ["Ended failed"]
    assert driver.format_states() == "cfx"


def test_retrying_a_cancelled_step_restores_no_others() -> None:
    driver = make_driver("a b c", fail_fast=True)
    driver.begin()
    assert driver.fail("a") == ["Withdraw b", "Withdraw c", "Ended failed"]
    assert driver.retry("b") == ["Ready b"]
    assert driver.format_states() == "fRx"


def test_cancelled_execution_can_be_retried() -> None:
    driver = make_driver("a b:a")
    driver.begin()
    driver.start("a")
    driver.cancel()
    with pytest.raises(UserError, match="a is still being stopped"):
        driver.retry()
    assert driver.confirm_cancelled("a") == ["Ended cancelled"]
    assert driver.retry() == ["Ready a"]
    driver.complete("a")
    assert driver.complete("b") == ["Ended completed"]


def test_failed_map_step_retries_only_failed_children() -> None:
    driver = make_driver(parse_graph("m x:m", children={"m": ChildSettings(StepGroup(1))}))
    driver.begin()
    driver.expand("m", 3)
    driver.fail("m[0]")
    driver.complete("m[1]")
    driver.fail("m[2]")
    assert driver.fail("m") == ["Ended failed"]
    assert driver.retry() == ["Ready m[0]"]
    assert driver.format_states() == "rpRcp"
    assert driver.complete("m[0]") == ["Ready m[2]"]
    assert driver.fail("m[2]") == ["Gather m"]
    driver.fail("m")
    assert driver.retry("m[2]") == ["Ready m[2]"]
    assert driver.complete("m[2]") == ["Gather m"]
    assert driver.complete("m") == ["Ready x"]
    assert driver.machine.row(0).attempt == 1


def test_failed_children_can_be_retried_while_others_run() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.expand("m", 2)
    driver.fail("m[0]")
    assert driver.retry() == ["Ready m[0]"]
    driver.complete("m[0]")
    assert driver.complete("m[1]") == ["Gather m"]


def test_nested_children_are_retried_with_their_map_steps() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.expand("m", 2)
    driver.expand("m[0]", 2)
    driver.complete("m[1]")
    driver.fail("m[0][0]")
    driver.complete("m[0][1]")
    driver.fail("m[0]")
    assert driver.fail("m") == ["Ended failed"]
    assert driver.retry("m[0][0]") == ["Ready m[0][0]"]
    assert driver.format_states() == "rrcRc"
    assert driver.complete("m[0][0]") == ["Gather m[0]"]


def test_retried_map_step_needs_a_slot_before_its_children_run() -> None:
    driver = make_driver(parse_graph("m", children={"m": ChildSettings(StepGroup(1), inner=ChildSettings())}))
    driver.begin()
    driver.expand("m", 2)
    for child in ("m[0]", "m[1]"):
        driver.expand(child, 1)
        driver.fail(f"{child}[0]")
        driver.fail(child)
    assert driver.fail("m") == ["Ended failed"]
    assert driver.retry() == ["Ready m[0][0]"]
    assert driver.format_states() == "rrpRp"
    assert driver.explain("m[1][0]") == "waiting for m[1] to resume"
    assert driver.complete("m[0][0]") == ["Gather m[0]"]
    assert driver.complete("m[0]") == ["Ready m[1][0]"]


def test_children_that_wait_for_their_map_step_can_be_skipped_or_cancelled() -> None:
    driver = make_driver(parse_graph("m@g n@g", groups={"g": StepGroup(1)}))
    driver.begin()
    for name in ("m", "n"):
        driver.expand(name, 1)
        driver.fail(f"{name}[0]")
        driver.fail(name)
    assert driver.retry() == ["Ready m[0]"]
    assert driver.skip("n[0]") == []
    driver.complete("m[0]")
    assert driver.complete("m") == ["Gather n"]
    assert driver.fail("n") == ["Ended failed"]
    assert driver.retry() == ["Gather n"]
    driver.complete("n")
    driver = make_driver(parse_graph("m@g n@g", groups={"g": StepGroup(1)}))
    driver.begin()
    for name in ("m", "n"):
        driver.expand(name, 1)
        driver.fail(f"{name}[0]")
        driver.fail(name)
    driver.retry()
    assert driver.skip("n") == []
    assert driver.format_states() == "rkRx"
    assert driver.reason("n[0]") == "n has finished"


def test_rejects_invalid_retries() -> None:
    driver = make_driver("a b:a c:b d e")
    driver.begin()
    with pytest.raises(UserError, match="no step has failed"):
        driver.retry()
    driver.complete("a")
    driver.start("b")
    driver.machine.mark_skipped(driver.get_position("d"), "no", NOW_MS)
    for name, message in (
        ("a", "a has completed"),
        ("b", "b is running"),
        ("c", "c has not started"),
        ("d", "d was skipped"),
        ("e", "e has not started"),
    ):
        with pytest.raises(UserError, match=f"^{message}: only a failed or cancelled step can be retried"):
            driver.retry(name)


def test_children_of_a_completed_map_step_cannot_rerun() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.expand("m", 1)
    assert driver.fail("m[0]") == ["Gather m"]
    with pytest.raises(UserError, match="m is collecting the results of its children"):
        driver.retry("m[0]")
    with pytest.raises(UserError, match="no step has failed"):
        driver.retry()
    assert driver.complete("m") == ["Ended completed"]
    with pytest.raises(UserError, match="m has completed, so its children can no longer run"):
        driver.retry("m[0]")
    with pytest.raises(UserError, match="m has completed, so its children can no longer run"):
        driver.skip("m[0]")


def test_child_cannot_rerun_while_its_map_step_is_stopping() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.expand("m", 2)
    driver.start("m[0]")
    driver.fail("m[1]")
    driver.skip("m")
    with pytest.raises(UserError, match="m is running, so its children can no longer run"):
        driver.skip("m[1]")
