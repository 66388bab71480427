"""`P2PWorkflowScheduler`: a task queue for workers, which are programs that claim tasks and report completion."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from coterie.client.calls.connection import RequestRejected
from coterie.client.client import Client
from coterie.p2p.clock import MerkleClock, to_encodable_str
from coterie.p2p.ledger import Ledger
from coterie.p2p.metadata import MetadataStore
from coterie.p2p.owners import create_task_hash, select_task_owner
from coterie.p2p.queues import WorkflowPriorityQueue, urgency_to_priority
from coterie.p2p.shared_tasks import CombinedTasks
from coterie.p2p.tasks import WorkerTask
from coterie.p2p.workflows import normalize_tags
from coterie.system.wall_clock import unix_ms
from coterie_protocols.workflow.syntax.tags import choose_route

TAG: Final = "p2p-task"
"""Tag of the worker tasks submitted through a scheduler."""

URGENCY_DEFAULT: Final = 5
PEER_TIMEOUT_S: Final = 300.0
KEY_CHARS_MAX: Final = 200


class WorkflowTag(StrEnum):
    """A tag that describes a workflow's purpose or where it may run."""

    GITHUB_API = "github-api"
    P2P_ELIGIBLE = "p2p-eligible"
    P2P_ONLY = "p2p-only"
    UNIT_TEST = "unit-test"
    CODE_GENERATION = "code-generation"
    WEB_SCRAPING = "web-scraping"
    DATA_PROCESSING = "data-processing"


@dataclass(slots=True)
class P2PTask:
    """A scheduler task. `priority` ranges from 1 to 10 (higher runs first); `created_at` is in Unix seconds.

    `assigned_peer` is the name of the worker that holds or completed the task.
    """

    task_id: str
    workflow_id: str = ""
    name: str = ""
    tags: list[Any] = field(default_factory=list[Any])
    priority: int = URGENCY_DEFAULT
    created_at: float = field(default_factory=lambda: unix_ms() / 1000)
    assigned_peer: str | None = field(default=None, compare=False)

    @property
    def task_hash(self) -> str:
        """The SHA-256 of the task and workflow IDs, used to select the nearest peer."""
        return create_task_hash({"task_id": self.task_id, "workflow_id": self.workflow_id})

    def __lt__(self, other: "P2PTask") -> bool:
        """Return whether this task should run before `other`."""
        return (-self.priority, self.created_at) < (-other.priority, other.created_at)

    def to_dict(self) -> dict[str, Any]:
        """Return a JSON-serializable dict."""
        fields = {name: getattr(self, name) for name in self.__dataclass_fields__}
        return {**fields, "tags": normalize_tags(self.tags)}


