"""Keeps members with an older release, which may join at any time, from claiming tasks that they would mishandle.

Such a member would start a protected task without a grant, and run a whole called workflow for one of its tasks.
"""

from collections.abc import Iterable
from dataclasses import replace

from coterie_protocols.clock.ops import FINALITY_RULES, Submit, TaskSpec
from coterie_protocols.names import RELEASE_LABEL
from coterie_protocols.scheduling.approval import get_gate


def reserve_tasks(run: Submit, tasks: Iterable[TaskSpec]) -> tuple[TaskSpec, ...]:
    """Add RELEASE_LABEL to tasks of `run` if it has protected tasks or calls. Only approvers claim gates anyway."""
    is_affected = run.guarantee == "at-most-once" or any(task.protected or task.role for task in run.tasks)
    if run.rules < FINALITY_RULES or not is_affected:
        return tuple(tasks)
    return tuple(
        task if RELEASE_LABEL in task.labels or get_gate(task) else replace(task, labels=(*task.labels, RELEASE_LABEL))
        for task in tasks
    )
