"""Describes each distributed map of a run as one row."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from pydantic import TypeAdapter, ValidationError

from coterie.cluster.views import JobStatus, JobView, MapMachineView, MapView, RunView
from coterie.features.maps.progress import BoundedProgress
from coterie.formats.humanize import format_duration, format_rate
from coterie.formats.map_progress import BatchProgress, MachineShare
from coterie_protocols.names import BATCH_SUFFIX, DISPATCH_SUFFIX, ITEMS_SUFFIX

FAILURES_SHOWN_MAX: Final = 20
_ENDED: Final = ("success", "failure", "cancelled", "skipped")
_PROGRESS: Final = TypeAdapter[BatchProgress](BoundedProgress)


def summarize_maps(
    run: RunView, get_live: Callable[[str, str], BatchProgress | None], now_ms: int
) -> Iterator[MapView]:
    by_key = defaultdict[str, list[JobView]](list)
    for job in run.jobs:
        by_key[job.job].append(job)
    for job in run.jobs:
        dividers = by_key.get(job.id + ITEMS_SUFFIX)
        batches = by_key.get(job.id + BATCH_SUFFIX)
        dispatchers = by_key.get(job.id + DISPATCH_SUFFIX)
        if dividers and batches and dispatchers:
            report = _read_output(dispatchers[0]) or get_live(run.run, dispatchers[0].id) or BatchProgress()
            queue = _summarize_queue(dispatchers[0], batches, report, now_ms / 1000)
            yield _add_workflow_jobs(queue, job, dividers[0], dispatchers[0])
        elif dividers and batches:
            yield _summarize_batches(job, dividers[0], batches, now_ms / 1000)
        elif batches and job.is_dispatcher:
            report = _read_output(job) or get_live(run.run, job.id) or BatchProgress()
            yield _summarize_queue(job, batches, report, now_ms / 1000)


def _read_output(batch: JobView) -> BatchProgress | None:
    text = batch.outputs.get("progress")
    try:
        return _PROGRESS.validate_json(text) if text else None
    except ValidationError:  # any workflow can have jobs with these names
        return None


def _summarize_batches(job: JobView, divider: JobView, batches: Sequence[JobView], now_s: float) -> MapView:
    """Describe a map that an earlier release has run. Only the batches that have ended count."""
    progress = {batch.id: _read_output(batch) or BatchProgress() for batch in batches}
    total = _read_total(divider)
    gathered = _read_output(job)  # a lost batch has reported more than it has saved
    counts = [gathered] if gathered else list(progress.values())
    done = sum(report.done for report in counts)
    failed = sum(report.failed for report in counts)
    failures = sorted((item for report in progress.values() for item in report.failures), key=lambda item: item.index)
    rate = _measure_rate([batch for batch in batches if batch.kept_from is None], progress, now_s)
    status = _combine_statuses(job, divider)
    remaining_s = max(0, total - done - failed) / rate if total and rate and status == "running" else None
    parts = (divider, *batches)
    starts = [part.started_at for part in parts if part.started_at and part.kept_from == job.kept_from]
    return MapView(
        id=job.id,
        status=status,
        started_at=min(starts, default=job.started_at),
        needs=divider.needs,
        total=total,
        done=done,
        failed=failed,
        rate=rate,
        remaining_s=remaining_s,
        summary=divider.reason if total is None else _format_summary(total, done, failed, rate, remaining_s),
        failures=tuple(failures[:FAILURES_SHOWN_MAX]),
        parts=tuple(part.id for part in parts),
        troubled_parts=tuple(part.id for part in parts if _has_own_problem(part)),
    )


def _summarize_queue(job: JobView, pilots: Sequence[JobView], report: BatchProgress, now_s: float) -> MapView:
    """`job` is the dispatcher. A pilot that has a reason for its failure has not just taken the dispatcher's status."""
    rate = None
    if job.attempts and job.kept_from is None:
        end_s = _to_seconds(job.ended_at) if job.ended_at else now_s
        took_s = end_s - _to_seconds(job.attempts[-1].started_at)
        count = report.done + report.failed - report.restored
        rate = count / took_s if count > 0 and took_s > 0 else None
    remaining = report.total - report.done - report.failed
    remaining_s = max(0, remaining) / rate if rate and job.status == "running" else None
    summary = _format_summary(report.total, report.done, report.failed, rate, remaining_s)
    return MapView(
        id=job.id,
        status=job.status,
        started_at=job.started_at,
        needs=job.needs,
        total=report.total or None,
        done=report.done,
        failed=report.failed,
        rate=rate,
        remaining_s=remaining_s,
        summary=summary if report.total else job.reason,
        failures=tuple(sorted(report.failures, key=lambda item: item.index)),
        parts=tuple(pilot.id for pilot in pilots),
        troubled_parts=tuple(pilot.id for pilot in pilots if pilot.pauses or (pilot.has_failed and pilot.reason)),
        output_bytes=report.output_bytes,
        dispatcher=job.id,
        problem=_find_problem(job),
        errors=report.errors,
        machines=tuple(_describe_machine(share, is_running=job.status == "running") for share in report.machines),
        history=report.history,
        has_outputs=report.has_outputs,
    )


