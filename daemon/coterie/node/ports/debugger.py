"""The interface between a job that pauses at a step and the component that lets users reach it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    import trio

    from coterie.formats.debug_protocol import Pause, Request


@dataclass(frozen=True, slots=True)
class PauseRules:
    """When the jobs of a run pause. A job fails if nobody resumes it within `limit_s` seconds.

    `before` holds the IDs or names of the steps that have a breakpoint.
    """

    limit_s: float
    on_failure: bool = True
    before: tuple[str, ...] = ()


class PausedJob(Protocol):
    """A job that is paused at one step. If the job pauses again, that pause is a new object."""

    def describe(self) -> Pause:
        """Return where and why the job is paused."""
        ...

    async def serve(self, stream: trio.abc.Stream, admit: Callable[[Request], None]) -> None:
        """Serve one request of `formats.debug_protocol`. The caller authenticates the client and closes the stream.

        `admit` is called before the request has any effect, and may raise UserError to refuse it. It sees a command
        with its secrets masked. A broken stream or an invalid request raises no exception. Calls may be concurrent, and
        they return when the pause ends.
        """
        ...

    def abandon(self, reason: str) -> None:
        """End the pause and let the job fail. `reason` is shown in the log and to attached clients."""
        ...


class Debugger(Protocol):
    """The receiver of the paused jobs of one run or task."""

    @property
    def rules(self) -> PauseRules: ...

    @property
    def is_touched(self) -> bool:
        """Whether a user may have influenced the run. Its jobs then save no caches."""
        ...

    def on_paused(self, job: PausedJob) -> None:
        """Make the job available to users."""
        ...

    def on_resumed(self, job: PausedJob) -> None:
        """Handle the end of a pause, whether by a user's choice, expiry or cancellation."""
        ...


class TerminalDebugger(Debugger, Protocol):
    """A debugger whose user is at this process's terminal."""

    async def offer_jobs(self) -> None:
        """Open a shell in each job that pauses, until cancelled."""
        ...
