"""The interfaces that the autoscaler depends on: a job queue, and a backend that runs runners."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Protocol

from coterie.features.runners.fleet import Phase, RegisteredRunner, RunnerCapacity
from coterie.features.runners.messages import QueueUpdate
from coterie.forge.client.responses import ApiError


@dataclass(frozen=True, slots=True)
class RunnerLaunch:
    """The input of a runner program: plain `options` and a `secret` that is valid for this runner only."""

    options: Mapping[str, str]
    secret: str = field(repr=False)


class RunnerNameTaken(ApiError):
    """A runner with that name already exists."""


class JobQueue(Protocol):
    """The jobs in one scope that wait for one label, on any forge.

    Every method raises ApiError if the server rejects the request.
    """

    reports_assignments: bool
    """Whether updates name the runners that take jobs."""

    def open_session(self) -> AbstractAsyncContextManager[QueueUpdate]:
        """Start listening and yield the initial state of the queue. Wait while another listener holds the queue."""
        ...

    async def receive(self, capacity: int) -> QueueUpdate | None:
        """Return the next update, or None after a timeout. `capacity` is the maximum number of runners."""
        ...

    async def prepare(self, runner: str) -> RunnerLaunch:
        """Register a runner with the given name. Raise RunnerNameTaken if the name is in use."""
        ...

    async def list_runners(self) -> Sequence[RegisteredRunner]:
        """Return all runners that are registered in the scope, including those not managed by Coterie."""
        ...

    async def remove(self, runner: RegisteredRunner) -> bool:
        """Unregister a runner. Return False, leaving it registered, if it is busy."""
        ...


class RunnerBackend(Protocol):
    """A backend that runs runners in a coterie or on this machine only, and reports their state.

    The backend decides which machine runs which runner.
    """

    def get_capacity(self) -> RunnerCapacity:
        """Return the slots of all machines that can host runners."""
        ...

    def get_phases(self) -> Mapping[str, Phase]:
        """Return the phase of each runner of this queue, whichever member requested it. Old runners may be omitted."""
        ...

    def find_stranded(self) -> Sequence[str]:
        """Return the runners that may never start, because the machine that requested them is offline."""
        ...

    async def start(self, name: str, start: RunnerLaunch) -> None:
        """Request a runner, and return once `get_phases` includes it. Raise UserError on failure."""
        ...

    async def stop(self, name: str, reason: str) -> None:
        """Stop a runner if it is still active. Raise UserError on failure."""
        ...

    async def wait_for_change(self) -> None:
        """Wait until a runner may have finished."""
        ...
