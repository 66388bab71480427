"""The interfaces between a fleet and what is around it: a queue of jobs, and machines that run runners."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Protocol

from coterie.forge.answers import ApiError
from coterie.forge.runners.fleet import Phase, Registered, Room
from coterie.forge.runners.messages import QueueNews


@dataclass(frozen=True, slots=True)
class Start:
    """The needs of a runner program: plain `options`, and a `secret` that is good for this runner."""

    options: Mapping[str, str]
    secret: str = field(repr=False)


class NameTaken(ApiError):
    """There is a runner of that name."""


class JobQueue(Protocol):
    """The jobs of one place that wait for one label, whoever keeps them.

    Every call raises ApiError where the server refuses it.
    """

    tells_jobs: bool
    """Do its news name the runners that take jobs?"""

    def opened(self) -> AbstractAsyncContextManager[QueueNews]:
        """Begins to listen; gives the state of the queue. Waits while another listener is there."""
        ...

    async def next(self, capacity: int) -> QueueNews | None:
        """The next news, None if there were none for a while. `capacity` is how many runners there may be."""
        ...

    async def prepare(self, runner: str) -> Start:
        """Lets a runner of that name come. Raises NameTaken."""
        ...

    async def registered(self) -> Sequence[Registered]:
        """The runners that the server knows, those of others too."""
        ...

    async def remove(self, runner: Registered) -> bool:
        """Takes a runner off; False if it has a job and stays."""
        ...


class Machines(Protocol):
    """Starts runners on a coterie, or on this machine alone, and tells how they are.

    Which machine takes which runner is theirs to agree on.
    """

    def room(self) -> Room:
        """The slots of all machines that can run runners."""
        ...

    def runners(self) -> Mapping[str, Phase]:
        """The runners of this queue by name, whoever asked for them; those that ended long ago may be missing."""
        ...

    def stranded(self) -> Sequence[str]:
        """The runners that may never start, since the machine that asked for them is gone."""
        ...

    async def start(self, name: str, start: Start) -> None:
        """Has a runner started; returns once `runners` tells of it. Raises UserError."""
        ...

    async def stop(self, name: str, reason: str) -> None:
        """Ends a runner, if it is still there. Raises UserError."""
        ...

    async def changed(self) -> None:
        """Returns when one of the runners may have ended."""
        ...
