"""The interface between a pilot and whatever runs its items."""

from collections.abc import Sequence
from typing import Protocol

from coterie.features.items.pilot.reports import Progress, Reports
from coterie.lists.executor_frames import Separation
from coterie.lists.plan import InputKey


class CannotStartItems(Exception):
    """This machine cannot run any item, for example because it lacks the program. The message is for the user."""


class ExecutorKilled(Exception):
    """All processes of the job have ended, as at one of its limits. The message is for the user."""


class TryStrayed(Exception):
    """The tries were not kept apart. They may have left marks, so the set-up must be repeated for `separation`."""

    def __init__(self, separation: Separation) -> None:
        self.separation = separation


class Inputs(Protocol):
    """The methods raise BadMessage, CannotStartItems or UserError."""

    async def list_held(self) -> Sequence[InputKey]:
        """Return the inputs of the list that this machine has."""
        ...

    async def fetch(self, key: InputKey) -> None: ...


class Executor(Protocol):
    @property
    def inputs(self) -> Inputs: ...

    async def set_up(self) -> bool:
        """Return whether it can have only one lane. Raise CannotStartItems."""
        ...

    async def run_lease(self, progress: Progress, reports: Reports, *, stops_at_failure: bool) -> None:
        """Run some or all tries of a lease in its lane, in order, and add their verdicts and records to `progress`.

        If a try takes long, report the earlier ones and give the later ones back. A record that names blobs must be
        the last, because its report has to wait for a copy.

        Raise CannotStartItems, ExecutorKilled, TryStrayed, or UserError if the items should go elsewhere.
        """
        ...
