"""Tasks for workers that are made of a list, for tests of the commands."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace

from coterie.cluster.tasks.tasks import NotTheWorkers
from coterie.cluster.tasks.views import NextRequest, TaskRequest, TaskView
from coterie_protocols.errors import NotFound

TASK = "vll3x6llac3h3sazvoqk3tyleb"
PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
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


class TaskDouble:
    """Keeps what it is asked for. `outcome` is how a task ends as soon as somebody waits for that."""

    def __init__(self) -> None:
        self.held = {TASK: RESIZE}
        self.requests: list[TaskRequest | NextRequest] = []
        self.outcome = replace(RESIZE, status="success", output=[1, "ä"])

    async def submit(self, request: TaskRequest) -> TaskView:
        self.requests.append(request)
        self.held[TASK] = replace(RESIZE, name=request.name, input=request.input, tags=request.tags)
        return self.held[TASK]

    async def show(self, name: str, wait_s: float = 0.0) -> TaskView:
        if name not in self.held:
            raise NotFound(f"no task {name!r}", "see: coterie task list")
        if wait_s:
            self.held[name] = self.outcome
        return self.held[name]

    async def cancel(self, name: str, reason: str) -> TaskView:
        self.held[name] = replace(self.held[name], status="cancelled", reason=reason)
        return self.held[name]

    def newest(self, limit: int) -> tuple[TaskView, ...]:
        return tuple(self.held.values())[:limit]

    @asynccontextmanager
    async def next(self, request: NextRequest, client: int) -> AsyncGenerator[TaskView | None]:
        self.requests.append(request)
        found = next((task for task in self.held.values() if task.status == "queued"), None)
        if found is not None:
            self.held[TASK] = replace(found, status="running", worker=PEER, worker_name="here")
        yield found

    def heartbeat(self, name: str) -> TaskView:
        if self.held[name].status != "running":
            raise NotTheWorkers("the task has ended", "ask for the next one")
        return self.held[name]

    async def complete(self, name: str, output: object) -> TaskView:
        self.held[name] = replace(self.heartbeat(name), status="success", output=output)
        return self.held[name]

    async def fail(self, name: str, reason: str, retry: bool) -> TaskView:
        status = "queued" if retry else "failure"
        self.held[name] = replace(self.heartbeat(name), status=status, reason=reason)
        return self.held[name]
