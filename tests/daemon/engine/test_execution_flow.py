"""Groups of steps, and the children of map steps."""

import pytest

from coterie.engine.machine.execution_machine import InvalidTransition
from coterie.engine.machine.step_graph import ChildSettings, StepGroup
from support.machine_driver import NOW_MS, make_driver, parse_graph

# --- groups ---


def test_a_full_group_does_not_hold_up_others() -> None:
    play = make_driver(parse_graph("g1@g g2@g x g3@g", groups={"g": StepGroup(1)}))
    assert play.begin() == ["Ready g1", "Ready x"]
    assert play.explain("g2") == "waits for one of the 1 that may run at a time"
    assert play.state("g2") == "pending"
    assert play.complete("x") == []
    assert play.fail("g1") == ["Ready g2"]
    play.start("g2")
    play.machine.retry_at(play.get_position("g2"), 5_000, NOW_MS)
    assert play.take_effects() == ["Ready g3"]  # who waits for another try holds no place
    play.machine.wake(5_000)
    assert play.take_effects() == []
    assert play.complete("g3") == ["Ready g2"]


def test_fail_fast_of_a_group_ends_its_members_and_nobody_else() -> None:
    graph = parse_graph("a@g b@g c@g:x x d:c e:b", {"d": "ended"}, groups={"g": StepGroup(0, True)})
    play = make_driver(graph)
    play.begin()
    play.start("a", "b")
    assert play.fail("a") == ["Stop b", "Ready d"]
    assert play.format_states() == "frxRRp"
    assert play.explain("b") == "is being stopped: a failed"
    assert play.reason("c") == "a failed"
    assert play.confirm_cancelled("b") == []
    assert play.reason("e") == "b was cancelled"
    assert play.complete("x") == []
    assert play.complete("d") == ["Ended failed"]


def test_a_tolerated_failure_is_no_reason_to_fail_fast() -> None:
    play = make_driver(parse_graph("a@g b@g", groups={"g": StepGroup(1, True)}), fail_fast=True)
    assert play.begin() == ["Ready a"]
    assert play.fail("a", tolerated=True) == ["Ready b"]


def test_fail_fast_of_the_execution_ends_everything() -> None:
    play = make_driver("a b c d:c e", fail_fast=True)
    play.begin()
    play.start("a", "b", "c")
    play.machine.retry_at(play.get_position("c"), 9_000, NOW_MS)
    assert play.fail("a") == ["Stop b", "Withdraw e"]
    assert play.format_states() == "frxxx"
    assert play.confirm_cancelled("b") == ["Ended failed"]


def test_a_second_failure_while_others_stop_changes_nothing() -> None:
    play = make_driver(parse_graph("a@g b@g c@g", groups={"g": StepGroup(0, True)}), fail_fast=True)
    play.begin()
    play.start("a", "b", "c")
    assert play.fail("a") == ["Stop b", "Stop c"]
    assert play.fail("b") == []
    assert play.complete("c") == ["Ended failed"]
    assert play.format_states() == "ffc"


# --- map steps ---

MAP = parse_graph("m after:m", children={"m": ChildSettings(StepGroup(2))})


def test_children_run_within_their_limit_and_their_map_step_gathers() -> None:
    play = make_driver(MAP)
    play.begin()
    assert play.expand("m", 3) == ["Ready m[0]", "Ready m[1]"]
    assert play.machine.get_expansion(0) == (2, 3)
    assert play.explain("m") == "waits for 3 of its 3 children"
    play.start("m[0]", "m[1]")
    assert play.complete("m[1]") == ["Ready m[2]"]
    play.complete("m[0]")
    assert play.complete("m[2]") == ["Gather m"]
    assert play.explain("m") == "gathers what its 3 children returned"
    assert play.complete("m") == ["Ready after"]
    assert play.complete("after") == ["Ended completed"]


def test_a_map_step_without_items_gathers_at_once() -> None:
    play = make_driver(MAP)
    play.begin()
    assert play.machine.get_expansion(0) == (0, 0)
    assert play.expand("m", 0) == ["Gather m"]
    assert play.complete("m") == ["Ready after"]


def test_failed_children_leave_it_to_their_map_step_what_follows() -> None:
    play = make_driver("m", fail_fast=True)
    play.begin()
    play.expand("m", 2)
    assert play.fail("m[0]") == []
    assert play.fail("m[1]", tolerated=True) == ["Gather m"]
    assert [play.machine.has_succeeded(child) for child in (1, 2)] == [False, True]
    assert play.complete("m") == ["Ended completed"]


