"""Worker tasks of a daemon's coterie, and a combined view that includes the program-local ones."""

import json
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Final

from coterie.cli.workflow.targets import HTTP_NOT_FOUND
from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.client.calls.connection import Refused
from coterie.formats.documents import TaskDocument
from coterie.p2p.clock import MerkleClock, json_text, plain_text
from coterie.p2p.memory import Memory
from coterie.p2p.own_tasks import OwnTasks
from coterie.p2p.tasks import Standing, Tasks, WorkerTask
from coterie_protocols.clock.op_limits import shortened_reason
from coterie_protocols.errors import NotFound, TryLater

LISTED_MAX: Final = 1000
NAME_CHARS_MAX: Final = 256
TAKEN: Final = "taken"

_STANDINGS: Final[Mapping[str, Standing]] = {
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

    def __init__(self, client: Client, memory: Memory, name: str, for_parent: bool) -> None:
        self._client = client
        self._memory = memory
        self._name = name
        self._for_parent = for_parent
        self._whole: dict[str, TaskDocument] = {}

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Add a task and return its ID."""
        request = {
            "name": plain_text(name)[:NAME_CHARS_MAX] or "task",
            "input": json.loads(json_text(input)),
            "tags": list(tags),
            "priority": priority,
            "key": key,
        }
        id = str(self._client.submit_task(request)["task"])
        self._memory.say(id, submitted=True)
        return id

    def next(self, tag: str) -> WorkerTask | None:
        """Claim the most urgent task with this tag. Return None if this machine has no matching task or free slot."""
        try:
            document = self._client.next_task({"tags": [tag], "for_parent": self._for_parent})
        except Refused as error:
            if error.exit_code != TryLater.exit_code:
                raise
            return None
        if document is None:
            return None
        self._memory.say(document["task"], **{TAKEN: document["attempt"]})
        return self._seen(document)

    def hold(self, id: str) -> bool:
        """Claim a specific task, releasing any others claimed on the way. Return False if it cannot be claimed."""
        task, other_ids = self._task(id), list[str]()
        while task.status == "waiting" and (claimed := self.next(*task.tags)) is not None:
            if claimed.id == id:
                task = claimed
            else:
                other_ids.append(claimed.id)
        for other_id in other_ids:
            self.give_back(other_id)
        return task.status == "held" and task.is_ours

    def end(self, id: str, succeeded: bool, output: Any = None, reason: str = "") -> bool:
        """Finish a task, claiming it first if necessary. Return False if it cannot be claimed."""
        if not self.hold(id):
            return False
        if succeeded:
            self._client.complete_task(id, json.loads(json_text(output)))
        else:
            self._client.fail_task(id, shortened_reason(reason), False)
        return True

    def cancel(self, id: str, reason: str = "") -> bool:
        """Cancel a task. Return False if it has already finished."""
        if self._task(id).status not in ("waiting", "held"):
            return False
        self._client.cancel_task(id, shortened_reason(reason))
        return True

    def give_back(self, id: str) -> bool:
        """Return a claimed task to the queue. Return False if this program does not hold it."""
        if not self._task(id).is_ours:
            return False
        self._client.fail_task(id, "", True)
        return True

    def find(self, name: str) -> WorkerTask | None:
        """Find a task by ID or key."""
        if not name:
            return None
        try:
            document = self._client.task(name)
        except Refused:
            return None
        return self._seen(document) if name in (document["task"], document["key"]) else None

    def all(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """Return the latest tasks with this tag, oldest first. Without `with_data` this takes a single request."""
        documents = self._client.tasks(LISTED_MAX)["tasks"]
        tagged = [document for document in reversed(documents) if tag in document["tags"]]
        return [self._seen(self._with_data(document) if with_data else document) for document in tagged]

    def _task(self, id: str) -> WorkerTask:
        try:
            return self._seen(self._client.task(id))
        except Refused as error:
            raise NotFound(error.message, error.hint) from None

    def _with_data(self, listed: TaskDocument) -> TaskDocument:
        """Add the task's input and output, which listings omit. Both are cached because they never change once set."""
        cached = self._whole.get(listed["task"])
        if cached is None or (listed["ended_at"] and not cached["ended_at"]):
            cached = self._whole[listed["task"]] = self._client.task(listed["task"])
        return {**listed, "input": cached["input"], "output": cached["output"]}

    def _seen(self, task: TaskDocument) -> WorkerTask:
        is_ours = task["worker"] is not None and self._memory.of(task["task"]).get(TAKEN) == task["attempt"]
        ended_at = task["ended_at"]
        return WorkerTask(
            id=task["task"],
            status=_STANDINGS[task["status"]],
            input=task["input"] or {},
            priority=task["priority"],
            created_at=datetime.fromisoformat(task["submitted_at"]).timestamp(),
            peer=self._name if is_ours else task["worker_name"],
            is_ours=is_ours,
            ended_at=datetime.fromisoformat(ended_at).timestamp() if ended_at else None,
            output=task["output"],
            reason=task["reason"],
            tags=tuple(task["tags"]),
        )


class ProgramTasks:
    """All worker tasks visible to a program. New tasks go to the daemon's coterie if a daemon is available."""

    def __init__(self, clock: MerkleClock, memory: Memory, client: Client | None, for_parent: bool = False) -> None:
        self._own = OwnTasks(clock.ledger)
        self._client = client
        self._shared = SharedTasks(client, memory, clock.peer_id, for_parent) if client else None

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Add a task and return its ID."""
        return self._places()[-1].submit(name, input, tags, priority, key)

    def next(self, tag: str) -> WorkerTask | None:
        """Claim and return the most urgent task with this tag, or None if there is none."""
        return next((task for store in self._places() if (task := store.next(tag)) is not None), None)

    def take_over(self, tag: str) -> None:
        """Claim all pending local tasks, but hold at most one shared task at a time."""
        while self._own.next(tag) is not None:
            pass
        for store in self._places()[1:]:
            if not any(task.status == "held" and task.is_ours for task in store.all(tag, with_data=False)):
                store.next(tag)

    def own(self, tag: str) -> list[WorkerTask]:
        """Return the program-local tasks with this tag."""
        return self._own.all(tag)

    def find(self, name: str, tag: str) -> tuple[Tasks, WorkerTask] | None:
        """Find a task with this tag by ID or key, and return its store and the task."""
        candidates = ((store, store.find(name)) for store in self._places())
        return next(((store, task) for store, task in candidates if task is not None and tag in task.tags), None)

    def all(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """Return all tasks with this tag."""
        return [task for store in self._places() for task in store.all(tag, with_data)]

    def _places(self) -> list[Tasks]:
        if self._client is None or self._shared is None:
            return [self._own]
        try:
            self._client.tasks(1)
        except DaemonNotRunning:
            return [self._own]
        except Refused as error:
            if error.problem.get("status") != HTTP_NOT_FOUND:
                raise
            return [self._own]  # Older daemons do not support worker tasks.
        return [self._own, self._shared]
