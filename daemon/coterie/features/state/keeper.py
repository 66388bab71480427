"""The interface between a running job and the place in which its saves are kept."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from coterie.features.state.database import StateDatabase
from coterie.features.state.snapshots import Snapshot
from coterie_protocols.errors import UserError

Unpack = Callable[[Snapshot, StateDatabase], Awaitable[None]]
TakeSnapshot = Callable[[StateDatabase], Awaitable[Snapshot]]


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a restore or a save did, for the job's log. `is_new` is false if there was nothing to do."""

    message: str
    warning: str = ""
    is_new: bool = True


NEW_STATE = Outcome("The job has no saved state yet, so its state is new.", is_new=False)
UNCHANGED = Outcome("The state has not changed since its last save.", is_new=False)


class Keeper(Protocol):
    """The saves of one attempt of a job. Calls must not overlap, and may raise UserError."""

    async def restore(self, unpack: Unpack, write: Callable[[str], None]) -> Outcome: ...

    async def save(self, take: TakeSnapshot) -> Outcome: ...


class TurnLost(UserError):
    """A job is no longer the writer of its named state, so its attempt must end without a result."""

    def __init__(self) -> None:
        super().__init__("another job or attempt has taken over its state")


@runtime_checkable
class NamedKeeper(Keeper, Protocol):
    """The saves of the writer of a named state. Its turn begins with `restore`."""

    async def save_final(self, take: TakeSnapshot, write: Callable[[str], None]) -> Outcome:
        """Save the state of a job that has succeeded, and end the turn."""
        ...

    async def end_turn(self) -> None:
        """End the turn with its last save, unless it has ended. After an error, the job must have no result."""
        ...
