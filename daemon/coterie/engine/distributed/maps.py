"""What the jobs before and after the items of a map do. See SPEC.md section 7.17."""

import json
from dataclasses import replace
from typing import Any

from coterie.engine.distributed.job import ERROR_CHARS_MAX, WARNINGS_MAX, JobAssignment, StepReport
from coterie.engine.distributed.job_engine import run_step
from coterie.engine.executor.attempt_tracker import describe_failed_items, describe_oversized_results
from coterie.engine.functions.archives import RunnerList, create_artifact
from coterie.engine.functions.stored_values import ValueStore
from coterie.engine.model import Json
from coterie.engine.queue.item_results import UNFINISHED, describe_left_files, iter_results
from coterie.engine.queue.listing import build_plan, count_lanes, get_child, write_documents
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import Expand, Services, StepCall
from coterie.engine.steps.map import MapConfig, MapExecutor
from coterie.formats.generated_steps import LANES_OUTPUT
from coterie.formats.humanize import truncate_to_line
from coterie.generated.runner_commands import print_line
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


async def list_items(work: JobAssignment) -> StepReport:
    """Evaluate the items of the map, and store them as the list of its dispatcher."""
    queue = work.queue
    assert queue is not None, "only these options name distributed maps"
    listing = await run_step(work, _ItemLister)
    if listing.state != "completed":
        return listing
    items, max_parallel = json.loads(listing.value or listing.result)
    child = get_child(work.own_step)
    plan = build_plan(child, len(items), max_parallel, queue.maps[work.step], is_at_most_once=queue.is_at_most_once)
    with create_artifact(name_list(work.dispatcher)) as archive:
        pack_starts = write_documents(archive, items, ValueStore(work.step, create_artifact))
        write_plan(archive, replace(plan, pack_starts=pack_starts))
    print_line(f"Items: {len(items)}.")
    return StepReport("completed", other_outputs={"total": str(len(items)), LANES_OUTPUT: str(count_lanes(plan) or "")})


def gather_results(work: JobAssignment) -> StepReport:
    listing = work.needs[work.step + ITEMS_SUFFIX].outputs
    if listing.get("state") == "skipped":
        return StepReport("skipped")
    if listing.get("state") != "completed":
        return StepReport("failed", error=listing.get("error") or f"the job {work.step}{ITEMS_SUFFIX} did not finish")
    print_line(f"For the output of the items, run: coterie logs {work.run} {work.step}{BATCH_SUFFIX}")
    if problem := work.needs[work.dispatcher].outputs.get("problem"):
        return StepReport("failed", error=problem)
    notices: list[str] = []
    report = _combine(work, int(listing["total"]), notices)
    return replace(report, warnings=[truncate_to_line(notice, ERROR_CHARS_MAX) for notice in notices[:WARNINGS_MAX]])


def _combine(work: JobAssignment, total: int, notices: list[str]) -> StepReport:
    """Return the map's outcome, and add the list's warnings to `notices`."""
    is_tolerated = get_child(work.own_step).tolerated
    results: list[bytes] = []
    errors: dict[str, str] = {}
    bytes_max = EngineSettings().result_bytes_max
    size = 0
    for index, record, data in iter_results(RunnerList(work.dispatcher), total, notices):
        if record is None:
            errors[f"{work.step}[{index}]"] = UNFINISHED
        elif record.row.left_advice:  # no tolerance covers it, and it is why other items are unfinished
            error = describe_left_files(f"{work.step}[{index}]", record.row, work.run)
            return StepReport("failed", error=error.describe())
        elif not record.row.error:
            results.append(data)
            size += len(data) + 1
        elif is_tolerated:
            results.append(b"null")
            size += len(b"null,")
        else:
            errors[f"{work.step}[{index}]"] = record.row.error
        if size > bytes_max:
            return StepReport("failed", error=describe_oversized_results(bytes_max))
    if errors:
        return StepReport("failed", error=describe_failed_items(list(errors), total, next(iter(errors.values()))))
    return StepReport.from_result(b"[" + b",".join(results) + b"]")
