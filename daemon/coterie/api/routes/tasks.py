"""The routes for worker tasks."""

import os
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Final

from fastapi import APIRouter, Query
from pydantic_core import to_json
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.answers import answers, json_answer, use
from coterie.api.peer_credentials import PEER_PID
from coterie.api.streams import StreamResponse
from coterie.cluster.tasks import views
from coterie.cluster.tasks.tasks import Tasks

LOOK_S_MAX: Final = 20.0
"""The maximum time that one request waits for a task to finish. To wait longer, a client repeats the request."""


def task_routes(tasks: Tasks) -> APIRouter:
    """Create the routes under /v1/tasks."""
    router = APIRouter()
    _for_submitters(router, tasks)
    _for_workers(router, tasks)
    return router


def _for_submitters(router: APIRouter, tasks: Tasks) -> None:
    @router.post("/v1/tasks", **answers(views.TaskView, 201))
    async def submit(body: views.TaskRequest) -> Response:
        """Submit a task for workers. Responds once the task is durable."""
        return json_answer(await tasks.submit(body), 201)

    @router.get("/v1/tasks", **answers(views.TasksView))
    async def newest(limit: Annotated[int, Query(ge=1, le=views.TASKS_SHOWN_MAX)] = 50) -> Response:
        """List tasks, newest first, without their input and output."""
        return json_answer(views.TasksView(tasks.newest(limit)))

    @router.get("/v1/tasks/{task}", **answers(views.TaskView))
    async def show(task: str, wait_s: Annotated[float, Query(ge=0.0, le=LOOK_S_MAX)] = 0.0) -> Response:
        """Return a task by ID, unique ID prefix or key, waiting up to `wait_s` seconds for it to finish."""
        return json_answer(await tasks.show(task, wait_s))

    @router.post("/v1/tasks/{task}/cancel", **answers(views.TaskView))
    async def cancel(task: str, body: bodies.CancelBody) -> Response:
        """Cancel a task. Has no effect on a finished task."""
        return json_answer(await tasks.cancel(task, body.reason))

    use(submit, newest, show, cancel)


def _for_workers(router: APIRouter, tasks: Tasks) -> None:
    @router.post("/v1/tasks/next", **answers(views.NextTaskView))
    async def take(body: views.NextRequest) -> Response:
        """Claim the next task for the calling worker. `task` is null if none is available within `wait_s` seconds."""
        client_pid = PEER_PID.get(os.getpid())

        @asynccontextmanager
        async def claim_task() -> AsyncGenerator[AsyncIterator[bytes]]:
            async with tasks.next(body, client_pid) as task:
                yield _one(to_json(views.NextTaskView(task)))

        return StreamResponse(claim_task, "application/json")

    @router.post("/v1/tasks/{task}/heartbeat", **answers(views.TaskView))
    async def heartbeat(task: str, body: bodies.NoBody) -> Response:
        """Report that the worker is still working on the task. Rejected if the worker no longer holds the task."""
        del body
        return json_answer(tasks.heartbeat(task))

    @router.post("/v1/tasks/{task}/complete", **answers(views.TaskView))
    async def complete(task: str, body: bodies.CompleteBody) -> Response:
        """Report that the task succeeded. Responds once the result is durable."""
        return json_answer(await tasks.complete(task, body.output))

    @router.post("/v1/tasks/{task}/fail", **answers(views.TaskView))
    async def fail(task: str, body: bodies.FailBody) -> Response:
        """Report that the task failed. With `retry`, another worker may attempt it."""
        return json_answer(await tasks.fail(task, body.reason, body.retry))

    use(take, heartbeat, complete, fail)


async def _one(chunk: bytes) -> AsyncGenerator[bytes]:
    yield chunk
