"""The sockets through which jobs submit worker tasks. Each job has its own socket and token."""

import secrets
import socket
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from functools import cached_property
from pathlib import Path
from typing import Any, Final, cast

import trio
from fastapi import FastAPI
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from coterie.api.connections import HttpServer
from coterie.api.guard import Application, Receive, RequestGuard, Scope, Send, send_problem
from coterie.api.problems import build_problem
from coterie.api.routes.application import handle_validation_error
from coterie.api.routes.tasks import add_submitter_routes
from coterie.api.routing import Routes
from coterie.api.socket_file import BACKLOG
from coterie.cluster.tasks.job_tasks import JobTasks
from coterie.cluster.tasks.tasks import TaskService
from coterie.node.ports.job_api import JobIdentity
from coterie.system.disk import translate_disk_errors
from coterie.system.locations import JOB_TOKEN_VARIABLE, shorten_socket_path
from coterie_protocols.errors import NotAllowed
from coterie_protocols.policy import Policy

_JOB_TASKS: Final = ContextVar[JobTasks]("job_tasks")
_BAD_TOKEN_ERROR: Final = NotAllowed(
    "the request does not have this job's token", f"pass the variable {JOB_TOKEN_VARIABLE} on to the command"
)


class JobApiServer:
    """Implements `JobApi`. `run` owns the tasks that serve the sockets."""

    def __init__(self, tasks: TaskService, get_policy: Callable[[], Policy]) -> None:
        self._tasks = tasks
        self._get_policy = get_policy
        self._nursery: trio.Nursery | None = None
        self._started = trio.Event()

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as self._nursery:
            self._started.set()
            await trio.sleep_forever()

    @asynccontextmanager
    async def open(self, socket_path: Path, job: JobIdentity) -> AsyncGenerator[str]:
        """Serve one job, and yield its token. Raise DiskFailed if the socket cannot be created."""
        await self._started.wait()
        assert self._nursery is not None
        token, lifetime = secrets.token_hex(32), trio.CancelScope()
        job_tasks = JobTasks(self._tasks, self._get_policy(), job)

        async def authenticate(scope: Scope, receive: Receive, send: Send) -> None:
            if scope["type"] != "http":
                return
            presented = dict(scope["headers"]).get(b"authorization", b"")
            if lifetime.cancel_called or not secrets.compare_digest(presented, f"Bearer {token}".encode()):
                await send_problem(receive, send, build_problem(_BAD_TOKEN_ERROR))
                return
            job.on_request()
            _JOB_TASKS.set(job_tasks)
            await self._app(scope, receive, send)

        async def serve(listener: socket.socket) -> None:
            with listener, lifetime:
                await _JobServer(authenticate).run([trio.SocketListener(trio.socket.from_stdlib_socket(listener))])

        self._nursery.start_soon(serve, _listen(socket_path))
        try:
            yield token
        finally:
            lifetime.cancel()

    @cached_property
    def _app(self) -> Application:
        """The application that all jobs share. It is built on first use, because most jobs never call it."""
        app = FastAPI(openapi_url=None)
        routes = Routes()
        add_submitter_routes(routes, _JOB_TASKS.get)
        routes.add_to(app.router)
        app.add_middleware(cast("Any", RequestGuard), streamed=frozenset(), body_limits={})
        app.add_exception_handler(RequestValidationError, handle_validation_error)
        app.add_exception_handler(HTTPException, _reject_route)
        return app


class _JobServer(HttpServer):
    name = "a job's socket"
    connections_max = 32


async def _reject_route(_: Request, __: Exception) -> Response:
    raise NotAllowed(
        "job steps may only submit worker tasks and read the tasks of their own run", "run the command outside a job"
    )


def _listen(path: Path) -> socket.socket:
    with (
        translate_disk_errors(path),
        socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener,
        shorten_socket_path(path) as address,
    ):
        listener.bind(address)
        listener.listen(BACKLOG)
        return listener.dup()
