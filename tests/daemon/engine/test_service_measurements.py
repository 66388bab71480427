"""Tests for execution metrics and the critical path. Timestamps are synthetic, so results are deterministic."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from coterie.engine.journal.port import ExecutionRecord, JournalNote, StepRow
from coterie.engine.planning.spec_document import spec_from_json
from coterie.engine.service import measurements
from coterie.engine.service.service import ExecutionService, ExecutionSubmission
from coterie.engine.service.views import CriticalStep, MetricsView
from coterie_protocols.errors import NotFound
from support.executions_harness import (
    make_executions,
    make_shell_step,
    make_step,
    make_workflow_document,
    wait_for_execution,
    wait_until_finished,
)

T0 = 1_700_000_000_000


def make_row(position: int, ready: int, started: int, ended: int, attempt: int = 1, lost: int = 0) -> StepRow:
    """Return a completed step row. Times are in milliseconds after `T0`."""
    return StepRow(position, "completed", attempt, lost, T0 + ready, T0 + started, T0 + ended)


def store_execution(
    executions: ExecutionService, flow: dict[str, Any], rows: Iterable[StepRow], duration_ms: int, *notes: JournalNote
) -> str:
    """Store a completed execution that lasted `duration_ms`, and return its ID."""
    planned = executions.engine.submissions.plans.plan_spec(spec_from_json(flow))
    step_rows = list(rows)
    record = ExecutionRecord(
        id="ex-1",
        workflow="flow",
        name="flow",
        document=planned.document,
        plan_hash=planned.hash,
        created_ms=T0,
        state="completed",
        started_ms=T0,
        ended_ms=T0 + duration_ms,
        counts={"completed": len(step_rows)},
    )
    executions.journal.create(record, step_rows)
    executions.journal.commit(record.id, (), notes)
    return record.id


async def get_metrics(executions: ExecutionService, id_: str, start: int = 0, limit: int = 100) -> MetricsView:
    return await executions.measurer.get_metrics(id_, start, limit)


async def test_reports_parallelism_and_critical_path(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    flow = make_workflow_document(
        make_shell_step("short", "x"),
        make_shell_step("long", "x"),
        make_shell_step("beside", "x"),
        make_step("last", "short", "long"),
    )
    rows = [make_row(0, 0, 0, 100), make_row(1, 0, 0, 400), make_row(2, 0, 50, 450), make_row(3, 400, 420, 500)]
    id_ = store_execution(executions, flow, rows, 500)
    view = await get_metrics(executions, id_)
    assert (view.steps, view.retries, view.lost) == (4, 0, 0)
    assert (view.work_s, view.wall_s, view.parallel_efficiency) == (0.98, 0.5, 1.96)
    assert (view.queue_wait_s, view.queue_wait_max_s) == (0.07, 0.05)
    assert view.critical_path == (CriticalStep("long", 0.0, 0.4), CriticalStep("last", 0.02, 0.08))
    assert view.critical_path_s == 0.48
    assert [(entry.step, entry.duration_max_s) for entry in view.by_step] == [
        ("short", 0.1),
        ("long", 0.4),
        ("beside", 0.4),
        ("last", 0.08),
    ]
    page = await get_metrics(executions, id_, 1, 2)
    assert ([entry.step for entry in page.by_step], page.next) == (["long", "beside"], 3)
    executions.close()


async def test_map_metrics_aggregate_its_children(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    child = {"type": "shell", "config": {"run": "x"}}
    flow = make_workflow_document(make_step("m", type="map", config={"items": [1, 2, 3], "step": child}))
    rows = [make_row(0, 0, 0, 170), make_row(1, 1, 1, 11), make_row(2, 1, 11, 61), make_row(3, 1, 61, 161)]
    expanded = JournalNote(T0, "expanded", 0, {"first": 1, "items": [1, 2, 3]})
    view = await get_metrics(executions, store_execution(executions, flow, rows, 170, expanded))
    map_metrics = view.by_step[0]
    assert (map_metrics.step, map_metrics.items, view.steps) == ("m", 3, 4)
    assert (map_metrics.duration_p50_s, map_metrics.duration_max_s) == (0.05, 0.1)
    assert (map_metrics.queue_wait_p50_s, map_metrics.queue_wait_max_s) == (0.01, 0.06)
    assert view.work_s == 0.16
    executions.close()


async def test_waits_are_not_work_and_retries_are_counted(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    flow = make_workflow_document(make_step("w", type="wait", config={"seconds": 1}), make_shell_step("a", "x"))
    rows = [make_row(0, 0, 0, 1000), make_row(1, 500, 500, 700, attempt=3, lost=1)]
    tried = {"started_ms": T0, "ended_ms": T0 + 150}
    notes = (
        JournalNote(T0 + 150, "failed", 1, {"attempt": 1, **tried}),
        JournalNote(T0 + 400, "lost", 1, {"attempt": 2, "started_ms": T0 + 300}),
    )
    view = await get_metrics(executions, store_execution(executions, flow, rows, 1000, *notes))
    assert (view.retries, view.lost, view.by_step[1].retries) == (1, 1, 2)
    assert view.work_s == 0.45
    executions.close()


async def test_steps_that_never_ran_have_no_durations(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    flow = make_workflow_document(make_step("a"), make_step("b"), make_step("c", "a"), make_step("d", "b"))
    view = await get_metrics(executions, store_execution(executions, flow, [make_row(1, 0, 0, 20)], 20))
    assert [entry.duration_p50_s for entry in view.by_step] == [None, 0.02, None, None]
    assert [entry.step for entry in view.critical_path] == ["b"]
    executions.close()


async def test_running_execution_is_measured_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        submitted = await executions.submit(
            ExecutionSubmission(
                make_workflow_document(make_step("a"), make_step("w", "a", type="wait", config={"signal": "go"}))
            )
        )
        await wait_for_execution(executions, submitted.id, lambda view: view.running == ("w",))
        measured = await get_metrics(executions, submitted.id)
        assert (measured.status, measured.by_step[1].duration_max_s) == ("running", None)
        assert measured.critical_path[-1].step == "a"
        await executions.signal(submitted.id, "go", None)
        await wait_until_finished(executions, submitted.id)
        last = await get_metrics(executions, submitted.id)
        assert last.critical_path[-1].step == "w"
        monkeypatch.setattr(measurements, "CACHE_TTL_MS", 0)
        assert await get_metrics(executions, submitted.id) == last
        with pytest.raises(NotFound):
            await get_metrics(executions, "ex-nothing")


async def test_retried_execution_is_measured_again(tmp_path: Path) -> None:
    executions = make_executions(tmp_path)
    async with executions.open():
        flow = make_workflow_document(
            make_shell_step("a", f"test -e {tmp_path}/there"), make_step("w", "a", type="wait", config={"signal": "go"})
        )
        submitted = await executions.submit(ExecutionSubmission(flow))
        await wait_until_finished(executions, submitted.id)
        assert (await get_metrics(executions, submitted.id)).by_step[0].retries == 0
        (tmp_path / "there").touch()
        await executions.retry(submitted.id, None)
        retried = await wait_for_execution(executions, submitted.id, lambda view: view.running == ("w",))
        assert retried.ended_at is None
        assert (await get_metrics(executions, submitted.id)).by_step[0].retries == 1
        await executions.signal(submitted.id, "go", None)
        await wait_until_finished(executions, submitted.id)
        assert [entry.step for entry in (await get_metrics(executions, submitted.id)).critical_path] == ["a", "w"]


async def test_metrics_of_a_queued_execution_are_empty(tmp_path: Path) -> None:
    executions = make_executions(tmp_path, steps=1)
    async with executions.open():
        await executions.submit(ExecutionSubmission(make_workflow_document(make_shell_step("a", "sleep 30"))))
        waiting = await executions.submit(ExecutionSubmission(make_workflow_document(make_step("b"), id="other")))
        view = await get_metrics(executions, waiting.id)
    assert (view.wall_s, view.parallel_efficiency, view.critical_path) == (0.0, None, ())