def _find_problem(dispatcher: JobView) -> str:
    if "progress" in dispatcher.outputs:
        return dispatcher.outputs.get("problem", "")
    return dispatcher.reason if dispatcher.status in ("failure", "cancelled") else ""


def _describe_machine(share: MachineShare, *, is_running: bool) -> MapMachineView:
    """The last report of a list that was cancelled can still have items in progress."""
    took_s = (share.last_ms - share.first_ms) / 1000
    rate = (share.done + share.failed) / took_s if took_s > 0 else None
    if not is_running:
        share = replace(share, activity="absent", running=0)
    return MapMachineView(share.name, share.activity, share.done, share.failed, share.running, rate)


def _add_workflow_jobs(queue: MapView, gatherer: JobView, lister: JobView, dispatcher: JobView) -> MapView:
    """Describe a workflow's map, given the view of its list. The gatherer reports the dispatcher's failure."""
    total = _read_total(lister)
    summary = queue.summary
    if not queue.total:
        summary = lister.reason if total is None else _format_summary(total, 0, 0, None, None)
    starts = [
        part.started_at for part in (lister, dispatcher) if part.started_at and part.kept_from == gatherer.kept_from
    ]
    return replace(
        queue,
        id=gatherer.id,
        status=_combine_statuses(gatherer, lister),
        started_at=min(starts, default=gatherer.started_at),
        needs=lister.needs,
        total=total,
        summary=summary,
        parts=(lister.id, dispatcher.id, *queue.parts),
        troubled_parts=(*[lister.id] * _has_own_problem(lister), *queue.troubled_parts),
    )


def _read_total(divider: JobView) -> int | None:
    text = divider.outputs.get("total", "")
    return int(text) if re.fullmatch(r"[0-9]{1,9}", text) else None


def _combine_statuses(gatherer: JobView, divider: JobView) -> JobStatus:
    if gatherer.status in _ENDED:
        return gatherer.status
    return "running" if divider.status in _ENDED else divider.status


def _has_own_problem(part: JobView) -> bool:
    progress = _read_output(part)
    is_explained = part.status == "failure" and (part.outputs.get("error") or (progress and progress.failed))
    return bool(part.refused_by or part.pauses) or (part.has_failed and not is_explained)


def _measure_rate(batches: Sequence[JobView], progress: Mapping[str, BatchProgress], now_s: float) -> float | None:
    """Return the items that this run has finished per second, since its first batch started."""
    count = 0
    for batch in batches:
        report = progress[batch.id]
        count += report.done + report.failed
        if len(batch.attempts) == 1:  # it has restored the work of an earlier run
            count -= report.restored
    starts = [_to_seconds(attempt.started_at) for batch in batches for attempt in batch.attempts]
    ends = [_to_seconds(batch.ended_at) for batch in batches if batch.ended_at]
    if any(batch.status not in _ENDED for batch in batches):
        ends.append(now_s)
    if count <= 0 or not starts or not ends or max(ends) <= min(starts):
        return None
    return count / (max(ends) - min(starts))


def _to_seconds(time: str) -> float:
    return datetime.fromisoformat(time).timestamp()


def _format_summary(total: int, done: int, failed: int, rate: float | None, remaining_s: float | None) -> str:
    parts = [f"{done:,} of {total:,} done", f"{failed:,} failed"]
    if rate:
        parts.append(format_rate(rate))
    if remaining_s:
        parts.append(f"{format_duration(remaining_s)} left")
    return ", ".join(parts)
