"""Tests for execution plans, timelines and document validation."""

from functools import partial
from pathlib import Path

import pytest

from coterie.engine.planning.spec_document import spec_from_json
from coterie.engine.service import measurements
from coterie.engine.service.plans import validate
from coterie_protocols.errors import NotFound
from support.executions_harness import (
    make_executions,
    make_shell_step,
    make_step,
    make_workflow_document,
    run_to_completion,
)


async def test_the_plan_of_a_workflow_is_estimated_from_its_executions(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        await run_to_completion(executions, make_shell_step("a", "sleep 0.1"), make_step("b", "a"), make_step("c", "a"))
        plan = await executions.plans.get_execution_plan("flow")
        with pytest.raises(NotFound):
            await executions.plans.get_execution_plan("nothing")
    assert plan["schema"] == "coterie.execution-plan/1"
    assert (plan["batches"], plan["critical_path"][0]) == ([["a"], ["b", "c"]], "a")
    assert plan["estimate"]["sequential_s"] >= 0.1


async def test_validation_reports_all_problems() -> None:
    cyclic = make_workflow_document(
        make_step("a", "c"), make_step("b", "a"), make_step("c", "b"), make_step("d", "nothing")
    )
    report = await validate(partial(spec_from_json, cyclic))
    assert not report.valid
    assert report.cycles == (("a", "c", "b", "a"),)
    assert any("nothing" in problem.message for problem in report.problems)
    malformed = await validate(partial(spec_from_json, {"steps": 7}))
    assert (malformed.valid, malformed.cycles) == (False, ())
    valid = await validate(partial(spec_from_json, make_workflow_document(make_step("a"), make_step("b", "a"))))
    assert (valid.valid, valid.batches, valid.critical_path) == (True, (("a",), ("b",)), ("a", "b"))


async def test_timeline_has_a_bar_per_attempt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    executions = make_executions(tmp_path)
    retry = {"max_attempts": 2, "base_delay": 0.001}
    async with executions.open():
        finished = await run_to_completion(
            executions, make_step("a"), make_shell_step("b", "exit 75", "a", retry=retry), make_step("c", "b")
        )
        timeline = await executions.timelines.get_timeline(finished.id, 0)
        assert [(bar.step, bar.attempt, bar.state) for bar in timeline.bars] == [
            ("a", 1, "completed"),
            ("b", 1, "failed"),
            ("b", 2, "failed"),
        ]
        assert all(bar.ready_at and bar.started_at and bar.ended_at for bar in timeline.bars)
        assert "b" in await executions.timelines.render(finished.id, "text", 80)
        assert (await executions.timelines.render(finished.id, "svg", 80)).startswith("<svg")
        monkeypatch.setattr(measurements, "BARS_MAX", 1)
        first = await executions.timelines.get_timeline(finished.id, 0)
        assert ([bar.step for bar in first.bars], first.next) == (["a"], 1)
        second = await executions.timelines.get_timeline(finished.id, 1)
        assert ([bar.step for bar in second.bars], second.next) == (["b", "b"], None)