class P2PWorkflowScheduler:
    """Scheduler that gives each task to one worker. `peer_id` and `bootstrap_peers` are display names.

    If a daemon is running, all workers in its coterie share the tasks. Otherwise the tasks are local to this program,
    and persist per name if `data_dir` is set. For `for_parent`, see `P2PWorkflowCoordinator`.
    """

    def __init__(
        self,
        peer_id: str = "local",
        bootstrap_peers: Iterable[str] | None = None,
        *,
        data_dir: str | Path | None = None,
        socket: str | Path | None = None,
        for_parent: bool = False,
    ) -> None:
        self.peer_id = to_encodable_str(peer_id)
        self.data_dir = Path(data_dir).expanduser() if data_dir else None
        self.merkle_clock = MerkleClock(self.peer_id, ledger=Ledger.open_in(self.peer_id, self.data_dir, "tasks"))
        self.known_peers: dict[str, dict[str, Any]] = {}
        self.client = Client(socket).calls
        self._tasks = CombinedTasks(self.merkle_clock, MetadataStore(self.merkle_clock), self.client, for_parent)
        for peer in bootstrap_peers or ():
            self.known_peers[str(peer)] = {"clock": None, "last_seen": unix_ms() / 1000}

    # --- tasks ---

    def submit_task(self, task: P2PTask) -> bool:
        """Add a task. Return False if its ID already exists."""
        if not isinstance(task, P2PTask) or self._tasks.find(_build_task_key(task.task_id), TAG) is not None:
            return False
        name, priority = str(task.name or task.task_id), urgency_to_priority(task.priority)
        # `assigned_peer` follows from the task's state.
        fields = {key: value for key, value in task.to_dict().items() if key != "assigned_peer"}
        try:
            self._tasks.submit(name, fields, [TAG], priority, _build_task_key(task.task_id))
        except RequestRejected as error:
            if error.code != "task-key-taken":  # a job cannot find the tasks of other runs
                raise
            return False
        return True

    def get_next_task(self) -> P2PTask | None:
        """Claim and return the most urgent task, or None if there is none."""
        worker_task = self._tasks.claim_next(TAG)
        return None if worker_task is None else _to_p2p_task(worker_task)

    def mark_task_complete(self, task_id: str) -> bool:
        """Complete a task. Return False if this worker does not hold it."""
        match = self._tasks.find(_build_task_key(task_id), TAG)
        return match is not None and match[1].is_held_locally and match[0].finish(match[1].id, True)

    def is_task_taken(self, task_id: str) -> bool:
        """Return whether a worker holds the task or has completed it."""
        match = self._tasks.find(_build_task_key(task_id), TAG)
        return match is not None and match[1].status in ("held", "success")

    def withdraw_task(self, task_id: str) -> bool:
        """Cancel a pending task. Return False if there is none with this ID."""
        match = self._tasks.find(_build_task_key(task_id), TAG)
        return match is not None and match[1].status == "waiting" and match[0].cancel(match[1].id, "withdrawn")

    @property
    def pending_tasks(self) -> dict[str, P2PTask]:
        """The tasks waiting for a worker, by ID."""
        return self._filter_by_status("waiting")

    @property
    def assigned_tasks(self) -> dict[str, P2PTask]:
        """The tasks held by workers, by ID."""
        return self._filter_by_status("held")

    @property
    def completed_tasks(self) -> dict[str, P2PTask]:
        """The completed tasks, by ID."""
        return self._filter_by_status("success")

    @property
    def task_queue(self) -> WorkflowPriorityQueue:
        """A snapshot of the pending tasks, most urgent first. Removing an item does not affect the task."""
        queue = WorkflowPriorityQueue()
        for id, task in self.pending_tasks.items():
            queue.add_workflow(id, urgency_to_priority(task.priority), task)
        return queue

    def _filter_by_status(self, status: str) -> dict[str, P2PTask]:
        return {
            id: _to_p2p_task(worker_task)
            for id, worker_task in self._index_tasks().items()
            if worker_task.status == status
        }

    def _index_tasks(self) -> dict[str, WorkerTask]:
        return {str(worker_task.input["task_id"]): worker_task for worker_task in self._tasks.list_tasks(TAG)}

    # --- routing ---

    def should_bypass_github(self, tags: Iterable[Any]) -> bool:
        """Return whether a workflow with these tags may run peer to peer."""
        return choose_route(normalize_tags(tags))[0] != "github"

    def is_p2p_only(self, tags: Iterable[Any]) -> bool:
        """Return whether a workflow with these tags must run peer to peer."""
        return choose_route(normalize_tags(tags))[0] == "p2p"

    # --- peers ---

    def determine_task_owner(self, task: P2PTask) -> str:
        """Return the peer nearest to the task, among this peer and the known peers that have not failed."""
        peers = [self.peer_id, *(peer for peer in self.known_peers if not self.check_peer_failure(peer))]
        return select_task_owner(self.merkle_clock.head_hash, task.task_hash, peers)[0]

    def update_peer_state(self, peer_id: str, clock: MerkleClock | Mapping[str, Any] | None = None) -> None:
        """Record a heartbeat from a peer and merge its clock, which may be in a format of `MerkleClock.from_dict`."""
        if clock is not None and not isinstance(clock, MerkleClock):
            clock = MerkleClock.from_dict(clock)
        self.known_peers[str(peer_id)] = {"clock": clock, "last_seen": unix_ms() / 1000}
        if clock is not None:
            self.merkle_clock.merge(clock)

    def check_peer_failure(self, peer_id: str, timeout_seconds: float = PEER_TIMEOUT_S) -> bool:
        """Return whether the peer is unknown or has sent no heartbeat within the timeout."""
        peer_state = self.known_peers.get(str(peer_id))
        return peer_state is None or unix_ms() / 1000 - peer_state["last_seen"] > timeout_seconds

    def get_status(self) -> dict[str, Any]:
        """Return task and peer counts and a summary of the clock."""
        clock = self.merkle_clock
        counts = Counter(task.status for task in self._tasks.list_tasks(TAG, with_data=False))
        return {
            "peer_id": self.peer_id,
            "merkle_clock": {"node_id": self.peer_id, "vector": clock.vector, "merkle_root": clock.merkle_root},
            "pending_tasks": counts["waiting"],
            "assigned_tasks": counts["held"],
            "completed_tasks": counts["success"],
            "queue_size": counts["waiting"],
            "known_peers": len(self.known_peers),
        }


def _build_task_key(task_id: object) -> str:
    """Return the task's deduplication key, which is safe to use in control socket URLs."""
    quoted = quote(str(task_id), safe="")
    return f"{TAG}:{quoted if len(quoted) <= KEY_CHARS_MAX else create_task_hash({'task_id': quoted})}"


def _to_p2p_task(worker_task: WorkerTask) -> P2PTask:
    tags_by_value = {tag.value: tag for tag in WorkflowTag}
    fields: Mapping[str, Any] = worker_task.input
    tags = [tags_by_value.get(tag, tag) for tag in fields["tags"]]
    return P2PTask(**{**fields, "tags": tags, "assigned_peer": worker_task.peer})
