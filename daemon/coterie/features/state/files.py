"""A directory of state databases, which several tasks can use at the same time."""

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TypeVar

import structlog
import trio
from pydantic import TypeAdapter, ValidationError

from coterie.features.state.database import SPACE_CHECK_BYTES, StateDatabase
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie.system.disk import DISK_FULL_HINT, FIT_ABOVE_RESERVES, DiskFailed, measure_headroom
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId

T = TypeVar("T")

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class OpenFile:
    database: StateDatabase
    users: int = 0
    lock: trio.Lock = field(default_factory=trio.Lock)
    """Held while a save is replaced, and while the database is closed."""


@dataclass(frozen=True, slots=True)
class StateFiles:
    """The owner indexes the saves. It says whether a file `has_saves`, and must `forget` those of a deleted one."""

    directory: Path
    quotas: DiskQuotas
    has_saves: Callable[[str], bool]
    forget: Callable[[str], None]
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

    async def _close(self, name: str, account: PeerId | None, database: StateDatabase) -> None:
        try:
            await trio.to_thread.run_sync(database.close if self.has_saves(name) else database.delete)
        except UserError as error:
            log.warning("cannot free a replaced save", file=name, reason=error.message)
        size = self.measure(name)
        if not size:
            self.quotas.refund([name])
            self.forget(name)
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
