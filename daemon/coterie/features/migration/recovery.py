"""Returns to the forge the workflows that an unfinished move or undo has stopped on both sides.

Only the machine of that step does so, because no other can tell whether the step is still running.
"""

from dataclasses import replace

from coterie.cluster.repository_records import read_notes
from coterie.cluster.workflow_modes import UNDO, get_mode, list_touched, read_modes
from coterie.features.migration.handover import Handover
from coterie.features.migration.state import MACHINE_KEY, fetch_state
from coterie.features.migration.unfinished_runs import find_waiting_runs
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.repositories.repository_sync import RepositorySync
from coterie.forge.repositories.subscription import Subscription
from coterie.node.interface import Node
from coterie_protocols.dialects import get_moved_dialect
from coterie_protocols.scheduling.repositories import Repository, build_topic


def list_stranded(node: Node, repository: Repository) -> list[str]:
    """Return the workflows that this machine has to return, unless it is in the middle of a step."""
    is_own = read_notes(node, build_topic(repository.id, UNDO)).get(MACHINE_KEY) == node.me
    if not is_own or not get_moved_dialect(repository.host_type).has_workflow_states:
        return []
    modes = read_modes(node, repository.id)
    return [file for file in list_touched(node, repository.id) if get_mode(modes, file) != "moved"]


async def return_stranded(sync: RepositorySync, subscription: Subscription, app: AppKey | None) -> None:
    """Raise UserError on failure."""
    state = await fetch_state(sync.starter, subscription, app)
    handover = Handover(sync, state, list_stranded(sync.starter.node, state.repository))
    if handover.files:
        await replace(handover, waiting=find_waiting_runs(sync.replica, state, handover.list_leaving())).undo()
