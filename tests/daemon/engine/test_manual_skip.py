"""Tests for skipping a step manually."""

import pytest

from coterie.engine.machine.step_graph import ChildSettings, StepGroup
from coterie_protocols.errors import UserError
from support.machine_driver import NOW_MS, make_driver, parse_graph, restart_driver


def test_a_step_that_has_not_started_can_be_skipped() -> None:
    driver = make_driver("a b:a c:b")
    driver.begin()
    assert driver.skip("a", "not today") == ["Withdraw a", "Ready b"]
    row = driver.machine.row(0)
    assert (row.state, row.tolerated, row.reason) == ("skipped", True, "not today")
    assert driver.explain("a") == "skipped by a user: not today"
    assert driver.skip("b") == ["Withdraw b", "Ready c"]
    assert driver.reason("b") == "skipped by a user"
    assert driver.complete("c") == ["Ended completed"]


def test_explanation_does_not_repeat_the_default_reason() -> None:
    driver = make_driver("a b:a")
    driver.begin()
    driver.skip("a")
    assert driver.explain("a") == "skipped by a user"


def test_skip_waits_for_the_dependencies_of_the_step() -> None:
    driver = make_driver("a b:a c:b d e:d")
    driver.begin()
    assert driver.skip("b", "not today") == []
    assert driver.skip("e") == []
    assert driver.explain("b") == "waiting for a, then will be skipped: not today"
    row = driver.rows[1]
    assert (row.state, row.tolerated, row.reason) == ("pending", True, "not today")
    restarted = restart_driver(driver)
    assert restarted.begin() == ["Ready a", "Ready d"]
    for current in (driver, restarted):
        assert current.complete("a") == ["Ready c"]
        assert current.explain("b") == "skipped by a user: not today"
        current.fail("d")
        assert current.explain("e") == "skipped: d failed"


@pytest.mark.parametrize("end", ["stopped", "fail", "retry"])
def test_a_running_step_is_stopped_and_counts_as_skipped(end: str) -> None:
    driver = make_driver("a b:a")
    driver.begin()
    driver.start("a")
    assert driver.skip("a", "hangs") == ["Stop a"]
    assert (driver.rows[0].state, driver.rows[0].tolerated, driver.rows[0].reason) == ("running", True, "hangs")
    match end:
        case "stopped":
            effects = driver.confirm_cancelled("a")
        case "fail":
            effects = driver.fail("a")
        case _:
            driver.machine.retry_at(0, 9_000, NOW_MS)
            effects = driver.take_effects()
    assert effects == ["Ready b"]
    assert (driver.state("a"), driver.reason("a")) == ("skipped", "hangs")


def test_skipped_running_step_that_completes_is_completed() -> None:
    driver = make_driver("a b:a")
    driver.begin()
    driver.start("a")
    driver.skip("a")
    assert driver.complete("a") == ["Ready b"]
    assert driver.state("a") == "completed"


def test_skipping_a_failed_step_unblocks_dependents() -> None:
    driver = make_driver("a b:a c:b x d:c,x", {"d": "all"})
    driver.begin()
    driver.complete("x")
    assert driver.fail("a") == ["Ended failed"]
    assert driver.skip("a") == ["Ready b"]
    assert driver.format_states() == "kRpcp"
    driver.complete("b")
    driver.complete("c")
    assert driver.complete("d") == ["Ended completed"]


def test_skipping_a_failed_step_restores_steps_cancelled_by_fail_fast() -> None:
    driver = make_driver("a b c d:a", fail_fast=True)
    driver.begin()
    driver.start("a", "b")
    driver.fail("a")
    assert driver.confirm_cancelled("b") == ["Ended failed"]
    assert driver.skip("a") == ["Ready d", "Ready b", "Ready c"]


def test_retry_reruns_several_dependencies_of_one_step() -> None:
    driver = make_driver("a b:a end:a,b", {"end": "ended"})
    driver.begin()
    assert driver.fail("a") == ["Ready end"]
    driver.machine.pause(NOW_MS)
    assert driver.retry() == ["Withdraw end"]
    driver.machine.resume(NOW_MS)
    assert driver.take_effects() == ["Ready a"]
    assert driver.complete("a") == ["Ready b"]
    assert driver.complete("b") == ["Ready end"]


def test_second_failure_keeps_fail_fast_cancellations() -> None:
    driver = make_driver("a b c", fail_fast=True)
    driver.begin()
    driver.start("a", "b")
    driver.fail("a")
    assert driver.fail("b") == ["Ended failed"]
    assert driver.skip("a") == ["Ended failed"]
    assert driver.skip("c") == ["Ended failed"]
    assert driver.retry() == ["Ready b"]


def test_skipping_a_failed_child() -> None:
    graph = parse_graph("m after:m", children={"m": ChildSettings(StepGroup(1, True))})
    driver = make_driver(graph)
    driver.begin()
    driver.expand("m", 3)
    driver.complete("m[0]")
    assert driver.fail("m[1]") == ["Gather m"]
    assert driver.fail("m") == ["Ended failed"]
    assert driver.skip("m[1]") == ["Ready m[2]"]
    assert driver.format_states() == "rpckR"
    assert driver.complete("m[2]") == ["Gather m"]
    assert driver.complete("m") == ["Ready after"]


def test_skipping_the_last_failed_child_gathers_again() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.expand("m", 1)
    driver.fail("m[0]")
    driver.fail("m")
    assert driver.skip("m[0]") == ["Gather m"]
    assert driver.complete("m") == ["Ended completed"]


def test_skipping_a_map_step_stops_its_children() -> None:
    driver = make_driver("m after:m")
    driver.begin()
    driver.expand("m", 2)
    driver.start("m[0]")
    assert driver.skip("m") == ["Stop m[0]", "Withdraw m[1]"]
    assert driver.confirm_cancelled("m[0]") == ["Ready after"]
    assert driver.format_states() == "kRxx"


def test_skipping_a_step_that_is_already_stopping() -> None:
    driver = make_driver(parse_graph("a@g b@g c:b", groups={"g": StepGroup(0, True)}))
    driver.begin()
    driver.start("a", "b")
    driver.fail("a")
    assert driver.skip("b") == []
    assert driver.confirm_cancelled("b") == ["Ready c"]
    assert driver.state("b") == "skipped"


def test_rejects_invalid_skips() -> None:
    driver = make_driver("a b:a c d")
    driver.begin()
    driver.complete("a")
    driver.machine.mark_skipped(driver.get_position("b"), "no", NOW_MS)
    driver.skip("c")
    for name, message in (("a", "a has completed"), ("b", "b was skipped"), ("c", "c was skipped")):
        with pytest.raises(UserError, match=f"^{message}: only a failed or unfinished step"):
            driver.skip(name)
    driver.cancel()
    with pytest.raises(UserError, match="the execution was cancelled"):
        driver.skip("d")
