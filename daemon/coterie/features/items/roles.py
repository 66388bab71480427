"""Finds the dispatcher and the pilots of a list in the replicated state."""

from coterie.node.interface import Node
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import BATCH_SUFFIX, DISPATCHER_LABEL, PILOT_LABEL
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ClaimRecord


def is_dispatcher(run: Run, task: str) -> bool:
    return task in run.specs and DISPATCHER_LABEL in run.specs[task].labels


def list_pilots(run: Run, dispatcher: str) -> list[TaskSpec]:
    job = dispatcher + BATCH_SUFFIX
    return [spec for spec in run.specs.values() if spec.job == job and PILOT_LABEL in spec.labels]


def find_dispatcher(run: Run, pilot: str) -> str | None:
    """Return the dispatcher's task, or None if `pilot` is not a pilot."""
    spec = run.specs.get(pilot)
    if spec is None or PILOT_LABEL not in spec.labels:
        return None
    dispatcher = spec.job.removesuffix(BATCH_SUFFIX)
    return dispatcher if is_dispatcher(run, dispatcher) else None


def find_live_claim(node: Node, run: Run, task: str) -> ClaimRecord | None:
    """Return the claim that holds a task, if its author is online."""
    state = node.runs.get_task_state(run, task)
    if state.phase != "claimed" or state.claim is None or not node.members.is_online(state.claim.author):
        return None
    return state.claim
