"""Tests that changes to the wall clock do not affect timeouts and delays."""

from pathlib import Path
from typing import Any

import anyio
import pytest

from coterie.engine.definition import Task
from coterie.engine.engine import WorkflowEngine
from coterie.engine.retry import RetryConfig
from coterie.system.wall_clock import unix_ms

HOUR_MS = 3_600_000
LIMIT_S = 20.0
FAST_RETRY = RetryConfig(max_attempts=3, base_delay=0.05, exponential_base=1.0, jitter=False)


class AdjustableClock:
    """A wall clock with an adjustable offset."""

    def __init__(self, engine: WorkflowEngine) -> None:
        self.ahead_ms = 0
        engine.core.now_ms = lambda: unix_ms() + self.ahead_ms


@pytest.mark.parametrize("ahead_ms", [HOUR_MS, -HOUR_MS])
@pytest.mark.parametrize(
    ("options", "timeout_s"),
    [
        ({}, 60.0),
        ({"retry": FAST_RETRY}, None),
        ({"retry": FAST_RETRY, "total_timeout": 60.0}, None),
        ({"queue_timeout": 60}, None),
    ],
    ids=["timeout of the run", "retry", "total timeout", "queue timeout"],
)
def test_wall_clock_jump_has_no_effect(ahead_ms: int, options: dict[str, Any], timeout_s: float | None) -> None:
    async def main() -> None:
        engine = WorkflowEngine(max_concurrent_tasks=1)
        wall, attempts = AdjustableClock(engine), []

        async def work() -> None:
            attempts.append(1)
            wall.ahead_ms = ahead_ms
            if len(attempts) < 3 and "retry" in options:
                raise ConnectionError("down")

        workflow = engine.create_workflow("w", timeout=timeout_s)
        workflow.add_task(Task("first", function=work, **options))
        workflow.add_task(Task("beside", function=work, **options))
        workflow.add_task(Task("last", function=work, dependencies=["first"], **options))
        with anyio.fail_after(LIMIT_S):
            result = await engine.execute_workflow("w")
        assert result.status == "completed", result.reason
        assert 0 <= result.execution_time < LIMIT_S

    anyio.run(main)


@pytest.mark.slow
@pytest.mark.parametrize("task", ["wait", "retry"])
def test_restart_with_earlier_clock_does_not_extend_a_wait(tmp_path: Path, task: str) -> None:
    async def main() -> None:
        attempts: list[int] = []

        async def work() -> None:
            attempts.append(1)
            if len(attempts) == 1:
                raise ConnectionError("down")

        waits = Task("pause", type="wait", config={"seconds": 0.6})
        late = RetryConfig(max_attempts=2, base_delay=0.6, jitter=False)
        for ahead_ms in (0, -HOUR_MS):
            engine = WorkflowEngine(store=tmp_path / "w.db")
            AdjustableClock(engine).ahead_ms = ahead_ms
            engine.create_workflow("w").add_task(waits if task == "wait" else Task("work", work, retry=late))
            with anyio.move_on_after(LIMIT_S if ahead_ms else 0.3) as scope:
                result = await engine.execute_workflow("w", key="k")
                assert result.ok
                assert 0.5 <= result.execution_time < LIMIT_S
            assert scope.cancelled_caught == (not ahead_ms)
            engine.close()

    anyio.run(main)
