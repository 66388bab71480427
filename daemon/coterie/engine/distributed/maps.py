"""What the jobs before and after the items of a map do, and its batches. See SPEC.md sections 7.11 and 7.17."""

import json
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

from coterie.engine.distributed.batches import Batch, open_batch, recover_lost_batches, write_progress
from coterie.engine.distributed.division import divide, name_batch
from coterie.engine.distributed.item_recorder import ItemRecorder
from coterie.engine.distributed.job import ERROR_CHARS_MAX, WARNINGS_MAX, JobAssignment, StepReport
from coterie.engine.distributed.job_engine import run_step
from coterie.engine.distributed.payload import QueueOptions, iter_with_nested
from coterie.engine.distributed.stored_results import ItemRow, StoredMap
from coterie.engine.executor.attempt_tracker import describe_failed_items, describe_oversized_results
from coterie.engine.executor.execution import LiveExecution
from coterie.engine.functions.archives import RunnerList, create_artifact
from coterie.engine.functions.messages import encode_json_bytes
from coterie.engine.functions.stored_values import ValueStore
from coterie.engine.model import Json, StepSpec
from coterie.engine.queue.item_results import UNFINISHED, iter_results
from coterie.engine.queue.listing import build_plan, count_lanes, get_child, write_documents
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import Expand, Services, StepCall
from coterie.engine.steps.map import MapConfig, MapExecutor
from coterie.formats.generated_steps import LANES_OUTPUT
from coterie.formats.humanize import truncate_to_line
from coterie.formats.map_progress import BatchProgress
from coterie.generated.runner_commands import format_workflow_command, print_line
from coterie.generated.runner_socket import FIRST_RUN_VARIABLE, ask_runner
from coterie.lists.plan import name_list, write_plan
from coterie_protocols.names import BATCH_SUFFIX, ITEMS_SUFFIX


class _ItemLister(MapExecutor):
    """Returns a map's items and its evaluated limit, instead of running them."""

    async def execute(self, call: StepCall[MapConfig]) -> Any:
        expansion = await super().execute(call)
        return [expansion.items, call.config.max_parallel]


class FixedExpander(MapExecutor):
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
    if work.queue is not None and work.step in work.queue.maps:
        return _store_list(work, work.queue, items, max_parallel)
    _, *nested = iter_with_nested(_find_step(work))
    batch_size = nested[0].batch_size
    rate = min((step.rate for step in nested if step.rate), default=0.0)
    division = divide(len(items), work.options.maps[work.step], max_parallel, batch_size, rate)
    count = len(division.sizes)
    if batch_size and count * batch_size < len(items):
        warning = f"batch_size is raised to {division.sizes[0]}, because the map can have only {count} batches"
        print_line(format_workflow_command("warning", warning))
    StoredMap(work.archives, work.step).store_items(items, division)
    print_line(f"Items: {len(items)}. Batches: {count}, and up to {division.window} at once.")
    outputs = {"total": len(items), "batches": list(map(name_batch, range(count))), "window": division.window}
    return StepReport("completed", other_outputs={name: json.dumps(value) for name, value in outputs.items()})


def _store_list(work: JobAssignment, queue: QueueOptions, items: list[Json], max_parallel: int) -> StepReport:
    child = get_child(_find_step(work))
    plan = build_plan(child, len(items), max_parallel, queue.maps[work.step], is_at_most_once=queue.is_at_most_once)
    with create_artifact(name_list(work.dispatcher)) as archive:
        pack_starts = write_documents(archive, items, ValueStore(work.step, create_artifact))
        write_plan(archive, replace(plan, pack_starts=pack_starts))
    print_line(f"Items: {len(items)}.")
    return StepReport("completed", other_outputs={"total": str(len(items)), LANES_OUTPUT: str(count_lanes(plan) or "")})


