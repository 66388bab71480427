"""`P2PWorkflowCoordinator`: workflows on the daemon's coterie, or on a program-local coterie if no daemon runs."""

import os
import warnings
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from coterie.client.client import Client
from coterie.p2p.clock import MerkleClock, to_encodable_str
from coterie.p2p.keywords import accept_aliases
from coterie.p2p.ledger import Ledger
from coterie.p2p.metadata import PeerNames
from coterie.p2p.queues import WorkflowPriorityQueue, normalize_priority
from coterie.p2p.registry import WorkflowRegistry
from coterie.p2p.shared_tasks import DATA_DIR_VARIABLE
from coterie.p2p.workflows import (
    COORDINATOR_STATUSES,
    WorkflowStatus,
    WorkflowTask,
    is_p2p_workflow,
    parse_status,
    parse_workflow_file,
    parse_workflow_path,
)
from coterie.system.locations import get_user_data_dir
from coterie_protocols.errors import UserError


def resolve_state_dir(directory: str | Path | None = None) -> Path:
    """Return `directory`, or else P2P_DATA_DIR, or else a sibling of the user's daemon data directory."""
    path = directory or os.environ.get(DATA_DIR_VARIABLE) or get_user_data_dir().with_name("coterie-p2p")
    return Path(path).expanduser()


