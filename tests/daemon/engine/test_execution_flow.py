"""Tests for step groups and the children of map steps."""

import pytest

from coterie.engine.machine.execution_machine import InvalidTransition
from coterie.engine.machine.step_graph import ChildSettings, StepGroup
from support.machine_driver import NOW_MS, make_driver, parse_graph

# --- groups ---


def test_full_group_does_not_block_other_steps() -> None:
    driver = make_driver(parse_graph("g1@g g2@g x g3@g", groups={"g": StepGroup(1)}))
    assert driver.begin() == ["Ready g1", "Ready x"]
    assert driver.explain("g2") == "waiting for a free slot: at most 1 may run at a time"
    assert driver.state("g2") == "pending"
    assert driver.complete("x") == []
    assert driver.fail("g1") == ["Ready g2"]
    driver.start("g2")
    driver.machine.retry_at(driver.get_position("g2"), 5_000, NOW_MS)
    assert driver.take_effects() == ["Ready g3"]  # a step that waits for a retry holds no slot
    driver.machine.wake(5_000)
    assert driver.take_effects() == []
    assert driver.complete("g3") == ["Ready g2"]


def test_group_fail_fast_stops_only_its_members() -> None:
    graph = parse_graph("a@g b@g c@g:x x d:c e:b", {"d": "ended"}, groups={"g": StepGroup(0, True)})
    driver = make_driver(graph)
    driver.begin()
    driver.start("a", "b")
    assert driver.fail("a") == ["Stop b", "Ready d"]
    assert driver.format_states() == "frxRRp"
    assert driver.explain("b") == "stopping: a failed"
    assert driver.reason("c") == "a failed"
    assert driver.confirm_cancelled("b") == []
    assert driver.reason("e") == "b was cancelled"
    assert driver.complete("x") == []
    assert driver.complete("d") == ["Ended failed"]


def test_tolerated_failure_does_not_trigger_fail_fast() -> None:
    driver = make_driver(parse_graph("a@g b@g", groups={"g": StepGroup(1, True)}), fail_fast=True)
    assert driver.begin() == ["Ready a"]
    assert driver.fail("a", tolerated=True) == ["Ready b"]


def test_fail_fast_of_the_execution_ends_everything() -> None:
    driver = make_driver("a b c d:c e", fail_fast=True)
    driver.begin()
    driver.start("a", "b", "c")
    driver.machine.retry_at(driver.get_position("c"), 9_000, NOW_MS)
    assert driver.fail("a") == ["Stop b", "Withdraw e"]
    assert driver.format_states() == "frxxx"
    assert driver.confirm_cancelled("b") == ["Ended failed"]


def test_a_second_failure_while_others_stop_changes_nothing() -> None:
    driver = make_driver(parse_graph("a@g b@g c@g", groups={"g": StepGroup(0, True)}), fail_fast=True)
    driver.begin()
    driver.start("a", "b", "c")
    assert driver.fail("a") == ["Stop b", "Stop c"]
    assert driver.fail("b") == []
    assert driver.complete("c") == ["Ended failed"]
    assert driver.format_states() == "ffc"


# --- map steps ---

MAP = parse_graph("m after:m", children={"m": ChildSettings(StepGroup(2))})


def test_children_run_within_their_limit_and_their_map_step_gathers() -> None:
    driver = make_driver(MAP)
    driver.begin()
    assert driver.expand("m", 3) == ["Ready m[0]", "Ready m[1]"]
    assert driver.machine.get_expansion(0) == (2, 3)
    assert driver.explain("m") == "waiting for 3 of its 3 children"
    driver.start("m[0]", "m[1]")
    assert driver.complete("m[1]") == ["Ready m[2]"]
    driver.complete("m[0]")
    assert driver.complete("m[2]") == ["Gather m"]
    assert driver.explain("m") == "collecting the results of its 3 children"
    assert driver.complete("m") == ["Ready after"]
    assert driver.complete("after") == ["Ended completed"]


def test_a_map_step_without_items_gathers_at_once() -> None:
    driver = make_driver(MAP)
    driver.begin()
    assert driver.machine.get_expansion(0) == (0, 0)
    assert driver.expand("m", 0) == ["Gather m"]
    assert driver.complete("m") == ["Ready after"]


def test_map_step_decides_the_outcome_of_failed_children() -> None:
    driver = make_driver("m", fail_fast=True)
    driver.begin()
    driver.expand("m", 2)
    assert driver.fail("m[0]") == []
    assert driver.fail("m[1]", tolerated=True) == ["Gather m"]
    assert [driver.machine.has_succeeded(child) for child in (1, 2)] == [False, True]
    assert driver.complete("m") == ["Ended completed"]


