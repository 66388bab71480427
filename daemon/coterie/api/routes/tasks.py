"""The routes of tasks for workers."""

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
"""The wait of one request for the end of a task; a client that wants more asks again."""


def task_routes(tasks: Tasks) -> APIRouter:
    """The routes under /v1/tasks."""
    router = APIRouter()
    _for_submitters(router, tasks)
    _for_workers(router, tasks)
    return router


def _for_submitters(router: APIRouter, tasks: Tasks) -> None:
    @router.post("/v1/tasks", **answers(views.TaskView, 201))
    async def submit(body: views.TaskRequest) -> Response:
        """Submits a task for workers; answers once it is durable."""
        return json_answer(await tasks.submit(body), 201)

    @router.get("/v1/tasks", **answers(views.TasksView))
    async def newest(limit: Annotated[int, Query(ge=1, le=views.TASKS_SHOWN_MAX)] = 50) -> Response:
        """The newest tasks first, without what goes in and comes out."""
        return json_answer(views.TasksView(tasks.newest(limit)))

    @router.get("/v1/tasks/{task}", **answers(views.TaskView))
    async def show(task: str, wait_s: Annotated[float, Query(ge=0.0, le=LOOK_S_MAX)] = 0.0) -> Response:
        """One task, by its id, a unique prefix or its key; waits for its end up to `wait_s`."""
        return json_answer(await tasks.show(task, wait_s))

    @router.post("/v1/tasks/{task}/cancel", **answers(views.TaskView))
    async def cancel(task: str, body: bodies.CancelBody) -> Response:
        """Ends a task; one that has ended stays as it is."""
        return json_answer(await tasks.cancel(task, body.reason))

    use(submit, newest, show, cancel)


def _for_workers(router: APIRouter, tasks: Tasks) -> None:
    @router.post("/v1/tasks/next", **answers(views.NextTaskView))
    async def take(body: views.NextRequest) -> Response:
        """The next task for the worker that asks; null if there is none within `wait_s`."""
        client = PEER_PID.get(os.getpid())

        @asynccontextmanager
        async def taken() -> AsyncGenerator[AsyncIterator[bytes]]:
            async with tasks.next(body, client) as task:
                yield _one(to_json(views.NextTaskView(task)))

        return StreamResponse(taken, "application/json")

    @router.post("/v1/tasks/{task}/heartbeat", **answers(views.TaskView))
    async def heartbeat(task: str, body: bodies.NoBody) -> Response:
        """The worker is at work; refused where the task is no longer its own."""
        del body
        return json_answer(tasks.heartbeat(task))

    @router.post("/v1/tasks/{task}/complete", **answers(views.TaskView))
    async def complete(task: str, body: bodies.CompleteBody) -> Response:
        """The worker has done the task; answers once the result is durable."""
        return json_answer(await tasks.complete(task, body.output))

    @router.post("/v1/tasks/{task}/fail", **answers(views.TaskView))
    async def fail(task: str, body: bodies.FailBody) -> Response:
        """The worker could not do the task; with `retry` another one may try."""
        return json_answer(await tasks.fail(task, body.reason, body.retry))

    use(take, heartbeat, complete, fail)


async def _one(chunk: bytes) -> AsyncGenerator[bytes]:
    yield chunk
