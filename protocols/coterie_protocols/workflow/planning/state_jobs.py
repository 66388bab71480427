"""Reserves the jobs that have state for the members that can save it. See SPEC.md section 7.10."""

from collections.abc import Iterable
from dataclasses import replace

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import SAVE_AFTER_STOP, STATE_ACTION, STATE_LABEL
from coterie_protocols.workflow.model import PlannedJob


def mentions_state(texts: Iterable[str]) -> bool:
    return any(f"{STATE_ACTION}@" in text.lower() for text in texts)


def has_state(job: PlannedJob) -> bool:
    return mentions_state(step.uses for step in job.steps if step.uses)


def reserve_for_state(task: TaskSpec) -> TaskSpec:
    return replace(task, labels=tuple(dict.fromkeys((*task.labels, STATE_LABEL))))


def saves_after_stop(job: PlannedJob) -> bool:
    """Release 0.6.0 has state, but would ignore this input."""
    steps = (step for step in job.steps if mentions_state([step.uses or ""]))
    return any(SAVE_AFTER_STOP in map(str.lower, step.with_) for step in steps)


def reserve_placeholder(task: TaskSpec) -> TaskSpec:
    """An older release would replace a placeholder by tasks that are not reserved."""
    from coterie_protocols.scheduling.authority.approval import get_gate  # lazy: local runs do not need the clock

    return reserve_for_state(task) if task.is_expandable and get_gate(task) is None else task
