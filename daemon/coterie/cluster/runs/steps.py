"""Collects the step results of a run from the records stored on the peers that ran its tasks."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

import trio

from coterie.cluster.views import JobStepsView, StepView
from coterie.peer.blob_fetcher import BlobFetcher
from coterie.ports.blobs import Blobs
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.step_records import StepRecord, decode_steps_untrusted
from coterie_protocols.scheduling.task import DoneRecord

CONCURRENT_FETCHES_MAX: Final = 8
WAIT_S: Final = 5.0
"""The timeout for fetching records from other peers. When it expires, the run is returned without those records."""


async def fetch_run_steps(
    run: Run, runs: RunQueries, blobs: Blobs, blob_fetcher: BlobFetcher
) -> tuple[JobStepsView, ...]:
    """Return the steps of each finished job, in run order. If a job's records are unavailable, `missing` says why."""
    results = runs.get_results(run)
    records = [done for done in results if done.op.steps is not None]
    views_by_task: dict[str, tuple[JobStepsView, ...]] = {}
    limiter = trio.CapacityLimiter(CONCURRENT_FETCHES_MAX)

    async def fetch(done: DoneRecord) -> None:
        async with limiter:
            views_by_task[done.op.task] = await _fetch_task_steps(done, blobs, blob_fetcher)

    with trio.move_on_after(WAIT_S):
        async with trio.open_nursery() as nursery:
            for done in records:
                nursery.start_soon(fetch, done)
    timeout_reason = "the peer that has them did not respond in time"
    return tuple(
        view
        for done in records
        for view in views_by_task.get(done.op.task, (JobStepsView(done.op.task, (), timeout_reason),))
    )


async def _fetch_task_steps(done: DoneRecord, blobs: Blobs, blob_fetcher: BlobFetcher) -> tuple[JobStepsView, ...]:
    assert done.op.steps is not None
    try:
        await blob_fetcher.require((done.op.steps,), (done.header.author,))
        jobs = decode_steps_untrusted(blobs.read_bytes(done.op.steps))
    except (UserError, BadMessage) as error:
        return (JobStepsView(done.op.task, (), str(error)),)
    return tuple(JobStepsView(job.id, tuple(map(_build_step_view, job.steps)), "") for job in jobs)


def _build_step_view(step: StepRecord) -> StepView:
    return StepView(
        number=step.number,
        name=step.name,
        outcome=step.outcome,
        conclusion=step.conclusion,
        started_at=format_rfc3339(step.started_ms),
        ended_at=format_rfc3339(step.ended_ms),
        reason=step.reason,
        annotations=step.annotations,
        summary=step.summary,
        cpu_s=step.cpu_ms / 1000 if step.peak_memory else None,
        peak_memory=step.peak_memory or None,
        cause=step.cause,
        line_ranges=step.line_ranges,
    )


def strip_summaries(jobs: Iterable[JobStepsView]) -> tuple[JobStepsView, ...]:
    """Return the jobs with every non-empty step summary replaced by None, because summaries can be long."""
    return tuple(
        replace(job, steps=tuple(replace(step, summary=None if step.summary else "") for step in job.steps))
        for job in jobs
    )
