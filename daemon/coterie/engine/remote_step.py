"""Run one engine step, or a whole workflow, as a step of a job: `python -m coterie.engine.remote_step`.

The work is described by the run's event, a file with the results of dependencies, and environment variables set by the
runner (see `distributed/work.py`). The outcome is reported through step outputs.

Exit codes: 0 if completed or skipped, 1 if failed, 143 if stopped, or the UserError's code if the work could not start.
"""

import os
import signal
import sys
import time
from pathlib import Path
from typing import Any, Final, cast

import anyio

from coterie.engine.distributed.document import MACHINE_RESOURCES
from coterie.engine.distributed.job import (
    NULL,
    JobAssignment,
    StepPrinter,
    StepReport,
    build_initial_rows,
    format_workflow_command,
    read_assignment,
    serialize_outputs,
)
from coterie.engine.distributed.payload import iter_nested_steps
from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.plan_cache import PlannedWorkflow
from coterie.engine.functions.values import to_plain_json_bytes
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.settings import EngineSettings
from coterie_protocols.errors import UserError

FAILED: Final = 1
TERMINATED: Final = 128 + signal.SIGTERM


def main() -> int:
    """Run the work and return the exit code."""
    # The engine writes UTF-8 regardless of the peer's locale, and the runner reads output line by line.
    cast("Any", sys.stdout).reconfigure(encoding="utf-8", errors="backslashreplace", line_buffering=True)
    try:
        work = read_assignment(os.environ, Path.cwd())
        engine, record = _prepare_engine(work)
    except UserError as error:
        _print_line(format_workflow_command("error", f"{error.message}; {error.hint}" if error.hint else error.message))
        return error.exit_code
    report = anyio.run(_execute, engine, record, work)
    report.write(work.output)
    if report.state == "cancelled":
        return TERMINATED
    return 0 if report.ok else FAILED


def _print_line(line: str) -> None:
    sys.stdout.write(f"{line}\n")


async def _execute(engine: WorkflowEngine, record: ExecutionRecord, work: JobAssignment) -> StepReport:
    report = StepReport("cancelled")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_stop_on_signal, tasks.cancel_scope)
        async with engine:
            await engine.perform(record)
            report = _build_step_report(engine, work) if work.step else _build_workflow_report(engine, work)
        tasks.cancel_scope.cancel()
    if report.error:
        _print_line(format_workflow_command("error", report.error))
    return report


async def _stop_on_signal(scope: anyio.CancelScope) -> None:
    """Cancel on a signal, so that steps can stop gracefully before the runner kills the process."""
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async for _ in signals:
            scope.cancel()


def _prepare_engine(work: JobAssignment) -> tuple[WorkflowEngine, ExecutionRecord]:
    """Return an engine preloaded with the finished steps, and the execution to run. Raise UserError on failure."""
    journal = SqliteJournal(None, durability="none")
    log = StepPrinter(_print_line, work.step)
    engine = WorkflowEngine(settings=_build_settings(work), journal=journal, output=log, observers=[log])
    engine.submissions.directories = work
    part = work.build_spec()
    rows = build_initial_rows(part, work.step, work.needs, work.attempt) if work.step else []
    record = _build_record(work, engine.submissions.plans.plan_spec(part))
    journal.create(record, rows)
    return engine, record


def _build_settings(work: JobAssignment) -> EngineSettings:
    cpu_count = len(os.sched_getaffinity(0))
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    resources = {"cpu": float(cpu_count), "memory": float(memory)}
    for _, step in iter_nested_steps(work.build_spec()):  # the scheduler has reserved enough for the largest step
        resources |= {
            name: max(amount, resources.get(name, 0.0))
            for name, amount in step.resources.items()
            if name in MACHINE_RESOURCES
        }
    return EngineSettings(
        max_concurrent_tasks=max(2, cpu_count),
        resources=resources,
        isolate_functions=True,
        env=work.env,
    )


def _build_record(work: JobAssignment, planned: PlannedWorkflow) -> ExecutionRecord:
    """Build the execution record. It uses the run's ID, so idempotency keys are the same on every peer."""
    return ExecutionRecord(
        id=work.run,
        workflow=planned.spec.id,
        name=planned.spec.name or planned.spec.id,
        document=planned.document,
        plan_hash=planned.hash,
        created_ms=time.time_ns() // 1_000_000,
        inputs=work.inputs,
        submitter=work.submitter,
        priority=planned.spec.priority,
    )


def _build_step_report(engine: WorkflowEngine, work: JobAssignment) -> StepReport:
    position = [step.id for step in work.build_spec().steps].index(work.step)
    row = engine.core.journal.row(work.run, position)
    assert row is not None, "the execution has ended"
    match row.state:
        case "completed":
            data = engine.core.journal.result(work.run, position)
            result = NULL if data is None else to_plain_json_bytes(data).decode()
            value = "" if data is None or data.decode() == result else data.decode()
            return StepReport("completed", row.arm or "", result, value=value).enforce_size_limit(f"step '{work.step}'")
        case "skipped":
            _print_line(engine.explain(work.run, work.step)[0].why)
            return StepReport("skipped")
        case _:
            return StepReport("failed", error=_describe_last_failure(engine, work, position) or row.reason)


def _describe_last_failure(engine: WorkflowEngine, work: JobAssignment, position: int) -> str:
    """Describe the last failed attempt, or return "" if no attempt failed."""
    notes = [note for _, note in engine.core.journal.notes(work.run, position) if note.kind == "failed"]
    return f"{notes[-1].body['class']}: {notes[-1].body['message']}" if notes else ""


def _build_workflow_report(engine: WorkflowEngine, work: JobAssignment) -> StepReport:
    result = engine.result(work.run)
    if not result.ok:
        return StepReport("failed", error=result.reason)
    return StepReport("completed", result=serialize_outputs(result.outputs)).enforce_size_limit(
        f"workflow {work.spec.id}"
    )


if __name__ == "__main__":
    sys.exit(main())
