"""What the three kinds of job of a divided map do. See `job_builder.py`, and SPEC.md section 7.11."""

import json
from collections import Counter
from contextlib import closing
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import anyio

from coterie.engine.distributed.batch_journal import BatchJournal
from coterie.engine.distributed.division import Division, divide, name_batch
from coterie.engine.distributed.job import JobAssignment, StepReport, format_workflow_command, print_line, write_outputs
from coterie.engine.distributed.job_engine import run_step, store_files
from coterie.engine.distributed.payload import STATE_DIR, iter_with_nested
from coterie.engine.distributed.stored_results import JOURNAL_MEMBER, ItemRow, StoredMap, name_files, name_journal
from coterie.engine.executor.attempt_tracker import describe_failed_items, describe_oversized_results
from coterie.engine.executor.execution import LiveExecution
from coterie.engine.executor.pacing import Pacer
from coterie.engine.functions.archives import create_artifact
from coterie.engine.functions.messages import encode_json_bytes
from coterie.engine.functions.runner_socket import FIRST_RUN_VARIABLE, ask_runner
from coterie.engine.model import Json, StepSpec
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import Expand, Services, StepCall
from coterie.engine.steps.map import MapConfig, MapExecutor
from coterie.formats.map_progress import REPORT_INTERVAL_S, BatchProgress
from coterie_protocols.names import BATCH_SUFFIX, ITEMS_SUFFIX

MASKED_CHARS_MAX: Final = 64 * 1024


class _ItemLister(MapExecutor):
    """Returns a map's items and its evaluated limit, instead of running them."""

    async def execute(self, call: StepCall[MapConfig]) -> Any:
        expansion = await super().execute(call)
        return [expansion.items, call.config.max_parallel]


class _BatchExpander(MapExecutor):
    """Gives the outermost map its items without evaluating them again."""

    def __init__(self, items: list[Json], services: Services) -> None:
        super().__init__(services)
        self._items = items

    async def execute(self, call: StepCall[MapConfig]) -> Expand:
        return Expand(self._items) if call.context.index is None else await super().execute(call)


def _find_step(work: JobAssignment) -> StepSpec:
    return next(step for step in work.spec.steps if step.id == work.step)


async def divide_items(work: JobAssignment) -> StepReport:
    assert work.options is not None, "only they name divided maps"
    listing = await run_step(work, _ItemLister)
    if listing.state != "completed":
        return listing
    items, max_parallel = json.loads(listing.value or listing.result)
    _, *nested = iter_with_nested(_find_step(work))
    batch_size = nested[0].batch_size
    has_rate = any(step.rate for step in nested)
    division = divide(len(items), work.options.maps[work.step], max_parallel, batch_size, has_rate)
    count = len(division.sizes)
    if batch_size and count * batch_size < len(items):
        warning = f"batch_size is raised to {division.sizes[0]}, because the map can have only {count} batches"
        print_line(format_workflow_command("warning", warning))
    StoredMap(work.archives, work.step).store_items(items, division)
    print_line(f"Items: {len(items)}. Batches: {count}, and up to {division.window} at once.")
    outputs = {"total": len(items), "batches": list(map(name_batch, range(count))), "window": division.window}
    return StepReport("completed", other_outputs={name: json.dumps(value) for name, value in outputs.items()})


async def run_batch(work: JobAssignment) -> StepReport:
    stored = StoredMap(work.archives, work.step)
    division = stored.read_division()
    items = zip(division.list_indexes(work.batch), stored.read_items(work.batch), strict=True)
    path = work.temporary / STATE_DIR / JOURNAL_MEMBER
    with closing(BatchJournal(path, _mask)) as journal:
        pending = {index: item for index, item in items if index not in journal.restored}
        try:
            return await _run_items(work, division, pending, journal)
        finally:  # a cancelled batch also delivers its finished items
            _store_batch(path.parent, name_journal(work.step, work.batch))
            _write_progress(work, journal.progress)


