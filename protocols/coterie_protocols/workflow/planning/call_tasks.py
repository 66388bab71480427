"""Name and build the tasks that represent the call of a reusable workflow (see `TaskRole`)."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from coterie_protocols.clock.ops import ConcurrencyGroup, TaskSpec
from coterie_protocols.names import CALL_SEPARATOR, qualify_name
from coterie_protocols.workflow.planning.matrix_jobs import DEFERRED

_LOCK_NAMES: Final = ("(concurrency)", "(concurrency 2)")


def format_opening_name(call: str) -> str:
    """Return the name, within the calling workflow, of the task that opens a call."""
    return f"{call}{CALL_SEPARATOR}{DEFERRED}"


def split_call(task: TaskSpec) -> tuple[TaskSpec, ...]:
    """Replace the task of a calling job with the tasks that schedule the called jobs individually."""
    call = replace(task, labels=(), group=None, protected=False, deferred=True)
    if task.deferred:
        return (replace(call, role="nested"),)
    name = format_opening_name(task.id)
    opening = TaskSpec(name, name, task.needs, (), task.conditional, deferred=True, role="open")
    opening = replace(opening, always=task.always, after_failure=task.after_failure)
    return opening, replace(call, needs=(*task.needs, name), conditional=True, role="close")


def add_locks(tasks: Iterable[TaskSpec], groups: Sequence[ConcurrencyGroup]) -> tuple[TaskSpec, ...]:
    """Make the tasks of a called workflow wait for the groups of the calling job and of the workflow, in that order."""
    names = _LOCK_NAMES[: len(groups)]
    locks = (
        TaskSpec(name, name, names[:index], (), deferred=True, group=group, role="lock")
        for index, (name, group) in enumerate(zip(names, groups, strict=True))
    )
    return (*locks, *(replace(task, needs=(*names, *task.needs)) for task in tasks))


def qualify_tasks(prefix: str, tasks: Iterable[TaskSpec]) -> tuple[TaskSpec, ...]:
    """Return the tasks of a called workflow with the names that they have within the run."""
    return tuple(
        replace(
            task,
            id=qualify_name(prefix, task.id),
            job=qualify_name(prefix, task.job),
            needs=tuple(qualify_name(prefix, need) for need in task.needs),
        )
        for task in tasks
    )
