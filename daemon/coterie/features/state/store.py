"""The saves on this machine, both of its own jobs and as a holder for others."""

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.features.state.database import StateDatabase, StoredSave
from coterie.features.state.files import StateFiles
from coterie.features.state.saves import INVALID, SAVE, Save, Slot, rank_save
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries

STATE_DIR: Final = "job-state"

log = structlog.get_logger(__name__)


class Superseded(UserError):
    """A save was refused, because a later attempt has taken its place."""

    def __init__(self) -> None:
        super().__init__("another attempt has taken over the job")


class StateStore:
    """Has the newest save that this machine has seen of each slot. A file counts against its run's disk quota."""

    def __init__(self, data_dir: Path, replica: ReplicaQueries, quotas: DiskQuotas) -> None:
        self.directory = data_dir / STATE_DIR
        self.files = StateFiles(self.directory, quotas, self._list_saves, self._drop)
        self.saves: dict[Slot, Save] = {}
        self.dropped: list[Save] = []
        """The saves that were found damaged."""
        self._slots: dict[str, dict[str, Slot]] = {}  # by file and run
        for save in self.files.read_records(SAVE):
            self._remember(save)
        self._replica = replica

    def is_in_use(self, slot: Slot) -> bool:
        return slot.file_name in self.files.in_use

    def open(self, slot: Slot) -> AbstractAsyncContextManager[StateDatabase]:
        return self.files.open(slot.file_name, self._find_account(slot))

    async def verify(self, save: Save, since: float) -> None:
        await self.files.verify(save.slot.file_name, self._find_account(save.slot), since)

    async def list_verified(self, slots: Iterable[Slot], since: float) -> list[Save]:
        verified: list[Slot] = []
        for save in filter(None, map(self.saves.get, slots)):
            try:
                await self.verify(save, since)
                verified.append(save.slot)
            except UserError as error:
                log.warning("cannot verify a save", run=save.slot.run, task=save.slot.task, reason=error.message)
        return [self.saves[slot] for slot in verified if slot in self.saves]

    def _list_saves(self, name: str) -> list[StoredSave]:
        saves = (self.saves[slot] for slot in self._slots.get(name, {}).values())
        return [StoredSave(save.slot.run, bytes.fromhex(save.root), SAVE.dump_json(save)) for save in saves]

    def _remember(self, save: Save) -> None:
        self.saves[save.slot] = save
        self._slots.setdefault(save.slot.file_name, {})[save.slot.run] = save.slot

    def _forget(self, name: str, run: str) -> Save:
        slot = self._slots[name].pop(run)
        if not self._slots[name]:
            del self._slots[name]
        return self.saves.pop(slot)

    def _drop(self, name: str, run: str) -> None:
        self.dropped.append(self._forget(name, run))

    async def add(self, save: Save) -> None:
        """Store a save whose blocks are in its open database. Raise Superseded if a newer one is there."""
        file = self.files.in_use[save.slot.file_name]
        async with file.lock:
            self.require_newest(save)
            if self.saves.get(save.slot) != save:
                root = bytes.fromhex(save.root)
                await trio.to_thread.run_sync(file.database.replace_save, save.slot.run, root, SAVE.dump_json(save))
                self._remember(save)

    def require_newest(self, save: Save) -> None:
        rank = rank_save(self._replica, save)
        if rank == INVALID or rank < rank_save(self._replica, self.saves.get(save.slot)):
            raise Superseded

    async def remove(self, save: Save) -> None:
        """Free a save, unless it has been replaced. May raise UserError."""
        async with self.open(save.slot) as database, self.files.in_use[save.slot.file_name].lock:
            if self.saves.get(save.slot) == save:
                # The index comes first, so that a full disk cannot prevent the deletion of the file.
                self._forget(save.slot.file_name, save.slot.run)
                await trio.to_thread.run_sync(database.remove_save, save.slot.run)

    def _find_account(self, slot: Slot) -> PeerId | None:
        run = self._replica.runs.get(slot.run)
        owner = None if run is None else self._replica.runs.get_owners(run)[-1]
        return None if owner == self._replica.me else owner
