"""An in-memory fake of the worker task service, for testing the task commands."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

from coterie.cluster.tasks.fencing import ANY_CALLER, Caller
from coterie.cluster.tasks.tasks import TaskNotHeld
from coterie.cluster.tasks.views import NextRequest, TaskRequest, TaskView
from coterie_protocols.errors import NotFound

TASK = "vll3x6llac3h3sazvoqk3tyleb"
PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
ENDED_AT = "2026-11-21T12:00:03.250Z"
ACTIVE = ("queued", "running")
RESIZE = TaskView(
    task=TASK,
    name="resize",
    status="queued",
    tags=("images",),
    priority=3.0,
    submitter=PEER,
    submitted_at="2026-11-21T12:00:00.000Z",
    ended_at=None,
    worker=None,
    worker_name=None,
    attempt=1,
    reason="",
    input={"file": "a.png"},
)


class FakeTasks:
    """Records requests. As soon as a client waits for an active task, the task finishes as `outcome`."""

    def __init__(self) -> None:
        self.tasks = {TASK: RESIZE}
        self.requests: list[TaskRequest | NextRequest] = []
        self.outcome = replace(RESIZE, status="success", output=[1, "ä"])

    async def submit(self, request: TaskRequest, origin: Mapping[str, str] | None = None) -> TaskView:
        self.requests.append(request)
        tags = tuple(sorted({tag.lower() for tag in request.tags}))
        return self._update(
            RESIZE, name=request.name, input=request.input, tags=tags, priority=request.priority, key=request.key
        )

    async def show(self, name: str, wait_s: float = 0.0) -> TaskView:
        task = self._find(name)
        return self._update(self.outcome) if wait_s and task.status in ACTIVE else task

    async def cancel(self, name: str, reason: str) -> TaskView:
        task = self._find(name)
        return (
            self._update(task, status="cancelled", reason=reason, ended_at=ENDED_AT) if task.status in ACTIVE else task
        )

    def is_child(self, id: str, parent_run: str) -> bool:
        return False  # no job submits tasks to this fake

    def list_recent(self, limit: int, parent_run: str = "") -> tuple[TaskView, ...]:
        return tuple(replace(task, input=None, output=None) for task in reversed(self.tasks.values()))[:limit]

    @asynccontextmanager
    async def claim_next(self, request: NextRequest, client: int) -> AsyncGenerator[TaskView | None]:
        self.requests.append(request)
        offered = {tag.lower() for tag in request.tags}
        task = next((task for task in self.tasks.values() if task.status == "queued" and offered >= {*task.tags}), None)
        yield None if task is None else self._update(task, status="running", worker=PEER, worker_name="here")

    def heartbeat(self, name: str, caller: Caller = ANY_CALLER) -> TaskView:
        task = self._find(name)
        if task.status != "running" or caller.attempt not in (None, task.attempt):
            raise TaskNotHeld("the task has ended", "ask for the next one")
        return task

    async def complete(self, name: str, output: object, caller: Caller = ANY_CALLER) -> TaskView:
        return self._update(self.heartbeat(name, caller), status="success", output=output, ended_at=ENDED_AT)

    async def fail(self, name: str, reason: str, retry: bool, caller: Caller = ANY_CALLER) -> TaskView:
        task = self.heartbeat(name, caller)
        if retry:
            return self._update(task, status="queued", attempt=task.attempt + 1, worker=None, worker_name=None)
        return self._update(task, status="failure", reason=reason, ended_at=ENDED_AT)

    def _find(self, name: str) -> TaskView:
        for task in self.tasks.values():
            if name and (task.task.startswith(name) or task.key == name):
                return task
        raise NotFound(f"no task {name!r}", "see: coterie task list")

    def _update(self, task: TaskView, **changes: Any) -> TaskView:
        self.tasks[task.task] = replace(task, **changes)
        return self.tasks[task.task]