class P2PWorkflowCoordinator:
    """Client for submitting and tracking workflows. `peer_id` is a display name.

    If a daemon is running, its coterie runs the workflows. Workflows that it cannot run, and all workflows when there
    is no daemon, are left for client programs to execute; see `get_my_workflows`. State persists per name and
    directory. With `enable_auto_sync=False` the daemon is not used. With `for_parent`, claims belong to the parent
    process instead of this one. `data_dir` defaults to P2P_DATA_DIR, or to `coterie-p2p` beside the daemon's data.
    """

    def __init__(
        self,
        peer_id: str = "local",
        data_dir: str | Path | None = None,
        enable_auto_sync: bool = True,
        *,
        socket: str | Path | None = None,
        for_parent: bool = False,
    ) -> None:
        self.peer_id = to_encodable_str(peer_id)
        self.data_dir = resolve_state_dir(data_dir)
        self.enable_auto_sync = enable_auto_sync
        self.merkle_clock = MerkleClock(self.peer_id, ledger=Ledger.open_in(self.peer_id, self.data_dir))
        self._client = Client(socket).calls
        # A job may not submit workflows. A command reports that, and a program works as it does without a daemon.
        self._is_confined_to_job = enable_auto_sync and self._client.is_job_socket and not for_parent
        client = self._client if enable_auto_sync and not self._is_confined_to_job else None
        self._registry = WorkflowRegistry(self.merkle_clock, client, for_parent)
        self.peers = PeerNames(self._registry.metadata, self._list_members)

    @property
    def why_alone(self) -> str:
        """The reason why no coterie runs the workflows; empty if a daemon is available."""
        return self._registry.standalone_reason if self._registry.get_daemon_runs() is None else ""

    # --- workflows ---

    def submit_workflow(
        self,
        workflow_file: str | Path,
        name: str | None = None,
        inputs: Mapping[str, Any] | None = None,
        priority: float | None = None,
    ) -> str:
        """Submit a workflow, given as a path or YAML text, and return its ID.

        Lower priorities run first; 1.0 is critical.
        """
        id, warning = self.submit(workflow_file, name, inputs, priority)
        if warning:
            warnings.warn(warning, stacklevel=2)
        return id

    def submit(
        self,
        workflow: str | Path,
        name: str | None = None,
        inputs: Mapping[str, Any] | None = None,
        priority: float | None = None,
        *,
        strict: bool = False,
    ) -> tuple[str, str]:
        """Like `submit_workflow`, but return the ID together with a warning, which may be empty.

        A workflow that the coterie cannot run is queued for a client program, or raises UserError if `strict` is set.
        """
        if not isinstance(inputs or {}, Mapping):
            raise UserError("workflow inputs must be a mapping", "for example {'target': 'prod'}")
        try:
            metadata, problem = parse_workflow_file(workflow), ""
        except UserError as error:
            if strict:
                raise
            metadata, problem = {"tags": [], "name": ""}, error.message
        if self._is_confined_to_job:
            problem = problem or "jobs cannot submit workflows to the coterie, so it is kept only in this job"
        details: dict[str, Any] = {
            "name": str(name or metadata["name"] or parse_workflow_path(workflow) or "workflow"),
            "workflow_file": str(workflow),
            "inputs": dict(inputs or {}),
            "priority": normalize_priority(priority),
            "tags": metadata["tags"],
        }
        return self._registry.submit(workflow, details, problem, strict)

    def assign_workflows(self) -> list[str]:
        """Claim pending workflows and return the IDs assigned since the last call, most urgent first."""
        return self._registry.collect_new_assignments()

    @accept_aliases(id="workflow_id")
    def get_workflow_status(self, workflow_id: str) -> dict[str, Any] | None:
        """Return the workflow as a dict, or None if the ID is unknown."""
        workflow = self._registry.find(workflow_id)
        return None if workflow is None else workflow.to_dict()

    def list_workflows(
        self, status: WorkflowStatus | str | None = None, peer_id: str | None = None
    ) -> list[dict[str, Any]]:
        """Return the workflows, oldest first, optionally filtered by status or assigned peer."""
        workflows = [
            workflow
            for workflow in self._registry.list_workflows()
            if status is None or workflow.status == parse_status(status)
        ]
        return [workflow.to_dict() for workflow in workflows if peer_id is None or workflow.assigned_peer == peer_id]

    def get_my_workflows(self) -> list[WorkflowTask]:
        """Return the workflows assigned to this program, most urgent first.

        The program should execute those with the status ASSIGNED. Workflows that the coterie runs are not included,
        even if they run on this machine. With a daemon, a program gets one at a time, so that others get the rest.
        """
        self._registry.claim()
        return self._registry.list_claimed()

    @accept_aliases(id="workflow_id")
    def update_workflow_status(
        self, workflow_id: str, status: WorkflowStatus | str, result: Any = None, error: str | None = None
    ) -> bool:
        """Update the status of a workflow that this program executes.

        Return False if the ID or status is unknown, or if the workflow already finished with a different status. A
        workflow that the coterie runs always has the status of its run: `result` and `error` are recorded, and
        CANCELLED cancels the run.
        """
        workflow, new_status = self._registry.find(workflow_id), parse_status(status)
        if workflow is None or new_status is None:
            return False
        fields = {name: value for name, value in (("result", result), ("error", error)) if value is not None}
        return self._registry.update(workflow, new_status, fields)

    # --- peers ---

    @property
    def peer_list(self) -> list[str]:
        """The names of this peer, the other members, and added peers that are not members yet, in that order."""
        return self.peers.names()

    @accept_aliases(name="peer_id")
    def add_peer(self, peer_id: str) -> bool:
        """Record a peer's name. Warn and return False if the peer is not a member of the coterie yet."""
        advice = self.peers.add(str(peer_id))
        if advice:
            warnings.warn(advice, stacklevel=3)
        return not advice

    @accept_aliases(name="peer_id")
    def remove_peer(self, peer_id: str) -> bool:
        """Remove an added name. Return False for unknown names and for members, which cannot be removed here."""
        return self.peers.remove(str(peer_id))

    def _list_members(self) -> list[str] | None:
        runs = self._registry.get_daemon_runs()
        return None if runs is None else list(runs.get_peer_names().values())

    # --- aggregates ---

    @property
    def workflows(self) -> dict[str, WorkflowTask]:
        """All workflows, by ID."""
        return {workflow.workflow_id: workflow for workflow in self._registry.list_workflows()}

    @property
    def workflow_queue(self) -> WorkflowPriorityQueue:
        """A snapshot of the pending workflows, most urgent first. Removing an item does not affect the workflow."""
        queue = WorkflowPriorityQueue()
        for workflow in self._registry.list_workflows():
            if workflow.status is WorkflowStatus.PENDING:
                queue.add_workflow(workflow.workflow_id, workflow.priority, workflow.to_dict())
        return queue

    def get_stats(self) -> dict[str, Any]:
        """Return workflow and peer counts. With a daemon, `merkle_clock_height` refers to the coterie's clock."""
        workflows, runs = self._registry.list_workflows(), self._registry.get_daemon_runs()
        counts = Counter(workflow.status.value for workflow in workflows)
        return {
            "peer_id": self.peer_id,
            "total_workflows": len(workflows),
            "queue_size": counts[WorkflowStatus.PENDING.value],
            "peer_count": len(self.peer_list),
            "merkle_clock_height": self._client.clock()["events"] if runs else self.merkle_clock.logical_clock,
            "status_counts": {status.value: counts[status.value] for status in COORDINATOR_STATUSES},
            "my_workflows": len(self._registry.list_claimed()),
        }

    parse_workflow_file = staticmethod(parse_workflow_file)
    is_p2p_workflow = staticmethod(is_p2p_workflow)
