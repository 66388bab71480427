"""Collects the step results of a run from the records stored on the peers that ran its tasks."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

import trio

from coterie.cluster.views import JobStepsView, JobTestsView, StepView
from coterie.node.ports.blobs import Blobs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.step_records import (
    DOCUMENT_BYTES_MAX,
    JobSteps,
    StepRecord,
    decode_steps_untrusted,
)
from coterie_protocols.scheduling.tasks.task import DoneRecord

CONCURRENT_FETCHES_MAX: Final = 8
RECORDS_BYTES_MAX: Final = DOCUMENT_BYTES_MAX
"""The limit for one request. A fork chooses the number and size of its records, and anyone with a link can ask."""
TOO_LARGE: Final = f"the summaries, annotations and test results of all jobs exceed {RECORDS_BYTES_MAX // 1024**2} MiB"
WAIT_S: Final = 5.0
"""The timeout for fetching records from other peers. When it expires, the run is returned without those records."""


async def fetch_run_steps(
    run: Run, runs: RunQueries, blobs: Blobs, blob_fetcher: BlobFetcher
) -> tuple[JobStepsView, ...]:
    """Return the steps of each finished job, in run order. If a job's records are unavailable, `missing` says why."""
    results = [done for done in runs.get_results(run) if done.op.steps is not None]
    views: list[JobStepsView] = []
    for done, jobs in zip(results, await fetch_records(results, blobs, blob_fetcher), strict=True):
        views += [JobStepsView(done.op.task, (), jobs)] if isinstance(jobs, str) else map(_build_job_view, jobs)
    return tuple(views)


async def fetch_records(
    results: Sequence[DoneRecord], blobs: Blobs, blob_fetcher: BlobFetcher, wait_s: float = WAIT_S
) -> list[tuple[JobSteps, ...] | str]:
    """Return the step records of each result, or why they are unavailable. Each result must refer to some.

    They are decoded up to RECORDS_BYTES_MAX, smallest first, so that one job cannot displace those of the others.
    """
    records: list[tuple[JobSteps, ...] | str] = ["the machine that has them did not respond in time"] * len(results)
    limiter, deadline = trio.CapacityLimiter(CONCURRENT_FETCHES_MAX), trio.current_time() + wait_s
    stored: list[tuple[int, int, Cid]] = []

    async def fetch(index: int, done: DoneRecord) -> None:
        assert done.op.steps is not None
        try:
            with trio.move_on_at(deadline):
                async with limiter:
                    await blob_fetcher.require((done.op.steps,), (done.header.author,), member=done.header.author)
            if blobs.has(done.op.steps):
                stored.append((blobs.get_size(done.op.steps), index, done.op.steps))
        except UserError as error:
            records[index] = str(error)

    async with trio.open_nursery() as nursery:
        for index, done in enumerate(results):
            nursery.start_soon(fetch, index, done)
    total_bytes = 0
    for size, index, blob in sorted(stored):
        await trio.lowlevel.checkpoint()
        total_bytes += size
        try:
            if total_bytes > RECORDS_BYTES_MAX:
                records[index] = TOO_LARGE
            elif blobs.has(blob):  # it may have been evicted meanwhile
                records[index] = decode_steps_untrusted(blobs.read_bytes(blob))
        except (UserError, BadMessage) as error:
            records[index] = str(error)
    return records


def _build_job_view(job: JobSteps) -> JobStepsView:
    view = None
    if tests := job.tests:
        view = JobTestsView(tests.passed, tests.failed, tests.skipped, tests.failures, tests.problem, tests.suite)
    return JobStepsView(job.id, tuple(map(_build_step_view, job.steps)), "", view)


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
