"""A directory of state databases, which several tasks can use at the same time."""

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, TypeVar

import structlog
import trio
from pydantic import TypeAdapter, ValidationError

from coterie.features.state.blocks import Block
from coterie.features.state.database import SPACE_CHECK_BYTES, DamagedState, StateDatabase, StoredSave
from coterie.features.state.verification import read_trees
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie.system.disk import DISK_FULL_HINT, FIT_ABOVE_RESERVES, DiskFailed, measure_headroom
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId

REVERIFIED_BYTES_PER_S: Final = 100 * 1024
"""A verification expires sooner the smaller its file is. Repeating it costs at most this much on average."""
REBUILD_WAIT_S_MAX: Final = 20.0
"""How long a verification waits for the other users of a damaged file, the last of which rebuilds it."""

T = TypeVar("T")

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class OpenFile:
    database: StateDatabase
    users: int = 0
    lock: trio.Lock = field(default_factory=trio.Lock)
    """Held while a save is replaced, and while the database is closed."""
    closed: trio.Event = field(default_factory=trio.Event)


@dataclass(frozen=True, slots=True)
class StateFiles:
    """The owner indexes the saves of each file. It can `list_saves`, and must `drop` a damaged one, given its key."""

    directory: Path
    quotas: DiskQuotas
    list_saves: Callable[[str], list[StoredSave]]
    drop: Callable[[str, str], None]
    _verified_at: dict[str, float] = field(default_factory=dict[str, float])
    """When the last successful verification of each file began. Later blocks were checked as they arrived."""
    in_use: dict[str, OpenFile] = field(default_factory=dict[str, OpenFile])

    def read_records(self, adapter: TypeAdapter[T]) -> list[T]:
        records: list[T] = []
        for path in self.directory.glob("*.db"):
            try:
                with closing(StateDatabase(path)) as database:
                    found = list(map(adapter.validate_json, database.list_records()))
                records += found
            except (UserError, ValidationError) as error:
                log.warning("cannot read the state of a job", file=str(path), reason=str(error))
            if not path.exists():
                self.quotas.refund([path.name])
        return records

    def measure(self, name: str) -> int:
        try:
            return (self.directory / name).stat().st_size
        except FileNotFoundError:
            return 0

    @asynccontextmanager
    async def open(self, name: str, account: PeerId | None) -> AsyncGenerator[StateDatabase]:
        """Yield a database. It frees no block until its last user has left, even if its saves are replaced."""
        if name not in self.in_use:
            self.in_use[name] = OpenFile(StateDatabase(self.directory / name, partial(self._require_space, account)))
        file = self.in_use[name]
        file.users += 1
        try:
            async with file.lock:
                pass  # the previous user may still be closing it
            yield file.database
        finally:
            with trio.CancelScope(shield=True):
                async with file.lock:
                    if file.users == 1:
                        await self._close(name, account, file.database)
                    file.users -= 1
            if not file.users:
                del self.in_use[name]
                file.closed.set()

    async def verify(self, name: str, account: PeerId | None, since: float) -> None:
        """Make sure that the index has only verified saves of a file. Raise UserError if that is not possible now."""
        now = trio.current_time()
        since = max(since, now - self.measure(name) / REVERIFIED_BYTES_PER_S)
        if self._verified_at.get(name, -inf) <= since and self.list_saves(name):
            self._verified_at.pop(name, None)
            await self.drop_damaged(name, account)
            if self.list_saves(name):
                self._verified_at[name] = now

    async def drop_damaged(self, name: str, account: PeerId | None, root: str = "") -> None:
        """Read a file's saves, or only those with one root. The caller must not have it open. May raise UserError."""
        async with self.open(name, account) as database:
            file = self.in_use[name]
            try:
                async with file.lock:
                    saves = [save for save in self.list_saves(name) if root in ("", save.root.hex())]
                    await trio.to_thread.run_sync(database.require_saves, saves)
                await read_trees((save.root for save in saves), partial(_read_blocks, database))
                return
            except DamagedState as error:
                damage = error
        with trio.move_on_after(REBUILD_WAIT_S_MAX):
            await file.closed.wait()
        if database.is_damaged:
            raise damage

    async def _close(self, name: str, account: PeerId | None, database: StateDatabase) -> None:
        try:
            if saves := self.list_saves(name):
                for save in await trio.to_thread.run_sync(database.close, saves):
                    self.drop(name, save.key)
            else:
                await trio.to_thread.run_sync(database.delete)
        except UserError as error:
            log.warning("cannot free a replaced or damaged save", file=name, reason=error.message)
        size = self.measure(name)
        if database.is_damaged or not size:
            self._verified_at.pop(name, None)
        if not size:
            self.quotas.refund([name])
            for save in self.list_saves(name):
                self.drop(name, save.key)
        elif account:
            self.quotas.refund([name])
            self.quotas.charge(name, account, size)

    def require_room_for_copy(self, database: StateDatabase, size: int) -> None:
        """Raise UserError if a copy would make this machine unfit, or exceed its quota."""
        growth = size - self.measure(database.path.name)
        if growth > 0:
            self._require_headroom(growth, FIT_ABOVE_RESERVES)
            database.require_space(growth)

    def _require_space(self, account: PeerId | None, added_bytes: int) -> None:
        self._require_headroom(SPACE_CHECK_BYTES, reserves=1)
        with self.quotas.open_reservation(account) as reservation:
            reservation.add(added_bytes)

    def _require_headroom(self, size: int, reserves: float) -> None:
        if measure_headroom(self.directory.parent, reserves) < size:
            raise DiskFailed("the disk is too full for the job's state", DISK_FULL_HINT)


async def _read_blocks(database: StateDatabase, digests: Sequence[bytes]) -> list[Block]:
    return await trio.to_thread.run_sync(lambda: list(map(database.get, digests)))
