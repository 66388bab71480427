"""Deletes the files of the runs that a user has freed, on every member as soon as it learns of that.

A member never deletes a file that another run names, or that is attached to another series, even to one of which it has
not heard yet.
"""

from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.cluster.retention.gc_roots import RUNS_PER_CHECKPOINT, iter_run_blobs
from coterie.cluster.retention.inventory import Inventory
from coterie.node.interface import Node
from coterie.node.ports.blobs import StoredBlob
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.names import RunId
from coterie_protocols.scheduling.notes import FREED_TOPIC
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run

FREED_REASON: Final = "by `coterie disk free --run`"


async def free_run(node: Node, run: Run) -> list[RunId]:
    """Tell all members to delete the files of a run and of its other attempts, and return those. Raise UserError."""
    runs = node.runs
    if not runs.may_free(node.me, run):
        raise NotAllowed("only its submitter or an admin can free a run", "run this on one of those machines")
    attempts = [other for other in runs.all if get_first_run(other) == get_first_run(run)]
    kept = runs.find_kept()
    for attempt in attempts:
        if not runs.has_ended(attempt):
            raise UserError(f"run {attempt.id} has not finished", f"wait for it, or run: coterie cancel {attempt.id}")
        if runs.awaits_delivery(attempt):
            hint = f"deliver them with `coterie output NAME --new`, or give them up with --new --skip {attempt.id}"
            raise UserError(f"the results of run {attempt.id} have not been delivered", hint)
    if pinned := next((attempt.id for attempt in attempts if attempt.id in kept), None):
        raise UserError(f"run {pinned} is pinned", f"unpin it: coterie workflow keep --undo {pinned}")
    await node.write_notes(FREED_TOPIC, {attempt.id: "freed" for attempt in attempts})
    return [attempt.id for attempt in attempts]


@dataclass(slots=True)
class FreedBlobs:
    inventory: Inventory
    _freed: set[RunId] = field(default_factory=set[RunId])
    _shared: set[Cid] = field(default_factory=set[Cid])
    """Those that other runs name too. Finding them loads the records of all runs."""

    async def find(self) -> list[StoredBlob]:
        """Return the stored blobs that only freed runs need. May raise UserError."""
        inventory = self.inventory
        runs = inventory.replica.runs
        freed = runs.find_freed()
        if freed != self._freed:
            self._freed = freed
            self._shared = set()
        if not freed:
            return []
        # A blob that is attached or used after this listing is touched, and then not evicted.
        stored = (await inventory.scan()).evictable
        attachments = await trio.to_thread.run_sync(inventory.blobs.attachments.list_all)
        series = {get_first_run(run) for run in runs.all if run.id in freed}
        unneeded = await self._find_named([run for run in runs.all if run.id in freed])
        unneeded |= {attachment.blob for attachment in attachments if attachment.series in series}
        unneeded -= {attachment.blob for attachment in attachments if attachment.series not in series}
        unneeded &= {blob.cid for blob in stored} - self._shared
        if unneeded:
            self._shared |= unneeded & await self._find_named([run for run in runs.all if run.id not in freed])
        return [blob for blob in stored if blob.cid in unneeded and blob.cid not in self._shared]

    async def _find_named(self, runs: list[Run]) -> set[Cid]:
        indexed = await self.inventory.run_inputs.list_attachments(runs)
        named = {attachment.blob for attachment in (*indexed.source, *indexed.items)}
        for number, run in enumerate(runs):
            named.update(iter_run_blobs(run, self.inventory.replica))
            if number % RUNS_PER_CHECKPOINT == RUNS_PER_CHECKPOINT - 1:
                await trio.lowlevel.checkpoint()
        return named
