"""Collects the outcomes of a run's steps from the records that its tasks left with several peers."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

import trio

from coterie.cluster.views import JobStepsView, StepView
from coterie.peer.copies import Copies
from coterie.ports.blobs import Blobs
from coterie.system.wall_clock import rfc3339
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.step_records import StepRecord, decode_steps_untrusted
from coterie_protocols.scheduling.task import DoneRecord

AT_ONCE: Final = 8
WAIT_S: Final = 5.0
"""The time for records that another peer has: a run is shown without them rather than late."""


async def steps_of_run(run: Run, runs: RunQueries, blobs: Blobs, copies: Copies) -> tuple[JobStepsView, ...]:
    """The jobs that have ended and ran steps, in the order of the run. What cannot be had says why in `missing`."""
    dones = runs.results(run)
    records = [done for done in dones if done.op.steps is not None]
    found: dict[str, tuple[JobStepsView, ...]] = {}
    room = trio.CapacityLimiter(AT_ONCE)

    async def bring(done: DoneRecord) -> None:
        async with room:
            found[done.op.task] = await _brought(done, blobs, copies)

    with trio.move_on_after(WAIT_S):
        async with trio.open_nursery() as nursery:
            for done in records:
                nursery.start_soon(bring, done)
    late = "the peer that has them did not answer in time"
    return tuple(view for done in records for view in found.get(done.op.task, (JobStepsView(done.op.task, (), late),)))


async def _brought(done: DoneRecord, blobs: Blobs, copies: Copies) -> tuple[JobStepsView, ...]:
    assert done.op.steps is not None
    try:
        await copies.need((done.op.steps,), (done.header.author,))
        jobs = decode_steps_untrusted(blobs.content(done.op.steps))
    except (UserError, BadMessage) as error:
        return (JobStepsView(done.op.task, (), str(error)),)
    return tuple(JobStepsView(job.id, tuple(map(_step_view, job.steps)), "") for job in jobs)


def _step_view(step: StepRecord) -> StepView:
    return StepView(
        number=step.number,
        name=step.name,
        outcome=step.outcome,
        conclusion=step.conclusion,
        started_at=rfc3339(step.started_ms),
        ended_at=rfc3339(step.ended_ms),
        reason=step.reason,
        annotations=step.annotations,
        summary=step.summary,
    )


def without_summaries(jobs: Iterable[JobStepsView]) -> tuple[JobStepsView, ...]:
    """The jobs without the summaries of steps, which may be long. What was left out is None."""
    return tuple(
        replace(job, steps=tuple(replace(step, summary=None if step.summary else "") for step in job.steps))
        for job in jobs
    )