async def run_batch(work: JobAssignment) -> StepReport:
    stored = StoredMap(work.archives, work.step)
    async with open_batch(stored, work.batch, work.attempt, work.temporary, work.output) as batch:
        return await _run_items(work, batch)


async def _run_items(work: JobAssignment, batch: Batch) -> StepReport:
    def prepare(live: LiveExecution, now_ms: int) -> None:
        live.steps.indexes[live.steps.position(work.step)] = list(batch.pending)
        live.pacer = batch.pacer

    step = _find_step(work)
    config = {"items": [], "step": step.config["step"], "max_parallel": batch.parallelism}
    steps = tuple(replace(step, config=config, if_="") if other is step else other for other in work.spec.steps)
    # Idempotency keys begin with the execution's ID, which must therefore be the same in reruns.
    part = replace(work, spec=replace(work.spec, steps=steps), run=work.env[FIRST_RUN_VARIABLE])
    expander = partial(FixedExpander, list(batch.pending.values()))
    report = await run_step(part, expander, prepare, [ItemRecorder(batch.journal)])
    return StepReport(report.state, error=report.error)


def gather_results(work: JobAssignment) -> StepReport:
    listing = work.needs[work.step + ITEMS_SUFFIX].outputs
    if listing.get("state") == "skipped":
        return StepReport("skipped")
    if listing.get("state") != "completed":
        return StepReport("failed", error=listing.get("error") or f"the job {work.step}{ITEMS_SUFFIX} did not finish")
    print_line(f"For the output of the items, run: coterie logs {work.run} {work.step}{BATCH_SUFFIX}")
    if work.queue is None or work.step not in work.queue.maps:
        return _combine(work, _iter_batch_rows(work))
    dispatcher = work.needs[work.dispatcher]
    if problem := dispatcher.outputs.get("problem"):
        return StepReport("failed", error=problem)
    notices: list[str] = []
    report = _combine(work, _iter_queue_rows(work, int(listing["total"]), notices))
    return replace(report, warnings=[truncate_to_line(notice, ERROR_CHARS_MAX) for notice in notices[:WARNINGS_MAX]])


def _iter_batch_rows(work: JobAssignment) -> Iterator[tuple[ItemRow, bytes]]:
    stored = StoredMap(work.archives, work.step)
    recover_lost_batches(stored, work.temporary)
    return ((row, encode_json_bytes(row.result)) for row in stored.read_rows(set(ask_runner("list"))))


def _iter_queue_rows(work: JobAssignment, total: int, notices: list[str]) -> Iterator[tuple[ItemRow, bytes]]:
    is_tolerated = get_child(_find_step(work)).tolerated
    for index, record, data in iter_results(RunnerList(work.dispatcher), total, notices):
        if record is None:
            yield ItemRow(index, "unfinished", error=UNFINISHED), b"null"
        elif record.row.error:
            yield ItemRow(index, "tolerated" if is_tolerated else "failed", error=record.row.error), b"null"
        else:
            yield ItemRow(index, "completed"), data


def _combine(work: JobAssignment, rows: Iterable[tuple[ItemRow, bytes]]) -> StepReport:
    """Return the map's outcome, given each item's row and the JSON of its result."""
    states = Counter[str]()
    results: list[bytes] = []
    failed: list[ItemRow] = []
    bytes_max = EngineSettings().result_bytes_max
    size = 0
    for row, result in rows:
        states[row.state] += 1
        results.append(result)
        size += len(result) + 1
        if size > bytes_max:
            return StepReport("failed", error=describe_oversized_results(bytes_max))
        if row.state in ("failed", "unfinished"):
            failed.append(row)
    write_progress(work.output, BatchProgress(states["completed"], states["failed"] + states["tolerated"]))
    if failed:
        ids = [f"{work.step}[{row.index}]" for row in failed]
        return StepReport("failed", error=describe_failed_items(ids, len(results), failed[0].error))
    return StepReport.from_result(b"[" + b",".join(results) + b"]")
