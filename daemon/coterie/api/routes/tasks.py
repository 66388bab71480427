"""The routes for worker tasks."""

import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Annotated, Final

from fastapi import Query
from pydantic_core import to_json
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.peer_credentials import PEER_PID
from coterie.api.routing import DASHBOARD, Routes
from coterie.api.streams import StreamResponse
from coterie.cluster.tasks import views
from coterie.cluster.tasks.fencing import Caller
from coterie.cluster.tasks.job_tasks import JobTasks
from coterie.cluster.tasks.tasks import TaskService

LONG_POLL_S_MAX: Final = 20.0
"""The maximum time that one request waits for a task to finish. To wait longer, a client repeats the request."""

Attempt = Annotated[int | None, Query(ge=1, description="The attempt that the worker received from /v1/tasks/next.")]


def add_task_routes(routes: Routes, tasks: TaskService) -> None:
    add_submitter_routes(routes, lambda: tasks)
    _add_cancel_route(routes, tasks)
    _add_worker_routes(routes, tasks)


def add_submitter_routes(routes: Routes, get_tasks: Callable[[], TaskService | JobTasks]) -> None:
    """Add the routes that submit and read tasks. Jobs may use them too."""

    @routes.post("/v1/tasks", status=201)
    async def submit(body: views.TaskRequest) -> views.TaskView:
        """Submit a task for workers. Responds once the task is durable."""
        return await get_tasks().submit(body)

    @routes.get("/v1/tasks", DASHBOARD)
    async def newest(limit: Annotated[int, Query(ge=1, le=views.TASKS_SHOWN_MAX)] = 50) -> views.TasksView:
        """List tasks, newest first, without their input and output."""
        return views.TasksView(get_tasks().list_recent(limit))

    @routes.get("/v1/tasks/{task}")
    async def show(task: str, wait_s: Annotated[float, Query(ge=0.0, le=LONG_POLL_S_MAX)] = 0.0) -> views.TaskView:
        """Return a task by ID, unique ID prefix or key, waiting up to `wait_s` seconds for it to finish."""
        return await get_tasks().show(task, wait_s)


def _add_cancel_route(routes: Routes, tasks: TaskService) -> None:
    @routes.post("/v1/tasks/{task}/cancel")
    async def cancel(task: str, body: bodies.CancelBody) -> views.TaskView:
        """Cancel a task. Has no effect on a finished task."""
        return await tasks.cancel(task, body.reason)


def _add_worker_routes(routes: Routes, tasks: TaskService) -> None:
    @routes.post("/v1/tasks/next")
    async def take(body: views.NextRequest) -> views.NextTaskView | Response:
        """Claim the next task for the calling worker. `task` is null if none is available within `wait_s` seconds."""
        client_pid = PEER_PID.get(os.getpid())

        @asynccontextmanager
        async def claim_task() -> AsyncGenerator[AsyncIterator[bytes]]:
            async with tasks.claim_next(body, client_pid) as task:
                yield _yield_chunk(to_json(views.NextTaskView(task)))

        return StreamResponse(claim_task, "application/json")

    @routes.post("/v1/tasks/{task}/heartbeat")
    async def heartbeat(task: str, body: bodies.NoBody, attempt: Attempt = None) -> views.TaskView:
        """Report that the worker is still working on the task. Rejected if the worker no longer holds the task."""
        del body
        return tasks.heartbeat(task, _identify_caller(attempt))

    @routes.post("/v1/tasks/{task}/complete")
    async def complete(task: str, body: bodies.CompleteBody, attempt: Attempt = None) -> views.TaskView:
        """Report that the task succeeded. Responds once the result is durable."""
        return await tasks.complete(task, body.output, _identify_caller(attempt))

    @routes.post("/v1/tasks/{task}/fail")
    async def fail(task: str, body: bodies.FailBody, attempt: Attempt = None) -> views.TaskView:
        """Report that the task failed. With `retry`, another worker may attempt it."""
        return await tasks.fail(task, body.reason, body.retry, _identify_caller(attempt))


def _identify_caller(attempt: int | None) -> Caller:
    return Caller(attempt, PEER_PID.get(None))


async def _yield_chunk(chunk: bytes) -> AsyncGenerator[bytes]:
    yield chunk
