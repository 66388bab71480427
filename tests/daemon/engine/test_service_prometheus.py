"""Tests that engine metrics use their documented names and have bounded label cardinality."""

from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from coterie.engine.service import prometheus
from coterie.engine.service.prometheus import EngineMetrics
from coterie.engine.service.service import ExecutionSubmission
from support.executions_harness import (
    make_executions,
    make_shell_step,
    make_step,
    make_workflow_document,
    run_to_completion,
)


def collect_samples(metrics: EngineMetrics) -> dict[str, float]:
    registry = CollectorRegistry()
    registry.register(metrics)
    values: dict[str, float] = {}
    for family in text_string_to_metric_families(generate_latest(registry).decode()):
        for sample in family.samples:
            labels = ",".join(f"{key}={value}" for key, value in sorted(sample.labels.items()))
            values[f"{sample.name.removeprefix('coterie_engine_')}{{{labels}}}"] = sample.value
    return values


async def test_counts_executions_steps_and_retries(tmp_path: Path) -> None:
    metrics = EngineMetrics()
    executions = make_executions(tmp_path, metrics)
    metrics.watch(executions.engine.submissions.live)
    retry = {"max_attempts": 2, "base_delay": 0.001}
    async with executions.open():
        await run_to_completion(executions, make_step("a"), make_step("b", "a"))
        await run_to_completion(executions, make_shell_step("c", "exit 75", retry=retry), id="bad")
        await executions.submit(
            ExecutionSubmission(make_workflow_document(make_step("w", type="wait", config={"signal": "go"}), id="held"))
        )
        values = collect_samples(metrics)
    expected = {
        "attempts_total{workflow=flow}": 2,
        "attempts_total{workflow=bad}": 2,
        "retries_total{class=temporary,workflow=bad}": 1,
        "executions_total{state=completed,workflow=flow}": 1,
        "executions_total{state=failed,workflow=bad}": 1,
        "step_seconds_count{state=completed,workflow=flow}": 2,
        "step_seconds_bucket{le=+Inf,state=failed,workflow=bad}": 1,
        "queue_wait_seconds_count{workflow=bad}": 2,
        "execution_seconds_count{state=completed,workflow=flow}": 1,
        "executions_open{state=running}": 1,
        "steps_running{}": 1,
        "steps_waiting{}": 0,
        "lost_total{workflow=flow}": 0,
    }
    assert {name: values.get(name) for name in expected} == expected


async def test_workflow_label_cardinality_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    metrics = EngineMetrics()
    executions = make_executions(tmp_path, metrics)
    monkeypatch.setattr(prometheus, "WORKFLOWS_MAX", 2)
    async with executions.open():
        for name in ("one", "two", "three", "four", "one"):
            await run_to_completion(executions, make_step("a"), id=name)
    values = collect_samples(metrics)
    counted = {name: value for name, value in values.items() if name.startswith("executions_total")}
    assert counted == {
        "executions_total{state=completed,workflow=one}": 2,
        "executions_total{state=completed,workflow=two}": 1,
        "executions_total{state=completed,workflow=other}": 2,
    }
