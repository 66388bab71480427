"""The saves on this machine, both of its own jobs and as a holder for others."""

from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

import trio

from coterie.features.state.database import StateDatabase
from coterie.features.state.files import StateFiles
from coterie.features.state.saves import INVALID, SAVE, Save, Slot, rank_save
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries

STATE_DIR: Final = "job-state"


class Superseded(UserError):
    """A save was refused, because a later attempt has taken its place."""

    def __init__(self) -> None:
        super().__init__("another attempt has taken over the job")


class StateStore:
    """Has the newest save that this machine has seen of each slot. A file counts against its run's disk quota."""

    def __init__(self, data_dir: Path, replica: ReplicaQueries, quotas: DiskQuotas) -> None:
        self.directory = data_dir / STATE_DIR
        self.files = StateFiles(self.directory, quotas, self._has_saves, self._forget)
        self.saves = {save.slot: save for save in self.files.read_records(SAVE)}
        self._replica = replica

    def is_in_use(self, slot: Slot) -> bool:
        return slot.file_name in self.files.in_use

    def open(self, slot: Slot) -> AbstractAsyncContextManager[StateDatabase]:
        return self.files.open(slot.file_name, self._find_account(slot))

    def _has_saves(self, name: str) -> bool:
        return any(slot.file_name == name for slot in reversed(self.saves))

    def _forget(self, name: str) -> None:
        self.saves = {slot: save for slot, save in self.saves.items() if slot.file_name != name}

    async def add(self, save: Save) -> None:
        """Store a save whose blocks are in its open database. Raise Superseded if a newer one is there."""
        file = self.files.in_use[save.slot.file_name]
        async with file.lock:
            self.require_newest(save)
            if self.saves.get(save.slot) != save:
                root = bytes.fromhex(save.root)
                await trio.to_thread.run_sync(file.database.replace_save, save.slot.run, root, SAVE.dump_json(save))
                self.saves[save.slot] = save

    def require_newest(self, save: Save) -> None:
        rank = rank_save(self._replica, save)
        if rank == INVALID or rank < rank_save(self._replica, self.saves.get(save.slot)):
            raise Superseded

    async def remove(self, save: Save) -> None:
        """Free a save, unless it has been replaced. May raise UserError."""
        async with self.open(save.slot) as database, self.files.in_use[save.slot.file_name].lock:
            if self.saves.get(save.slot) == save:
                del self.saves[save.slot]  # first, so that a full disk cannot prevent the deletion of the file
                await trio.to_thread.run_sync(database.remove_save, save.slot.run)

    def _find_account(self, slot: Slot) -> PeerId | None:
        run = self._replica.runs.get(slot.run)
        owner = None if run is None else self._replica.runs.get_owners(run)[-1]
        return None if owner == self._replica.me else owner
