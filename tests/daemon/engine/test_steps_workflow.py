"""Tests for `workflow` and `output` steps."""

from collections.abc import Mapping
from typing import Any

import pytest

from coterie.engine.failures import Classifier, StepFailed
from coterie.engine.model import Json, StepSpec
from coterie.engine.steps.factory import StepExecutorFactory
from support.step_harness import BACKENDS, StepHarness, run_with_step_harness

DOCUMENT: Mapping[str, Json] = {"schema": "coterie.workflow/1", "id": "sub", "steps": [{"x": "${{ item }}"}]}


def run(config: Mapping[str, Json], state: str = "completed", backend: str = "trio") -> tuple[Any, Any]:
    async def scenario(stage: StepHarness) -> tuple[Any, Any]:
        stage.services.sub_run = {"id": "ex-2", "state": state, "outputs": {"n": 1}}
        return await stage.execute("workflow", config), stage.services.workflow_calls

    return run_with_step_harness(scenario, backend, results={"before": 5})


@pytest.mark.parametrize("backend", BACKENDS)
def test_returns_the_outcome_of_the_child_execution(backend: str) -> None:
    result, ran = run({"id": "other", "inputs": {"n": "${{ steps.before.result }}"}}, backend=backend)
    assert result == {"id": "ex-2", "state": "completed", "outputs": {"n": 1}}
    assert ran == [("other", {"n": 5})]


def test_runs_an_inline_document_unchanged() -> None:
    assert run({"document": DOCUMENT})[1] == [(DOCUMENT, {})]


def test_fails_permanently_when_the_child_fails() -> None:
    with pytest.raises(StepFailed, match="child execution ex-2 did not complete: failed") as caught:
        run({"id": "other"}, "failed")
    assert Classifier().classify(caught.value, 0.0).error_class == "validation"


@pytest.mark.parametrize(
    ("config", "problem"),
    [
        ({}, "exactly one of 'file' and 'id' must be given"),
        ({"id": "a", "file": "b.yml"}, "exactly one of 'file' and 'id' must be given"),
        ({"file": "b.yml"}, "'file' can be used only in workflow files"),
        ({"id": "a", "inputs": []}, "'inputs' should be a map, not a list"),
    ],
)
def test_rejects_invalid_config(config: Mapping[str, Json], problem: str) -> None:
    reported = StepExecutorFactory.check_step(StepSpec("it", "workflow", config=config))
    assert len(reported) == 1
    assert reported[0].startswith(problem)


def test_outputs_are_values_as_evaluated() -> None:
    values = {"all": "${{ steps.before.result }}", "text": "n=${{ steps.before.result }}", "fixed": [1]}
    actual = run_with_step_harness(
        lambda stage: stage.execute("output", {"values": values}), "asyncio", results={"before": {"n": 5}}
    )
    assert actual == {"all": {"n": 5}, "text": 'n={"n": 5}', "fixed": [1]}
