"""Tests for `conditional` steps."""

from collections.abc import Mapping
from typing import Any

import pytest

from coterie.engine.failures import ConfigurationFailure
from coterie.engine.model import Json, StepSpec
from coterie.engine.steps.executor import Chosen
from coterie.engine.steps.factory import StepExecutorFactory
from support.step_harness import BACKENDS, run_with_step_harness


def choose(branches: list[Json], backend: str = "trio", **context: Any) -> Any:
    config = {"branches": branches}
    return run_with_step_harness(
        lambda stage: stage.execute("conditional", config, **context), backend, results={"count": 5, "none": None}
    )


@pytest.mark.parametrize("backend", BACKENDS)
def test_first_true_branch_is_chosen(backend: str) -> None:
    branches: list[Json] = [
        {"name": "many", "if": "${{ steps.count.result > 10 }}", "then": ["a"]},
        {"name": "some", "if": "steps.count.result > 1"},
        {"name": "also", "if": True},
    ]
    assert choose(branches, backend) == Chosen("some", "some")


def test_the_last_branch_may_be_the_default() -> None:
    assert choose([{"name": "a", "if": "needs.none.result"}, {"name": "b"}]) == Chosen("b", "b")
    assert choose([{"name": "a", "if": False}]) == Chosen("", "")
    assert choose([{"name": "a", "if": "item == 3"}], item=3) == Chosen("a", "a")


def test_an_expression_may_fail_when_it_is_evaluated() -> None:
    with pytest.raises(ConfigurationFailure, match="branch 'a': Error parsing JSON"):
        choose([{"name": "a", "if": "fromJSON('{')"}])


@pytest.mark.parametrize(
    ("branches", "problem"),
    [
        ([], "'branches': List should have at least 1 item"),
        (
            [{"name": "a"}, {"name": "b", "if": "true"}],
            "branch 'a' has no 'if': only the last branch may be the default",
        ),
        ([{"name": "a", "if": "true"}, {"name": "a"}], "duplicate branch name 'a'"),
        ([{"name": "a", "if": "github.ref"}], "'branches[0].if': Unrecognized named-value: 'github'"),
        ([{"name": "a", "if": "${{ steps.* }}"}], "'branches[0].if': 'steps.*' does not specify a step"),
        ([{"name": ""}], "'branches[0].name': String should have at least 1 character"),
        ([{"name": "a", "than": 5}], "unknown field 'branches[0].than'"),
    ],
)
def test_rejects_invalid_config(branches: list[Json], problem: str) -> None:
    config: Mapping[str, Json] = {"branches": branches}
    reported = StepExecutorFactory.check_step(StepSpec("it", "conditional", config=config))
    assert len(reported) == 1
    assert reported[0].startswith(problem)
