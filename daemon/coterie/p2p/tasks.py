"""The worker task model, and the interface shared by local and daemon-backed task stores."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

WorkerTaskState = Literal["waiting", "held", "success", "failure", "cancelled"]


@dataclass(frozen=True, slots=True)
class WorkerTask:
    """Snapshot of a task. Times are in Unix seconds.

    `peer` is the name of the current or last holder, and `is_held_locally` is true if that is this program.
    """

    id: str
    status: WorkerTaskState
    input: Mapping[str, Any]
    priority: float
    created_at: float
    peer: str | None = None
    is_held_locally: bool = False
    started_at: float | None = None
    ended_at: float | None = None
    output: Any = None
    reason: str = ""
    tags: tuple[str, ...] = field(default=())


class TaskStore(Protocol):
    """Worker tasks of a program-local coterie or a daemon's coterie. Unknown IDs raise NotFound."""

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Add a task and return its ID. Reusing a `key` returns the first task submitted with it."""
        ...

    def claim_next(self, tag: str) -> WorkerTask | None:
        """Claim and return the most urgent task with this tag, or None if there is none."""
        ...

    def claim(self, id: str) -> bool:
        """Claim a specific task. Return False if it has finished or another program holds it."""
        ...

    def finish(self, id: str, succeeded: bool, output: Any = None, reason: str = "") -> bool:
        """Finish a task that this program holds. Return False if it already has a result."""
        ...

    def cancel(self, id: str, reason: str = "") -> bool:
        """Cancel a task. Return False if it has already finished."""
        ...

    def release(self, id: str) -> bool:
        """Return a claimed task to the queue. Return False if this program does not hold it."""
        ...

    def find(self, name: str) -> WorkerTask | None:
        """Find a task by ID or key."""
        ...

    def list_tasks(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """Return all tasks with this tag, oldest first. Omitting their input and output data is faster."""
        ...
