"""Tests for `wait` steps."""

from collections.abc import Mapping
from typing import Any

import pytest

from coterie.engine.failures import ValidationFailure
from coterie.engine.model import Json, StepSpec
from coterie.engine.steps.factory import StepExecutorFactory
from support.step_harness import BACKENDS, StepHarness, run_with_step_harness


def wait(
    config: Mapping[str, Json], backend: str = "trio", ends: bool = True, **signals: Json
) -> tuple[Any, list[float]]:
    """Run a `wait` step, and return its result and the waits that it requested."""

    async def scenario(stage: StepHarness) -> tuple[Any, list[float]]:
        stage.services.signals = signals
        stage.services.waits_finish = ends
        stage.services.executions = {"ex-9": {"id": "ex-9", "state": "failed", "outputs": {}}}
        return await stage.execute("wait", config), stage.services.waits

    return run_with_step_harness(scenario, backend)


def test_waits_for_a_duration() -> None:
    assert wait({"seconds": 2.5}) == (None, [2.5])
    assert wait({"duration": "1h30m"}) == (None, [5400.0])
    assert wait({"seconds": 0}) == (None, [0.0])


def test_waits_until_a_time_despite_clock_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    hours = iter([0, 0, 8])  # successive clock readings
    monkeypatch.setattr("coterie.engine.steps.wait.CLOCK_POLL_INTERVAL_S", 0.001)
    monkeypatch.setattr("coterie.engine.steps.wait.unix_ms", lambda: next(hours) * 3_600_000)
    assert wait({"until": "1970-01-01T08:00:00Z"}) == (None, [])
    assert next(hours, None) is None
    monkeypatch.undo()
    assert wait({"until": "2001-01-01T00:00:00+02:00"}) == (None, [])


@pytest.mark.parametrize("backend", BACKENDS)
def test_waits_for_a_signal(backend: str) -> None:
    assert wait({"signal": "go"}, backend, go={"by": "ada"})[0] == {"by": "ada"}
    assert wait({"signal": "go", "deadline": "1m"}, backend, ends=False, go=None) == (None, [60.0])


@pytest.mark.parametrize("backend", BACKENDS)
def test_signal_deadline(backend: str) -> None:
    with pytest.raises(ValidationFailure, match="signal 'go' was not received within 60 s"):
        wait({"signal": "go", "deadline": "1m"}, backend)


def test_waits_for_another_execution_with_any_outcome() -> None:
    assert wait({"execution": "ex-9"})[0] == {"id": "ex-9", "state": "failed", "outputs": {}}


@pytest.mark.parametrize(
    ("config", "problem"),
    [
        ({}, "exactly one of seconds, duration, until, signal, execution must be"),
        ({"seconds": 1, "signal": "x"}, "'seconds' and 'signal' cannot be combined; exactly one of"),
        ({"seconds": -1}, "'seconds' should be greater than or equal to 0, not -1"),
        ({"until": "tomorrow"}, "'until' should be a datetime"),
        ({"until": "2027-01-01T00:00:00"}, "'until' should have timezone info"),
        ({"seconds": 1, "deadline": 5}, "'deadline' applies only to a signal"),
    ],
)
def test_rejects_invalid_config(config: Mapping[str, Json], problem: str) -> None:
    reported = StepExecutorFactory.check_step(StepSpec("it", "wait", config=config))
    assert len(reported) == 1
    assert reported[0].startswith(problem)
