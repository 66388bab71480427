"""Tests that the checker of the repository chaos test detects each kind of violation."""

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from namespaces.chaos_history import Disruption, Execution, Pause
from namespaces.push_history import CONTEXT_PREFIX, Push, PushHistory, find_push_violations

JOBS = ("build", "deploy")


def make_run(commit: str, second: int, status: str = "success") -> dict[str, Any]:
    jobs = [{"job": job, "status": status} for job in JOBS]
    return {"occasion": f"push/main/{commit * 40}", "submitted_at": f"{second:03}", "status": status, "jobs": jobs}


def make_history(pushed: str, executed: Sequence[tuple[str, int]]) -> PushHistory:
    """Push one commit per letter, 100 s apart, and build and deploy each of `executed` at its time."""
    history = PushHistory([Push("main", commit * 40, 100.0 * index) for index, commit in enumerate(pushed)])
    history.runs = [make_run(commit, at) for commit, at in executed]
    history.statuses = {commit * 40: {} for commit in pushed}
    for run, (commit, at) in enumerate(executed, 1):
        history.executions += [Execution(run, job, "anna", commit * 40, run, at, at + 1) for job in JOBS]
        history.statuses[commit * 40] = {CONTEXT_PREFIX + job: "success" for job in JOBS}
    return history


@pytest.mark.parametrize(
    ("pushed", "executed"),
    [
        pytest.param("abc", [("a", 1), ("c", 201)], id="replaced between two polls"),
        pytest.param("aba", [("a", 1), ("b", 101), ("a", 201)], id="force push back"),
        pytest.param("aba", [("a", 1)], id="changes that cancel out"),
    ],
)
def test_checker_accepts_correct_histories(pushed: str, executed: Sequence[tuple[str, int]]) -> None:
    assert find_push_violations(make_history(pushed, executed)) == []


@pytest.mark.parametrize(
    ("pushed", "executed", "violation"),
    [
        ("ab", [("a", 1), ("b", 101), ("b", 150)], "deployed twice"),
        ("aba", [("a", 1), ("a", 150), ("a", 201)], "deployed twice"),
        ("abc", [("a", 1), ("c", 201), ("b", 210)], "an earlier push was deployed after"),
        ("a", [("a", 1), ("b", 2)], "had not been pushed"),
        ("ab", [("a", 150), ("b", 101)], "against the order of their tokens"),
        ("ab", [("a", 1)], "got no run"),
        ("aba", [("a", 1), ("b", 101)], "got no run"),
    ],
)
def test_checker_detects_wrong_executions(pushed: str, executed: Sequence[tuple[str, int]], violation: str) -> None:
    history = make_history(pushed, executed)
    history.disruptions.append(Disruption({"anna": "isolate"}, 0.0, 300.0))  # this excuses only repeated builds
    (description,) = find_push_violations(history)
    assert violation in description


@pytest.mark.parametrize(
    ("kinds", "end", "is_excused"),
    [
        ({"bert": "isolate"}, 60.0, True),
        ({"anna": "cut link", "cleo": "kill"}, 60.0, True),
        ({"bert": "isolate"}, 15.0, False),
        ({"bert": "cut link"}, 60.0, False),
        ({"cleo": "isolate", "bert": "cut forge"}, 60.0, False),
    ],
)
def test_only_a_lost_quorum_excuses_a_second_run(kinds: dict[str, str], end: float, is_excused: bool) -> None:
    history = make_history("a", [("a", 1)])
    history.executions.append(Execution(2, "build", "bert", "a" * 40, 0, 50.0, 51.0))
    history.disruptions.append(Disruption(kinds, 10.0, end))
    assert ["a second run" in it for it in find_push_violations(history)] == ([] if is_excused else [True])


def test_only_a_pause_excuses_overlapping_deployments() -> None:
    history = make_history("ab", [("a", 1), ("b", 101)])
    history.executions[1].last_seen_at = 101.5
    (description,) = find_push_violations(history)
    assert "still running" in description
    history.pauses.append(Pause("anna", 2.0, 80.0))
    assert find_push_violations(history) == []


def test_deployment_of_a_paused_daemon_may_reach_its_step_late() -> None:
    history = make_history("ab", [("a", 150), ("b", 101)])
    history.pauses.append(Pause("anna", 2.0, 149.0))
    assert find_push_violations(history) == []


@pytest.mark.parametrize(
    "damage",
    [
        lambda history: history.statuses["a" * 40].clear(),
        lambda history: history.statuses["a" * 40].update({CONTEXT_PREFIX + "build": "pending"}),
        lambda history: history.runs.append(make_run("a", 2, "failure")),
        lambda history: history.runs.clear(),
    ],
    ids=["missing", "pending", "outdated", "without a run"],
)
def test_checker_detects_wrong_statuses(damage: Callable[[PushHistory], None]) -> None:
    history = make_history("a", [("a", 1)])
    damage(history)
    assert "the status of build" in find_push_violations(history)[0]
