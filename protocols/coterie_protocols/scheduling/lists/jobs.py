"""Recognizes the jobs of a list: one dispatcher, and a matrix of pilots whose key follows from the dispatcher's."""

from enum import Enum, auto
from typing import Final

from coterie_protocols.clock.ops import RunId, TaskSpec
from coterie_protocols.membership.authority import Authority
from coterie_protocols.names import BATCH_SUFFIX, DISPATCH_SUFFIX, DISPATCHER_LABEL, PILOT_LABEL, name_pilots
from coterie_protocols.scheduling.claims.workers import WORKER_LABEL
from coterie_protocols.scheduling.runs.run import Run

ListKey = tuple[RunId, str]
"""A run, and the job key of one list's pilots."""


class JobKind(Enum):
    """How a job uses the slots of a member."""

    ORDINARY = auto()
    DISPATCHER = auto()
    """It needs no slot."""
    BORROWER = auto()
    """A pilot that reserves no resources. It has a slot for its set-up, and then uses the member's loan."""
    RESERVING_PILOT = auto()
    """A pilot with one slot and one reservation, which it gives up by releasing its claim."""


PILOT_KINDS: Final = frozenset({JobKind.BORROWER, JobKind.RESERVING_PILOT})


def is_dispatcher(spec: TaskSpec) -> bool:
    """Return whether a task is a dispatcher. It gets no slot, so the runner must not execute its steps."""
    return DISPATCHER_LABEL in spec.labels and _is_job(spec)


def is_pilot(spec: TaskSpec) -> bool:
    return PILOT_LABEL in spec.labels and spec.job.endswith(BATCH_SUFFIX) and _is_job(spec) and not is_dispatcher(spec)


def _is_job(spec: TaskSpec) -> bool:
    """A placeholder has the labels of the jobs that will replace it, and the labels of a worker task are its tags."""
    return not spec.deferred and WORKER_LABEL not in spec.labels


def find_dispatcher(run: Run, task: str) -> TaskSpec | None:
    """Return the dispatcher of a pilot, or None for any other task."""
    spec = run.specs.get(task)
    if spec is None or not is_pilot(spec):
        return None
    name = spec.job.removesuffix(BATCH_SUFFIX)
    dispatcher = run.specs.get(name + DISPATCH_SUFFIX) or run.specs.get(name)
    return dispatcher if dispatcher is not None and is_dispatcher(dispatcher) else None


def list_pilots(run: Run, job: str) -> list[str]:
    """Return the pilots that have a job key."""
    return [spec.id for spec in run.specs.values() if spec.job == job and is_pilot(spec)]


def list_pilots_of(run: Run, task: str) -> list[str]:
    """Return the pilots of a dispatcher. Any other task has none."""
    return list_pilots(run, name_pilots(task)) if is_dispatcher(run.specs[task]) else []


def is_spare(run: Run, task: str, authority: Authority) -> bool:
    """Return whether a task is an open pilot for which nothing waits.

    While a list has no pilot on any machine, its first open pilot is not a spare: it shows what the list waits for.
    """
    spec = run.specs.get(task)
    if spec is None or not is_pilot(spec) or not run.get_view(task, authority).ready:
        return False
    dispatcher = find_dispatcher(run, task)
    if dispatcher is not None and run.get_view(dispatcher.id, authority).status is not None:
        return True
    views = (run.get_view(other.id, authority) for other in run.specs.values() if other.job == spec.job)
    unfinished = (view for view in views if view.status is None)
    if next(unfinished).spec.id != task:
        return True
    return any(view.state.phase == "claimed" for view in unfinished)