def test_fail_fast_among_children() -> None:
    play = make_driver(parse_graph("m x", children={"m": ChildSettings(StepGroup(2, True))}))
    play.begin()
    play.expand("m", 3)
    play.start("m[0]", "m[1]")
    assert play.fail("m[0]") == ["Stop m[1]"]
    assert play.reason("m[2]") == "m[0] failed"
    assert play.confirm_cancelled("m[1]") == ["Gather m"]
    assert play.fail("m") == []
    assert play.complete("x") == ["Ended failed"]


def test_children_may_be_map_steps() -> None:
    children = ChildSettings(StepGroup(1), inner=ChildSettings(StepGroup(1)))
    play = make_driver(parse_graph("m", children={"m": children}))
    play.begin()
    assert play.expand("m", 2) == ["Ready m[0]"]
    assert play.expand("m[0]", 2) == ["Ready m[0][0]"]
    assert play.complete("m[0][0]") == ["Ready m[0][1]"]
    assert play.complete("m[0][1]") == ["Gather m[0]"]
    assert play.complete("m[0]") == ["Ready m[1]"]
    assert play.expand("m[1]", 0) == ["Gather m[1]"]
    assert play.complete("m[1]") == ["Gather m"]
    assert play.complete("m") == ["Ended completed"]


def test_a_map_step_of_a_plain_group_may_expand_too() -> None:
    play = make_driver(parse_graph("a@g b@g", groups={"g": StepGroup(1)}))
    play.begin()
    assert play.expand("a", 2) == ["Ready a[0]", "Ready a[1]"]
    assert play.expand("a[0]", 1) == ["Ready a[0][0]"]


def test_a_cancelled_map_step_ends_after_its_children_and_is_not_stopped_itself() -> None:
    play = make_driver("m")
    play.begin()
    play.expand("m", 3)
    play.start("m[0]")
    play.complete("m[1]")
    assert play.cancel() == ["Stop m[0]", "Withdraw m[2]"]
    assert play.format_states() == "rrcx"
    assert play.confirm_cancelled("m[0]") == ["Ended cancelled"]
    assert play.format_states() == "xxcx"
    assert play.reason("m") == "enough"


def test_a_map_step_that_is_stopped_before_it_has_items() -> None:
    play = make_driver("m")
    play.begin()
    play.start("m")
    assert play.cancel() == ["Stop m"]
    assert play.expand("m", 2) == ["Ended cancelled"]
    assert play.format_states() == "xxx"
    play = make_driver("m")
    play.begin()
    play.start("m")
    play.cancel()
    assert play.expand("m", 0) == ["Ended cancelled"]


def test_a_cancellation_while_a_map_step_gathers() -> None:
    play = make_driver("m after:m")
    play.begin()
    assert play.expand("m", 0) == ["Gather m"]
    assert play.cancel() == []
    assert play.complete("m") == ["Ended cancelled"]
    assert play.format_states() == "cx"


def test_a_map_step_that_fails_stops_its_children_first() -> None:
    play = make_driver("m after:m", {"after": "ended"})
    play.begin()
    play.expand("m", 2)
    play.start("m[0]")
    assert play.fail("m", "took too long") == ["Stop m[0]", "Withdraw m[1]"]
    assert play.explain("m") == "is being stopped: took too long"
    assert play.reason("m") == ""  # the children tell after a restart
    assert play.fail("m", "again") == []
    assert play.confirm_cancelled("m[0]") == ["Ready after"]
    assert (play.state("m"), play.reason("m")) == ("failed", "took too long")


def test_what_cannot_be_said_of_a_map_step_with_children() -> None:
    play = make_driver("m")
    play.begin()
    play.expand("m", 2)
    with pytest.raises(InvalidTransition, match="completed with 2 children"):
        play.machine.mark_completed(0, NOW_MS)
    with pytest.raises(InvalidTransition, match="cancelled with 2 children"):
        play.machine.mark_cancelled(0, NOW_MS)
    with pytest.raises(InvalidTransition, match="tried again by themselves"):
        play.machine.retry_at(0, 0, NOW_MS)
    with pytest.raises(InvalidTransition, match="expanded"):
        play.machine.expand(0, 1, NOW_MS)


def test_a_group_member_with_children_is_stopped_with_them() -> None:
    graph = parse_graph("m@g bad@g", groups={"g": StepGroup(0, True)})
    play = make_driver(graph)
    play.begin()
    play.expand("m", 2)
    play.expand("m[0]", 2)
    play.start("m[0][0]", "m[1]")
    assert play.fail("bad") == ["Stop m[0][0]", "Withdraw m[0][1]", "Stop m[1]"]
    play.confirm_cancelled("m[1]")
    assert play.confirm_cancelled("m[0][0]") == ["Ended failed"]
    assert play.format_states() == "xfxxxx"
