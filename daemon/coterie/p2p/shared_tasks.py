"""Worker tasks of a daemon's coterie, and a combined view that includes the program-local ones."""

import json
import os
import warnings
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.client.calls.connection import RequestRejected, build_no_job_access_error
from coterie.formats.documents import TaskDocument
from coterie.p2p.clock import MerkleClock, to_canonical_json, to_encodable_str
from coterie.p2p.local_tasks import LocalTasks
from coterie.p2p.metadata import MetadataStore
from coterie.p2p.tasks import TaskStore, WorkerTask, WorkerTaskState
from coterie.system.locations import JOB_SOCKET_VARIABLE
from coterie_protocols.clock.op_limits import truncate_reason
from coterie_protocols.errors import NotFound, TryLater

DATA_DIR_VARIABLE: Final = "P2P_DATA_DIR"
LISTED_MAX: Final = 1000
NAME_CHARS_MAX: Final = 256
CLAIMED_ATTEMPT_KEY: Final = "taken"

_STATE_BY_STATUS: Final[Mapping[str, WorkerTaskState]] = {
    "queued": "waiting",
    "running": "held",
    "success": "success",
    "failure": "failure",
    "cancelled": "cancelled",
}


class SharedTasks:
    """`TaskStore` backed by a daemon's coterie. Each task is executed by one client program.

    A claim lasts as long as the claiming process. With `for_parent`, it belongs to the parent process instead.
    """

    def __init__(self, client: Client, memory: MetadataStore, name: str, for_parent: bool) -> None:
        self._client = client
        self._metadata = memory
        self._name = name
        self._for_parent = for_parent
        self._full_documents: dict[str, TaskDocument] = {}

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Add a task and return its ID."""
        request = {
            "name": to_encodable_str(name)[:NAME_CHARS_MAX] or "task",
            "input": json.loads(to_canonical_json(input)),
            "tags": list(tags),
            "priority": priority,
            "key": key,
        }
        id = str(self._client.submit_task(request)["task"])
        self._metadata.record(id, submitted=True)
        return id

    def claim_next(self, tag: str) -> WorkerTask | None:
        """Claim the most urgent task with this tag. Return None if this machine has no matching task or free slot."""
        try:
            document = self._client.next_task({"tags": [tag], "for_parent": self._for_parent})
        except RequestRejected as error:
            if error.exit_code != TryLater.exit_code:
                raise
            return None
        if document is None:
            return None
        self._metadata.record(document["task"], **{CLAIMED_ATTEMPT_KEY: document["attempt"]})
        return self._to_worker_task(document)

    def claim(self, id: str) -> bool:
        """Claim a specific task, or return False. Any other tasks claimed while searching for it are released."""
        task, other_ids = self._get_task(id), list[str]()
        while task.status == "waiting" and (claimed := self.claim_next(*task.tags)) is not None:
            if claimed.id == id:
                task = claimed
            else:
                other_ids.append(claimed.id)
        for other_id in other_ids:
            self.release(other_id)
        return task.status == "held" and task.is_held_locally

    def finish(self, id: str, succeeded: bool, output: Any = None, reason: str = "") -> bool:
        """Finish a task, claiming it first if necessary. Return False if it cannot be claimed."""
        if not self.claim(id):
            return False
        if succeeded:
            self._client.complete_task(id, json.loads(to_canonical_json(output)))
        else:
            self._client.fail_task(id, truncate_reason(reason), False)
        return True

    def cancel(self, id: str, reason: str = "") -> bool:
        """Cancel a task. Return False if it has already finished."""
        if self._get_task(id).status not in ("waiting", "held"):
            return False
        self._client.cancel_task(id, truncate_reason(reason))
        return True

    def release(self, id: str) -> bool:
        """Return a claimed task to the queue. Return False if this program does not hold it."""
        if not self._get_task(id).is_held_locally:
            return False
        self._client.fail_task(id, "", True)
        return True

    def find(self, name: str) -> WorkerTask | None:
        """Find a task by ID or key."""
        if not name:
            return None
        try:
            document = self._client.task(name)
        except RequestRejected:
            return None
        return self._to_worker_task(document) if name in (document["task"], document["key"]) else None

    def list_tasks(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """Return the latest tasks with this tag, oldest first. If `with_data` is false, only one request is made."""
        documents = self._client.tasks(LISTED_MAX)["tasks"]
        tagged = [document for document in reversed(documents) if tag in document["tags"]]
        return [self._to_worker_task(self._load_data(document) if with_data else document) for document in tagged]

    def _get_task(self, id: str) -> WorkerTask:
        try:
            return self._to_worker_task(self._client.task(id))
        except RequestRejected as error:
            raise NotFound(error.message, error.hint) from None

    def _load_data(self, listed: TaskDocument) -> TaskDocument:
        """Add the task's input and output, which listings omit. Both are cached because they never change once set."""
        cached = self._full_documents.get(listed["task"])
        if cached is None or (listed["ended_at"] and not cached["ended_at"]):
            cached = self._full_documents[listed["task"]] = self._client.task(listed["task"])
        return {**listed, "input": cached["input"], "output": cached["output"]}

    def _to_worker_task(self, task: TaskDocument) -> WorkerTask:
        is_ours = (
            task["worker"] is not None
            and self._metadata.get_fields(task["task"]).get(CLAIMED_ATTEMPT_KEY) == task["attempt"]
        )
        ended_at = task["ended_at"]
        return WorkerTask(
            id=task["task"],
            status=_STATE_BY_STATUS[task["status"]],
            input=task["input"] or {},
            priority=task["priority"],
            created_at=datetime.fromisoformat(task["submitted_at"]).timestamp(),
            peer=self._name if is_ours else task["worker_name"],
            is_held_locally=is_ours,
            ended_at=datetime.fromisoformat(ended_at).timestamp() if ended_at else None,
            output=task["output"],
            reason=task["reason"],
            tags=tuple(task["tags"]),
        )


