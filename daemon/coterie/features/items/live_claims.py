"""Finds who holds the dispatcher or a pilot of a list."""

from coterie.node.interface import Node
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ClaimRecord


def find_live_claim(node: Node, run: Run, task: str) -> ClaimRecord | None:
    """Return the claim that holds a task, if its author is online."""
    state = node.runs.get_task_state(run, task)
    if state.phase != "claimed" or state.claim is None or not node.members.is_online(state.claim.author):
        return None
    return state.claim