def test_fail_fast_among_children() -> None:
    driver = make_driver(parse_graph("m x", children={"m": ChildSettings(StepGroup(2, True))}))
    driver.begin()
    driver.expand("m", 3)
    driver.start("m[0]", "m[1]")
    assert driver.fail("m[0]") == ["Stop m[1]"]
    assert driver.reason("m[2]") == "m[0] failed"
    assert driver.confirm_cancelled("m[1]") == ["Gather m"]
    assert driver.fail("m") == []
    assert driver.complete("x") == ["Ended failed"]


def test_children_may_be_map_steps() -> None:
    children = ChildSettings(StepGroup(1), inner=ChildSettings(StepGroup(1)))
    driver = make_driver(parse_graph("m", children={"m": children}))
    driver.begin()
    assert driver.expand("m", 2) == ["Ready m[0]"]
    assert driver.expand("m[0]", 2) == ["Ready m[0][0]"]
    assert driver.complete("m[0][0]") == ["Ready m[0][1]"]
    assert driver.complete("m[0][1]") == ["Gather m[0]"]
    assert driver.complete("m[0]") == ["Ready m[1]"]
    assert driver.expand("m[1]", 0) == ["Gather m[1]"]
    assert driver.complete("m[1]") == ["Gather m"]
    assert driver.complete("m") == ["Ended completed"]


def test_a_map_step_of_a_plain_group_may_expand_too() -> None:
    driver = make_driver(parse_graph("a@g b@g", groups={"g": StepGroup(1)}))
    driver.begin()
    assert driver.expand("a", 2) == ["Ready a[0]", "Ready a[1]"]
    assert driver.expand("a[0]", 1) == ["Ready a[0][0]"]


def test_cancelled_map_step_ends_after_its_children() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.expand("m", 3)
    driver.start("m[0]")
    driver.complete("m[1]")
    assert driver.cancel() == ["Stop m[0]", "Withdraw m[2]"]
    assert driver.format_states() == "rrcx"
    assert driver.confirm_cancelled("m[0]") == ["Ended cancelled"]
    assert driver.format_states() == "xxcx"
    assert driver.reason("m") == "enough"


def test_a_map_step_that_is_stopped_before_it_has_items() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.start("m")
    assert driver.cancel() == ["Stop m"]
    assert driver.expand("m", 2) == ["Ended cancelled"]
    assert driver.format_states() == "xxx"
    driver = make_driver("m")
    driver.begin()
    driver.start("m")
    driver.cancel()
    assert driver.expand("m", 0) == ["Ended cancelled"]


def test_a_cancellation_while_a_map_step_gathers() -> None:
    driver = make_driver("m after:m")
    driver.begin()
    assert driver.expand("m", 0) == ["Gather m"]
    assert driver.cancel() == []
    assert driver.complete("m") == ["Ended cancelled"]
    assert driver.format_states() == "cx"


def test_a_map_step_that_fails_stops_its_children_first() -> None:
    driver = make_driver("m after:m", {"after": "ended"})
    driver.begin()
    driver.expand("m", 2)
    driver.start("m[0]")
    assert driver.fail("m", "took too long") == ["Stop m[0]", "Withdraw m[1]"]
    assert driver.explain("m") == "stopping: took too long"
    assert driver.reason("m") == ""  # after a restart, the reason comes from the children
    assert driver.fail("m", "again") == []
    assert driver.confirm_cancelled("m[0]") == ["Ready after"]
    assert (driver.state("m"), driver.reason("m")) == ("failed", "took too long")


def test_invalid_transitions_of_an_expanded_map_step() -> None:
    driver = make_driver("m")
    driver.begin()
    driver.expand("m", 2)
    with pytest.raises(InvalidTransition, match="completed with 2 unfinished children"):
        driver.machine.mark_completed(0, NOW_MS)
    with pytest.raises(InvalidTransition, match="cancelled with 2 unfinished children"):
        driver.machine.mark_cancelled(0, NOW_MS)
    with pytest.raises(InvalidTransition, match="retried individually"):
        driver.machine.retry_at(0, 0, NOW_MS)
    with pytest.raises(InvalidTransition, match="expanded"):
        driver.machine.expand(0, 1, NOW_MS)


def test_a_group_member_with_children_is_stopped_with_them() -> None:
    graph = parse_graph("m@g bad@g", groups={"g": StepGroup(0, True)})
    driver = make_driver(graph)
    driver.begin()
    driver.expand("m", 2)
    driver.expand("m[0]", 2)
    driver.start("m[0][0]", "m[1]")
    assert driver.fail("bad") == ["Stop m[0][0]", "Withdraw m[0][1]", "Stop m[1]"]
    driver.confirm_cancelled("m[1]")
    assert driver.confirm_cancelled("m[0][0]") == ["Ended failed"]
    assert driver.format_states() == "xfxxxx"
