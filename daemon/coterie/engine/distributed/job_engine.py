"""The engine that runs a job's part of a workflow."""

import os
import re
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from math import inf, prod
from typing import Any, Final, cast

from coterie.engine.distributed import packages
from coterie.engine.distributed.job import JobAssignment, StepPrinter, StepReport, build_initial_rows, serialize_outputs
from coterie.engine.distributed.payload import MACHINE_RESOURCES, NAMED_STATE_DIR, iter_nested_steps, iter_with_nested
from coterie.engine.distributed.stored_results import RETURNED_ARTIFACT, store_result
from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.plan_cache import PlannedWorkflow
from coterie.engine.functions.archives import store_files
from coterie.engine.functions.file import OUTBOX_VARIABLE
from coterie.engine.functions.messages import encode_json_bytes
from coterie.engine.functions.result_formats import FORMAT_VARIABLE, ResultFormat
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import Services, StepExecutor
from coterie.generated.runner_commands import print_line

PARALLEL_MAX: Final = 128
"""The number of processes to which `max_parallel` can raise one job."""
NESTED_ROLE: Final = "nested"
"""The role of an engine that runs one outer item of a map of maps."""


async def run_step(
    work: JobAssignment, map_executor: Callable[[Services], StepExecutor[Any]] | None = None
) -> StepReport:
    """Run the job's step. Raise UserError if it cannot start."""
    engine, record = prepare_engine(work)
    async with engine, engine.hosting() as host:
        if map_executor is not None:
            host.set_executor("map", map_executor(host))
        await engine.submissions.run(record, host)
        report = _build_step_report(engine, work)
    return _add_warnings(report, engine)


async def run_workflow(work: JobAssignment) -> StepReport:
    """Run all steps, and store what the workflow returns. Raise UserError if it cannot start."""
    engine, record = prepare_engine(work)
    steps = work.options.returned_steps if work.options else ()
    async with engine:
        result = await engine.perform(record)
        returned = encode_json_bytes({step: result.results.get(step) for step in steps})
    if not result.ok:
        return _add_warnings(StepReport("failed", error=result.reason), engine)
    outputs = serialize_outputs(result.outputs)
    if steps:
        store_result(RETURNED_ARTIFACT, returned)
    store_files(work.outbox, set(re.findall(r"([0-9a-f]{32})/", outputs + returned.decode())))
    return _add_warnings(StepReport("completed", result=outputs), engine)


def _add_warnings(report: StepReport, engine: WorkflowEngine) -> StepReport:
    return replace(report, warnings=cast("StepPrinter", engine.core.output).warnings)


def prepare_engine(work: JobAssignment) -> tuple[WorkflowEngine, ExecutionRecord]:
    """Return an engine preloaded with the finished steps, and the execution to run. Raise UserError on failure."""
    journal = SqliteJournal(None, durability="none")
    log = StepPrinter(print_line, work.step)
    part = work.build_spec()
    engine = WorkflowEngine(settings=_build_settings(work, part), journal=journal, output=log, observers=[log])
    engine.submissions.directories = work
    rows = build_initial_rows(part, work.step, work.needs, work.attempt, work.archives) if work.step else []
    record = _build_record(work, engine.submissions.plans.plan_spec(part))
    journal.create(record, rows)
    return engine, record


def _build_settings(work: JobAssignment, part: WorkflowSpec) -> EngineSettings:
    cpu_count = len(os.sched_getaffinity(0))
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    resources = {"cpu": float(cpu_count), "memory": float(memory)}
    for _, step in iter_nested_steps(part):  # the scheduler has reserved enough for the largest step
        resources |= {
            name: max(amount, resources.get(name, 0.0))
            for name, amount in step.resources.items()
            if name in MACHINE_RESOURCES
        }
    python = None
    env = dict(work.env)
    if work.options is not None:
        env[OUTBOX_VARIABLE] = str(work.outbox)
        if work.options.requirements:
            python, env = packages.activate(env)
    if work.queue is not None:
        env[FORMAT_VARIABLE] = str(ResultFormat.EXACT if work.queue.has_exact_results else ResultFormat.TABLES)
    parallel = min(PARALLEL_MAX, max(part.max_parallel, *map(_count_requested_processes, part.steps)))
    settings = EngineSettings(
        max_concurrent_tasks=parallel if work.role == NESTED_ROLE else max(2, cpu_count, parallel),
        resources=resources,
        isolate_functions=True,
        env=env,
        python=python,
        state_root=work.temporary / NAMED_STATE_DIR,
        refuses_state=not any(step.state for step in part.steps),
    )
    if work.role == "pilot":  # the pilot limits its lanes, and a worker keeps its model while its slot is taken
        return replace(settings, max_concurrent_tasks=sys.maxsize, worker_idle_s=inf)
    return settings


def _count_requested_processes(step: StepSpec) -> int:
    limits = (inner.config.get("max_parallel") for inner in iter_with_nested(step))
    return prod(limit for limit in limits if isinstance(limit, int) and limit > 0)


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
            return StepReport.from_result(engine.core.journal.result(work.run, position), row.arm or "")
        case "skipped":
            print_line(engine.explain(work.run, work.step)[0].why)
            return StepReport("skipped")
        case _:
            return StepReport("failed", error=_describe_last_failure(engine, work, position) or row.reason)


def _describe_last_failure(engine: WorkflowEngine, work: JobAssignment, position: int) -> str:
    """Describe the last failed attempt, or return "" if no attempt failed."""
    notes = [note for _, note in engine.core.journal.notes(work.run, position) if note.kind == "failed"]
    return f"{notes[-1].body['class']}: {notes[-1].body['message']}" if notes else ""
