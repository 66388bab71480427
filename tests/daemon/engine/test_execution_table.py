"""Tests for how merge rules and branches decide which steps run."""

import pytest

from coterie.engine.model import Merge, StepState
from support.machine_driver import NOW_MS, make_driver

# --- merge rules ---


@pytest.mark.parametrize(
    ("merge", "ends", "expected", "reason"),
    [
        ("none-failed", "cc", "ready", ""),
        ("none-failed", "ck", "ready", ""),
        ("none-failed", "tk", "ready", ""),
        ("none-failed", "kk", "skipped", "a and b were skipped"),
        ("none-failed", "cf", "skipped", "b failed"),
        ("none-failed", "fx", "skipped", "a failed and b was cancelled"),
        ("none-failed", "ff", "skipped", "a and b failed"),
        ("all", "ct", "ready", ""),
        ("all", "ck", "skipped", "b was skipped"),
        ("all", "fk", "skipped", "a failed and b was skipped"),
        ("any", "fc", "ready", ""),
        ("any", "kt", "ready", ""),
        ("any", "fk", "skipped", "none of a and b completed"),
        ("first", "cf", "ready", ""),
        ("first", "fc", "ready", ""),
        ("first", "xk", "skipped", "none of a and b completed"),
        ("ended", "fx", "ready", ""),
        ("ended", "kk", "ready", ""),
    ],
)
def test_merge_rules(merge: Merge, ends: str, expected: StepState, reason: str) -> None:
    driver = make_driver("a b join:a,b", {"join": merge})
    driver.begin()
    for name, end in zip("ab", ends, strict=True):
        match end:
            case "c":
                driver.complete(name)
            case "t":
                driver.fail(name, tolerated=True)
            case "f":
                driver.fail(name)
            case "x":
                driver.start(name)
                driver.confirm_cancelled(name)
            case _:
                driver.machine.mark_skipped(driver.get_position(name), "no", NOW_MS)
    assert driver.state("join") == expected
    assert driver.reason("join") == reason


def test_only_first_starts_before_all_needs_have_ended() -> None:
    rules: tuple[Merge, ...] = ("none-failed", "all", "any", "ended", "first")
    merge: dict[str, Merge] = {f"m{index}": rule for index, rule in enumerate(rules)}
    driver = make_driver("a b " + " ".join(f"{id_}:a,b" for id_ in merge), merge)
    assert driver.begin() == ["Ready a", "Ready b"]
    assert driver.complete("a") == ["Ready m4"]
    driver.start("m4")
    assert driver.complete("b") == ["Ready m0", "Ready m1", "Ready m2", "Ready m3"]


def test_reason_names_the_only_dependency_of_an_any_merge() -> None:
    driver = make_driver("a b:a", {"b": "any"})
    driver.begin()
    driver.fail("a")
    assert driver.reason("b") == "a failed"


# --- branches ---

BRANCHES = "size small:size large:size join:small,large"
REQUIRED_BRANCHES = {"small": {"size": "small"}, "large": {"size": "large"}}


def test_join_runs_after_the_chosen_branch() -> None:
    driver = make_driver(BRANCHES, arms=REQUIRED_BRANCHES)
    driver.begin()
    assert driver.complete("size", arm="small") == ["Ready small"]
    assert driver.machine.row(0).arm == "small"
    assert (driver.state("large"), driver.reason("large")) == ("skipped", "branch 'large' of size was not chosen")
    assert driver.complete("small") == ["Ready join"]
    assert driver.complete("join") == ["Ended completed"]


@pytest.mark.parametrize("merge", ["none-failed", "all", "any", "first", "ended"])
def test_branch_must_be_chosen_under_every_merge_rule(merge: Merge) -> None:
    driver = make_driver("size x both:size,x", {"both": merge}, {"both": {"size": "small"}})
    driver.begin()
    driver.complete("x")
    assert driver.state("both") == "pending"
    driver.complete("size", arm="large")
    assert driver.state("both") == "skipped"


def test_first_merge_waits_only_for_its_branches() -> None:
    driver = make_driver("size x y j:size,x,y", {"j": "first"}, {"j": {"size": "small"}})
    driver.begin()
    assert driver.complete("x") == []
    assert driver.complete("size", arm="small") == ["Ready j"]


def test_failed_conditional_chooses_no_branch() -> None:
    driver = make_driver(BRANCHES, arms=REQUIRED_BRANCHES)
    driver.begin()
    assert driver.fail("size", tolerated=True) == ["Ended completed"]
    assert driver.format_states() == "fkkk"
