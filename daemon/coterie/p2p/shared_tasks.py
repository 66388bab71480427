"""Tasks for programs: those of a daemon's coterie, and those of the program's own."""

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
    """The tasks of a daemon's coterie that programs carry out, each by one of them.

    A task stays with the program that took it while that lives; `for_parent` says that this is a command of it.
    """

    def __init__(self, client: Client, memory: Memory, name: str, for_parent: bool) -> None:
        self._client = client
        self._memory = memory
        self._name = name
        self._for_parent = for_parent
        self._whole: dict[str, TaskDocument] = {}

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Adds a task, and returns its id."""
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
        """Takes the most urgent task with this tag; None where there is none for this machine, or no room on it."""
        try:
            found = self._client.next_task({"tags": [tag], "for_parent": self._for_parent})
        except Refused as refused:
            if refused.exit_code != TryLater.exit_code:
                raise
            return None
        if found is None:
            return None
        self._memory.say(found["task"], **{TAKEN: found["attempt"]})
        return self._seen(found)

    def hold(self, id: str) -> bool:
        """Takes one task; False where that can't be. Others that came first are given back."""
        seen, others = self._task(id), list[str]()
        while seen.status == "waiting" and (found := self.next(*seen.tags)) is not None:
            if found.id == id:
                seen = found
            else:
                others.append(found.id)
        for other in others:
            self.give_back(other)
        return seen.status == "held" and seen.is_ours

    def end(self, id: str, succeeded: bool, output: Any = None, reason: str = "") -> bool:
        """Ends a task that this program has, or takes it for that; False where another result counts."""
        if not self.hold(id):
            return False
        if succeeded:
            self._client.complete_task(id, json.loads(json_text(output)))
        else:
            self._client.fail_task(id, shortened_reason(reason), False)
        return True

    def cancel(self, id: str, reason: str = "") -> bool:
        """Cancels a task; False where it has ended."""
        if self._task(id).status not in ("waiting", "held"):
            return False
        self._client.cancel_task(id, shortened_reason(reason))
        return True

    def give_back(self, id: str) -> bool:
        """Lets another program take a task that this one has."""
        if not self._task(id).is_ours:
            return False
        self._client.fail_task(id, "", True)
        return True

    def find(self, name: str) -> WorkerTask | None:
        """One task by its id or its key."""
        if not name:
            return None
        try:
            found = self._client.task(name)
        except Refused:
            return None
        return self._seen(found) if name in (found["task"], found["key"]) else None

    def all(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """The newest tasks with this tag, the oldest first; without their data it is one request."""
        found = self._client.tasks(LISTED_MAX)["tasks"]
        tagged = [each for each in reversed(found) if tag in each["tags"]]
        return [self._seen(self._with_data(each) if with_data else each) for each in tagged]

    def _task(self, id: str) -> WorkerTask:
        try:
            return self._seen(self._client.task(id))
        except Refused as refused:
            raise NotFound(refused.message, refused.hint) from None

    def _with_data(self, listed: TaskDocument) -> TaskDocument:
        """The task with what goes in and comes out, which lists leave out; neither changes afterwards."""
        known = self._whole.get(listed["task"])
        if known is None or (listed["ended_at"] and not known["ended_at"]):
            known = self._whole[listed["task"]] = self._client.task(listed["task"])
        return {**listed, "input": known["input"], "output": known["output"]}

    def _seen(self, task: TaskDocument) -> WorkerTask:
        is_ours = task["worker"] is not None and self._memory.of(task["task"]).get(TAKEN) == task["attempt"]
        ended = task["ended_at"]
        return WorkerTask(
            id=task["task"],
            status=_STANDINGS[task["status"]],
            input=task["input"] or {},
            priority=task["priority"],
            created_at=datetime.fromisoformat(task["submitted_at"]).timestamp(),
            peer=self._name if is_ours else task["worker_name"],
            is_ours=is_ours,
            ended_at=datetime.fromisoformat(ended).timestamp() if ended else None,
            output=task["output"],
            reason=task["reason"],
            tags=tuple(task["tags"]),
        )


class ProgramTasks:
    """All tasks for programs that one program knows. New ones go to the daemon's coterie, where a daemon answers."""

    def __init__(self, clock: MerkleClock, memory: Memory, client: Client | None, for_parent: bool = False) -> None:
        self._own = OwnTasks(clock.ledger)
        self._client = client
        self._shared = SharedTasks(client, memory, clock.peer_id, for_parent) if client else None

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Adds a task, and returns its id."""
        return self._places()[-1].submit(name, input, tags, priority, key)

    def next(self, tag: str) -> WorkerTask | None:
        """Takes the most urgent task with this tag; None where there is none."""
        return next((found for place in self._places() if (found := place.next(tag)) is not None), None)

    def take_over(self, tag: str) -> None:
        """Takes what waits: all tasks of this program's own, but of those that it shares with others one at a time."""
        while self._own.next(tag) is not None:
            pass
        for place in self._places()[1:]:
            if not any(task.status == "held" and task.is_ours for task in place.all(tag, with_data=False)):
                place.next(tag)

    def own(self, tag: str) -> list[WorkerTask]:
        """Lists the tasks of this program's own clock."""
        return self._own.all(tag)

    def find(self, name: str, tag: str) -> tuple[Tasks, WorkerTask] | None:
        """One task with this tag, by its id or its key, and where it is."""
        found = ((place, place.find(name)) for place in self._places())
        return next(((place, task) for place, task in found if task is not None and tag in task.tags), None)

    def all(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """All tasks with this tag."""
        return [task for place in self._places() for task in place.all(tag, with_data)]

    def _places(self) -> list[Tasks]:
        if self._client is None or self._shared is None:
            return [self._own]
        try:
            self._client.tasks(1)
        except DaemonNotRunning:
            return [self._own]
        except Refused as refused:
            if refused.problem.get("status") != HTTP_NOT_FOUND:
                raise
            return [self._own]  # a daemon of an earlier version has no tasks for workers
        return [self._own, self._shared]
