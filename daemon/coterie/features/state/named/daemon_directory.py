"""Lets a task that runs in the daemon use a named state."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.features.state.database import StateDatabase
from coterie.features.state.keeper import Keeper, NamedKeeper
from coterie.features.state.named.client import NamedClient
from coterie.features.state.named.keeper import Reader, TurnKeeper
from coterie.features.state.named.lineage import Lineage
from coterie.features.state.named.record import Writer
from coterie.features.state.saves import hash_json
from coterie.features.state.snapshots import Snapshot, StateDirectory
from coterie.node.ports.blobs import Blobs
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import BadMessage, TryLater
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted


@dataclass(frozen=True, slots=True)
class DaemonDirectory:
    """Implements `NamedDirectory`."""

    keeper: Keeper
    directory: StateDirectory
    write: Callable[[str], None]

    async def restore(self) -> None:
        self.directory.create()
        try:
            outcome = await self.keeper.restore(self._unpack, self.write)
        except ActionFailed as error:  # no other machine would fare better
            raise BadMessage(str(error)) from None
        for line in filter(None, (outcome.message, outcome.warning)):
            self.write(line)

    async def _unpack(self, snapshot: Snapshot, database: StateDatabase) -> None:
        await trio.to_thread.run_sync(self.directory.restore, snapshot, database)

    async def _take_snapshot(self, database: StateDatabase) -> Snapshot:
        return await trio.to_thread.run_sync(self.directory.take_snapshot, lambda _: False, database)

    async def save(self) -> None:
        self.write((await self.keeper.save(self._take_snapshot)).message)

    async def save_final(self) -> None:
        if isinstance(self.keeper, NamedKeeper):
            self.write((await self.keeper.save_final(self._take_snapshot, self.write)).message)


def open_daemon_directory(
    client: NamedClient, blobs: Blobs, task: StartTask, name: str, path: Path, write: Callable[[str], None]
) -> DaemonDirectory:
    """Raise UserError, or BadMessage for the run of a repository, whose authority only its plan shows."""
    node = client.node
    run = node.runs.get(task.run)
    if run is None:
        raise TryLater("the run is no longer valid")
    access = node.runs.get_state_access(run, name)
    if access.address.repository_id:
        raise BadMessage("only a command's list can have a record")
    keeper: Keeper = Reader(client, name, (), access.restriction)
    if not access.restriction:
        writer = Writer(task.run, task.claim, node.me, hash_json(task.task)[:16])
        lineage = Lineage(client.register, access.address, "")
        git = decode_submission_untrusted(blobs.read_bytes(task.plan)).git
        keeper = TurnKeeper(client, lineage, access, writer, task.task, JobTrace(), git)
    return DaemonDirectory(keeper, StateDirectory(path.parent, (path.name,), may_be_mapped=False), write)
