"""Lets the watcher of a large run rebuild only the views of the jobs that have changed."""

from collections.abc import Callable
from typing import Final, NamedTuple

from coterie.cluster.views import JobView
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.names import TASKS_MAX
from coterie_protocols.scheduling.tasks.task import TaskView

JOBS_MIN: Final = 64
"""Smaller runs are rebuilt whole."""
UNFINISHED_S_MAX: Final = 5.0
"""How old the view of a job that waits may be. Its reason and its priority depend on more than its task."""


class _Entry(NamedTuple):
    task: TaskView
    job: JobView
    built_at: float


class JobViewCache:
    """The replica replaces a `TaskView` whenever the task's records change, so its identity shows a change."""

    def __init__(self) -> None:
        self._entries = BoundedCache[tuple[str, str], _Entry](4 * TASKS_MAX)

    def get(self, run: str, task: TaskView, now: float, build: Callable[[TaskView], JobView]) -> JobView:
        entry = self._entries.get((run, task.spec.id))
        if entry is None or entry.task is not task or _may_be_outdated(entry, now):
            entry = _Entry(task, build(task), now)
            self._entries.put((run, task.spec.id), entry)
        return entry.job


def _may_be_outdated(entry: _Entry, now: float) -> bool:
    if entry.task.state.phase == "claimed":
        return True
    return entry.task.status is None and now - entry.built_at > UNFINISHED_S_MAX
