"""Finds the blobs that must be retained: those of unfinished and kept runs, and of registered workflows."""

from collections.abc import Iterator
from typing import Final

import trio

from coterie_protocols.clock.ops import RunId, get_referenced_blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.replica.history.pruning import PINNED_RUNS_TOPIC
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run

RUNS_PER_CHECKPOINT: Final = 200
"""The number of runs to inspect (in a few milliseconds) before yielding to other tasks."""


async def find_required_blobs(replica: ReplicaQueries) -> set[Cid]:
    """Return the blobs that must be retained. Blobs used after the scan starts are protected by the grace period."""
    required = {
        blob
        for registration in replica.coterie.registrations.values()
        for blob in get_referenced_blobs(registration.op)
    }
    kept = replica.runs.find_kept()
    for number, run in enumerate(replica.runs.all):
        if run.id in kept or not replica.runs.has_ended(run):
            required.update(iter_run_blobs(run, replica))
        # A schedule can have thousands of kept runs, whose records had to be loaded.
        if run.id in kept or number % RUNS_PER_CHECKPOINT == RUNS_PER_CHECKPOINT - 1:
            await trio.lowlevel.checkpoint()
    return required


def list_pinned_runs(replica: ReplicaQueries) -> list[Run]:
    """Return the pinned runs that are known to this peer."""
    runs = [replica.runs.get(RunId(id_)) for id_ in replica.coterie.get_notes(PINNED_RUNS_TOPIC)]
    return [run for run in runs if run is not None]


def iter_run_blobs(run: Run, replica: ReplicaQueries) -> Iterator[Cid]:
    """Yield a run's plan and source tree, and the logs, artifacts and step records that it has produced so far."""
    if run.submission is not None:
        yield from get_referenced_blobs(run.submission.op)
        yield from (artifact.blob for artifact in run.submission.op.artifacts)
    for done in replica.runs.get_results(run):
        yield from get_referenced_blobs(done.op)
    for task in run.specs:
        for claim in run.get_claims(task):
            attempt, _ = replica.runs.get_claim_outcome(run, claim)
            if attempt is not None and attempt.op.log is not None:
                yield attempt.op.log
