"""Tells which blobs are needed: by runs that go on or are kept, and by workflows that start by themselves."""

from collections.abc import Iterator
from typing import Final

import trio

from coterie_protocols.clock.ops import RunId, blobs_of
from coterie_protocols.encoding import Cid
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.run import Run

KEPT_RUNS: Final = "kept-runs"
"""The topic of the notes by which members ask each other to keep a run; their keys are its ids."""
AT_A_TIME: Final = 200
"""Runs that are looked at before others have their turn: a few milliseconds."""


async def needed_blobs(replica: Replica) -> set[Cid]:
    """Finds the blobs that must stay. Those that are used from now on count as fresh, and need not be among them."""
    found = {blob for each in replica.coterie.registrations.values() for blob in blobs_of(each.op)}
    kept = replica.coterie.notes(KEPT_RUNS)
    for number, run in enumerate(replica.runs.all):
        if run.id in kept or not replica.runs.has_ended(run):
            found.update(blobs_of_run(run, replica))
        if number % AT_A_TIME == AT_A_TIME - 1:
            await trio.lowlevel.checkpoint()
    return found


def kept_runs(replica: Replica) -> list[Run]:
    """The runs that are never forgotten, so far as they are known."""
    found = [replica.runs.get(RunId(id_)) for id_ in replica.coterie.notes(KEPT_RUNS)]
    return [run for run in found if run is not None]


def blobs_of_run(run: Run, replica: Replica) -> Iterator[Cid]:
    """Its plan and source tree, and the logs, artifacts and records of steps so far."""
    if run.submission is not None:
        yield from blobs_of(run.submission.op)
    for done in replica.runs.results(run):
        yield from blobs_of(done.op)
