"""The hook through which a feature implements an action that stays active for the rest of its job."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import trio

from coterie.actions.runner.jobs.contexts import JobAttempt

if TYPE_CHECKING:
    from coterie.actions.runner.built_in.action import ActionCall
    from coterie_protocols.effects import StartTask


class LastLook:
    """Lets an action see a job that will not succeed, before signal handlers and later steps clean up.

    The runner sets `is_due`, or cancels the job's nursery. No step is interrupted until the action calls `release`, and
    no further one starts until it calls `finish`. The runner sets `is_between_steps` once the current step has ended.
    """

    def __init__(self, steps: trio.CancelScope) -> None:
        self._steps = steps
        steps.shield = True
        self.is_due = trio.Event()
        self.is_released = trio.Event()
        self.is_between_steps = trio.Event()
        self.is_finished = trio.Event()

    def release(self) -> None:
        self._steps.shield = False
        self.is_released.set()

    def finish(self) -> None:
        self.release()
        self.is_finished.set()


@dataclass(slots=True)
class RunningJob:
    """A job whose steps have started.

    `nursery` is cancelled when the steps have finished, or when the task is stopped. `cleanup` runs after that in both
    cases, while the workspace still exists. `write` adds a line to the log that belongs to no step.
    """

    attempt: JobAttempt
    nursery: trio.Nursery
    cleanup: AsyncExitStack
    write: Callable[[str], None]
    has_containers: Callable[[], bool]
    actions: set[str] = field(default_factory=set[str])
    """The features' actions that it has started."""
    steps: trio.CancelScope = field(default_factory=trio.CancelScope)
    state_directory: Path | None = None
    """The host path of the directory that `coterie/state` restores. The runner refuses a checkout over it."""
    last_look: LastLook | None = None
    on_success: Callable[[], Awaitable[None]] | None = None
    """Runs after the last step, if all have succeeded. Raises ActionFailed to fail the job."""
    has_finished_steps: bool = False
    has_succeeded: bool = False


class SavedParts(Protocol):
    """The saves of a task that runs in the daemon. Calls must not overlap, and may raise UserError or BadMessage."""

    async def restore(self, warn: Callable[[str], None]) -> list[bytes] | None:
        """Return the newest save of the task, or of the runs that it continues."""
        ...

    async def save(self, parts: Sequence[bytes]) -> bool:
        """Return True once another machine has the save too, or False if none can take it."""
        ...


class NamedDirectory(Protocol):
    """The named state of a task that runs in the daemon. The methods raise UserError, BadMessage or OSError."""

    async def restore(self) -> None:
        """Take the writer's turn, and create the directory."""
        ...

    async def save(self) -> None: ...

    async def save_final(self) -> None:
        """Save, and end the turn."""
        ...


OpenNamedDirectory = Callable[["StartTask", str, Path, Callable[[str], None]], NamedDirectory]
"""Takes the state's name, the directory, and a function that writes to the task's log."""
FeatureAction = Callable[["ActionCall", RunningJob], Awaitable[None]]
"""Runs the step. Raises ActionFailed to fail it."""
FindFeatureAction = Callable[[str], FeatureAction | None]
"""Returns the implementation of an action, given its `owner/repository`."""


def find_no_action(key: str) -> None:
    """Return None. The default for a runner without features."""