class CombinedTasks:
    """All worker tasks visible to a program. New tasks go to the daemon's coterie if a daemon is available."""

    def __init__(
        self, clock: MerkleClock, memory: MetadataStore, client: Client | None, for_parent: bool = False
    ) -> None:
        self._local = LocalTasks(clock.ledger)
        self._for_parent = for_parent
        self._client = client
        self._shared = SharedTasks(client, memory, clock.peer_id, for_parent) if client else None

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Add a task and return its ID."""
        store = self._get_stores()[-1]
        if store is self._local and self._client is not None and JOB_SOCKET_VARIABLE in os.environ:
            self._report_job_without_access()
        return store.submit(name, input, tags, priority, key)

    def _report_job_without_access(self) -> None:
        """Fail a command, or warn a program, whose task would be deleted with the job's files."""
        error = build_no_job_access_error()
        if self._for_parent and not os.environ.get(DATA_DIR_VARIABLE):
            raise error
        warnings.warn(f"the task is kept only in this job; {error.message}", stacklevel=4)

    def claim_next(self, tag: str) -> WorkerTask | None:
        """Claim and return the most urgent task with this tag, or None if there is none."""
        return next((task for store in self._get_stores() if (task := store.claim_next(tag)) is not None), None)

    def claim_pending(self, tag: str) -> None:
        """Claim all pending local tasks, but hold at most one shared task at a time."""
        while self._local.claim_next(tag) is not None:
            pass
        for store in self._get_stores()[1:]:
            if not any(
                task.status == "held" and task.is_held_locally for task in store.list_tasks(tag, with_data=False)
            ):
                store.claim_next(tag)

    def list_local(self, tag: str) -> list[WorkerTask]:
        """Return the program-local tasks with this tag."""
        return self._local.list_tasks(tag)

    def find(self, name: str, tag: str) -> tuple[TaskStore, WorkerTask] | None:
        """Find a task with this tag by ID or key, and return its store and the task."""
        candidates = ((store, store.find(name)) for store in self._get_stores())
        return next(((store, task) for store, task in candidates if task is not None and tag in task.tags), None)

    def list_tasks(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """Return all tasks with this tag."""
        return [task for store in self._get_stores() for task in store.list_tasks(tag, with_data)]

    def _get_stores(self) -> list[TaskStore]:
        if self._client is None or self._shared is None:
            return [self._local]
        with suppress(DaemonNotRunning):
            self._client.tasks(1)
            return [self._local, self._shared]
        return [self._local]
