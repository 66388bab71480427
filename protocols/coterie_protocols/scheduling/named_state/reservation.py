"""Keeps a task that has state from the members of release 0.6.0."""

from dataclasses import replace

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import COMMAND_LABEL, STATE_LABEL


def reserve_state_task(task: TaskSpec) -> TaskSpec:
    if STATE_LABEL not in task.labels or COMMAND_LABEL in task.labels:
        return task
    return replace(task, labels=(*task.labels, COMMAND_LABEL))
