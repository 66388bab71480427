"""The saves on this machine, both of its own jobs and as a holder for others."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import structlog
import trio
from pydantic import ValidationError

from coterie.features.state.database import SPACE_CHECK_BYTES, StateDatabase
from coterie.features.state.saves import INVALID, SAVE, Save, Slot, rank_save
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie.system.disk import DISK_FULL_HINT, DiskFailed, measure_headroom
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries

STATE_DIR: Final = "job-state"

log = structlog.get_logger(__name__)


class Superseded(UserError):
    """A save was refused, because a later attempt has taken its place."""

    def __init__(self) -> None:
        super().__init__("another attempt has taken over the job")


@dataclass(slots=True)
class _OpenFile:
    database: StateDatabase
    users: int = 0
    lock: trio.Lock = field(default_factory=trio.Lock)
    """Held while a save is replaced, and while the database is closed."""


class StateStore:
    """Has the newest save that this machine has seen of each slot. A file counts against its run's disk quota."""

    def __init__(self, data_dir: Path, replica: ReplicaQueries, quotas: DiskQuotas) -> None:
        self.directory = data_dir / STATE_DIR
        self.saves: dict[Slot, Save] = {}
        self._replica = replica
        self._quotas = quotas
        self._open: dict[str, _OpenFile] = {}
        for path in self.directory.glob("*.db"):
            self._load(path)

    def _load(self, path: Path) -> None:
        try:
            with closing(StateDatabase(path)) as database:
                self.saves |= {save.slot: save for save in map(SAVE.validate_json, database.list_records())}
        except (UserError, ValidationError) as error:
            log.warning("cannot read the state of a job", file=str(path), reason=str(error))
        if not path.exists():
            self._forget(path.name)

    def is_in_use(self, slot: Slot) -> bool:
        return slot.file_name in self._open

    def measure(self, slot: Slot) -> int:
        """Return the size of a slot's file."""
        try:
            return (self.directory / slot.file_name).stat().st_size
        except FileNotFoundError:
            return 0

    @asynccontextmanager
    async def open(self, slot: Slot) -> AsyncGenerator[StateDatabase]:
        """Yield a slot's database. It frees no block until its last user has left, even if its saves are replaced."""
        name = slot.file_name
        if name not in self._open:
            require_space = partial(self._require_space, self._find_account(slot))
            self._open[name] = _OpenFile(StateDatabase(self.directory / name, require_space))
        file = self._open[name]
        file.users += 1
        try:
            async with file.lock:
                pass  # the previous user may still be closing it
            yield file.database
        finally:
            with trio.CancelScope(shield=True):
                async with file.lock:
                    if file.users == 1:
                        await self._close(slot, file.database)
                    file.users -= 1
            if not file.users:
                del self._open[name]

    async def _close(self, slot: Slot, database: StateDatabase) -> None:
        name = slot.file_name
        has_saves = slot in self.saves or any(other.file_name == name for other in self.saves)
        try:
            await trio.to_thread.run_sync(database.close if has_saves else database.delete)
        except UserError as error:
            log.warning("cannot free a replaced save", run=slot.run, task=slot.task, reason=error.message)
        size = self.measure(slot)
        if not size:
            self._forget(name)
        elif account := self._find_account(slot):
            self._quotas.refund([name])
            self._quotas.charge(name, account, size)

    def _forget(self, name: str) -> None:
        self._quotas.refund([name])
        self.saves = {slot: save for slot, save in self.saves.items() if slot.file_name != name}

    async def add(self, save: Save) -> None:
        """Store a save whose blocks are in its open database. Raise Superseded if a newer one is there."""
        file = self._open[save.slot.file_name]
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
        async with self.open(save.slot) as database, self._open[save.slot.file_name].lock:
            if self.saves.get(save.slot) == save:
                del self.saves[save.slot]  # first, so that a full disk cannot prevent the deletion of the file
                await trio.to_thread.run_sync(database.remove_save, save.slot.run)

    def _find_account(self, slot: Slot) -> PeerId | None:
        run = self._replica.runs.get(slot.run)
        owner = None if run is None else self._replica.runs.get_owners(run)[-1]
        return None if owner == self._replica.me else owner

    def _require_space(self, account: PeerId | None, added_bytes: int) -> None:
        self.require_headroom(SPACE_CHECK_BYTES, reserves=1)
        with self._quotas.open_reservation(account) as reservation:
            reservation.add(added_bytes)

    def require_headroom(self, size: int, reserves: float) -> None:
        if measure_headroom(self.directory.parent, reserves) < size:
            raise DiskFailed("the disk is too full for the job's state", DISK_FULL_HINT)
