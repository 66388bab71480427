"""Keeps members with an older release, which may join at any time, from claiming tasks that they would mishandle.

Such a member would start a protected task without a grant, run a whole called workflow for one of its tasks, and
ignore the restrictions of a debug run.
"""

from collections.abc import Iterable
from dataclasses import replace

from coterie_protocols.clock.ops import RULES_V3, Submit, TaskSpec
from coterie_protocols.names import RELEASE_LABEL
from coterie_protocols.scheduling.approval import get_gate


def reserve_tasks(run: Submit, tasks: Iterable[TaskSpec]) -> tuple[TaskSpec, ...]:
    """Add RELEASE_LABEL to tasks of `run` if it has protected tasks or calls, or is a debug run.

    Only approvers claim gates anyway. A debug run also loses fail-fast, which would cancel its paused jobs.
    """
    if run.is_debug:
        tasks = [replace(task, fail_fast=False) for task in tasks]
    is_affected = (
        run.is_debug or run.guarantee == "at-most-once" or any(task.protected or task.role for task in run.tasks)
    )
    if run.rules < RULES_V3 or not is_affected:
        return tuple(tasks)
    return tuple(
        task if RELEASE_LABEL in task.labels or get_gate(task) else replace(task, labels=(*task.labels, RELEASE_LABEL))
        for task in tasks
    )