def _store_batch(state: Path, name: str) -> None:
    store_files(state / name_files(name))  # first, because the journal refers to them
    with create_artifact(name) as archive:
        archive.write(state / JOURNAL_MEMBER, JOURNAL_MEMBER)


def _write_progress(work: JobAssignment, progress: BatchProgress) -> None:
    write_outputs(work.output, {"progress": json.dumps(asdict(progress), ensure_ascii=False)})


def _mask(text: str) -> str:
    return str(ask_runner("mask", text=text[:MASKED_CHARS_MAX].encode(errors="backslashreplace").decode()))


async def _run_items(
    work: JobAssignment, division: Division, items: dict[int, Json], journal: BatchJournal
) -> StepReport:
    def prepare(live: LiveExecution, now_ms: int) -> None:
        live.steps.indexes[live.steps.position(work.step)] = list(items)
        # A job that takes another's place waits for a whole turn, because that one may have just started an item.
        first_turn = min(work.batch, division.window) if work.attempt == 1 else division.window
        live.pacer = Pacer(division.window, first_turn, is_batch=True)

    step = _find_step(work)
    config = {"items": [], "step": step.config["step"], "max_parallel": division.compute_parallelism(work.batch)}
    steps = tuple(replace(step, config=config, if_="") if other is step else other for other in work.spec.steps)
    # Idempotency keys begin with the execution's ID, which must therefore be the same in reruns.
    part = replace(work, spec=replace(work.spec, steps=steps), run=work.env[FIRST_RUN_VARIABLE])
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_report_progress, journal)
        report = await run_step(part, partial(_BatchExpander, list(items.values())), prepare, [journal])
        tasks.cancel_scope.cancel()
    return StepReport(report.state, error=report.error)


async def _report_progress(journal: BatchJournal) -> None:
    while True:
        await anyio.to_thread.run_sync(partial(ask_runner, "report", progress=asdict(journal.progress)))
        await anyio.sleep(REPORT_INTERVAL_S)


def gather_results(work: JobAssignment) -> StepReport:
    listing = work.needs[work.step + ITEMS_SUFFIX].outputs
    if listing.get("state") == "skipped":
        return StepReport("skipped")
    if listing.get("state") != "completed":
        return StepReport("failed", error=listing.get("error") or f"the job {work.step}{ITEMS_SUFFIX} did not finish")
    print_line(f"For the output of the items, run: coterie logs {work.run} {work.step}{BATCH_SUFFIX}")
    stored = StoredMap(work.archives, work.step)
    _recover_lost_batches(work, stored)
    states = Counter[str]()
    results: list[bytes] = []
    failed: list[ItemRow] = []
    bytes_max = EngineSettings().result_bytes_max
    size = 0
    for row in stored.read_rows(set(ask_runner("list"))):
        states[row.state] += 1
        results.append(encode_json_bytes(row.result))
        size += len(results[-1]) + 1
        if size > bytes_max:
            return StepReport("failed", error=describe_oversized_results(bytes_max))
        if row.state in ("failed", "unfinished"):
            failed.append(row)
    _write_progress(work, BatchProgress(states["completed"], states["failed"] + states["tolerated"]))
    if failed:
        ids = [f"{work.step}[{row.index}]" for row in failed]
        return StepReport("failed", error=describe_failed_items(ids, len(results), failed[0].error))
    return StepReport.from_result(b"[" + b",".join(results) + b"]")


def _recover_lost_batches(work: JobAssignment, stored: StoredMap) -> None:
    """Store the last save of each batch that has ended without its artifact, so that its results can be read."""
    artifacts = set(ask_runner("list"))
    for batch in range(len(stored.read_division().sizes)):
        name = name_journal(work.step, batch)
        if name not in artifacts:
            state = work.temporary / ask_runner("recover", name=name_batch(batch))
            if (state / JOURNAL_MEMBER).exists():
                _store_batch(state, name)
