"""Tests how the daemon logs executions. See peer/test_tasks.py for jobs."""

from pathlib import Path

from structlog.testing import capture_logs

from coterie.node.peer.task_log import ExecutionLog
from support.executions_harness import make_executions, make_shell_step, make_step, run_to_completion


async def test_logs_the_outcome_of_each_execution(tmp_path: Path) -> None:
    executions = make_executions(tmp_path, ExecutionLog())
    with capture_logs() as lines:
        async with executions.open():
            await run_to_completion(executions, make_step("a"), id="good")
            await run_to_completion(executions, make_shell_step("c", "exit 3"), id="bad")
    events = [(line["event"], line["workflow"]) for line in lines if "execution" in line]
    assert events == [("execution completed", "good"), ("execution failed", "bad")]
    assert "c: " in next(line["reason"] for line in lines if line["event"] == "execution failed")
