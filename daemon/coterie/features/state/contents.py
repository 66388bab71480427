"""What a job saves: one directory, or a command's output as well."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol, TypeVar

import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.features.state.database import StateDatabase
from coterie.features.state.keeper import Keeper, Outcome
from coterie.features.state.snapshots import Snapshot
from coterie.system.disk import DISK_FULL_ERRNOS, DISK_FULL_HINT, DiskFailed
from coterie_protocols.errors import BadMessage

T = TypeVar("T")
IsMapped = Callable[[int], bool]


class Pause(Protocol):
    async def __call__(self, read: Callable[[IsMapped], T], /) -> T:
        """Call `read` in a thread, while the job's processes are stopped. Raise UserError."""
        ...


class Tree(Protocol):
    """Files that form one snapshot. See `StateDirectory`."""

    def take_snapshot(self, is_mapped: IsMapped, database: StateDatabase) -> Snapshot: ...

    def restore(self, snapshot: Snapshot, database: StateDatabase) -> None: ...


class Contents(Protocol):
    """Connects a job's files to its keeper. Calls must not overlap."""

    async def restore(self, keeper: Keeper, write: Callable[[str], None]) -> Outcome: ...

    async def take_snapshot(self, pause: Pause, database: StateDatabase) -> Snapshot: ...

    async def save(self, keeper: Keeper, pause: Pause) -> Outcome: ...


@dataclass(frozen=True, slots=True)
class SingleTree:
    """Implements `Contents` for files that all go to the keeper."""

    tree: Tree

    async def restore(self, keeper: Keeper, write: Callable[[str], None]) -> Outcome:
        return await keeper.restore(partial(unpack, self.tree), write)

    async def take_snapshot(self, pause: Pause, database: StateDatabase) -> Snapshot:
        return await pause(lambda is_mapped: self.tree.take_snapshot(is_mapped, database))

    async def save(self, keeper: Keeper, pause: Pause) -> Outcome:
        return await keeper.save(partial(self.take_snapshot, pause))


async def unpack(tree: Tree, snapshot: Snapshot, database: StateDatabase) -> None:
    try:
        await trio.to_thread.run_sync(tree.restore, snapshot, database)
    except (BadMessage, OSError) as error:
        if isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS:
            raise DiskFailed("the disk is too full for the job's state", DISK_FULL_HINT) from None
        raise ActionFailed(f"cannot restore the state: {error}; to start without it, rerun all jobs") from None
