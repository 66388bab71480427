"""The interface through which a job that is about to start finds the result of an identical one."""

from collections.abc import Awaitable, Callable
from typing import Protocol

from coterie_protocols.scheduling.runs.reuse import Demand, Verdict

Probe = Callable[[str], Awaitable[str]]
"""Returns the digest that the named input has for the job, or an empty string if that cannot be determined."""


class EarlierResults(Protocol):
    """The earlier results of one task, as of its start."""

    is_enabled: bool
    """Whether the repository reuses results. Otherwise, jobs only record what reuse would have saved."""
    obstacle: str
    """Why the task's run neither provides nor takes results, or an empty string."""
    tree: str
    default_permissions: str
    reused_gate: str
    """Names a job that gates the task and has a reused result, or is empty."""

    def is_tainted(self) -> bool:
        """Return whether the task's run has reused artifacts or outputs of another ref by now."""
        ...

    async def find(self, demand: Demand, probe: Probe) -> Verdict:
        """Decide, in limited time. If reuse `is_enabled`, the artifacts and step records of a match are then local."""
        ...
