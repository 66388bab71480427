"""The interface between a running job and the place in which its saves are kept."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from coterie.features.state.database import StateDatabase
from coterie.features.state.snapshots import Snapshot

Unpack = Callable[[Snapshot, StateDatabase], Awaitable[None]]
TakeSnapshot = Callable[[StateDatabase], Awaitable[Snapshot]]


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a restore or a save did, for the job's log. `is_new` is false if there was nothing to do."""

    message: str
    warning: str = ""
    is_new: bool = True


NEW_STATE = Outcome("The job has no saved state yet.", is_new=False)
UNCHANGED = Outcome("The state has not changed since its last save.", is_new=False)


class Keeper(Protocol):
    """The saves of one attempt of a job. Calls must not overlap, and may raise UserError."""

    async def restore(self, unpack: Unpack, write: Callable[[str], None]) -> Outcome: ...

    async def save(self, take: TakeSnapshot) -> Outcome: ...
