"""Serves the control socket, HTTP/1.1 on a Unix socket, to those who may use it."""

import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog
import trio
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from coterie.api.answers import Stopping, json_answer
from coterie.api.connections import HEADERS_BYTES_MAX, IDLE_TIMEOUT_S, Connection, HttpServer
from coterie.api.guard import Application, Guard
from coterie.api.peer_credentials import PEER_PID, PEER_UID
from coterie.api.problems import MEDIA_TYPE, body_of, problem_of
from coterie.api.routes.application import create_app
from coterie.api.services import Services
from coterie.api.uploads import Uploads
from coterie.cluster.interface import Daemon
from coterie.sandbox.processes.tracking import origin_of
from coterie_protocols.errors import NotAllowed, UserError

_METHODS: Final = ("GET", "POST", "PUT", "DELETE")

_STRANGER: Final = NotAllowed(
    "this daemon is for its own user and root",
    "run the command as one of them, or name a group in the daemon's setting `socket_group`",
)
_UNKNOWN: Final = NotAllowed(
    "the daemon cannot tell whether a job sent this: /proc hides your processes from it",
    "run the command as root, or let the daemon's user see them: mount /proc with gid=GROUP beside its hidepid=",
)
_JOB: Final = NotAllowed(
    "a step of a job has no say here",
    "who submits runs has the rights of this machine, and jobs come from others: do it outside of jobs",
)

log = structlog.get_logger(__name__)


async def serve(
    listener: socket.socket,
    daemon: Daemon,
    services: Services,
    *,
    incoming_dir: Path,
    source_bytes_max: int,
    version: str,
    has_group: bool = False,
) -> None:
    """Serves `daemon`, and those `services` that it has, on a Unix socket until cancelled.

    Uploaded source trees wait in `incoming_dir`, each of `source_bytes_max` bytes at most. With `has_group`, the file
    of the socket says who may connect; else only root and this process's own user may, whatever the file says.
    """
    uploads = Uploads(incoming_dir, source_bytes_max)
    uploads.clear()
    app = create_app(daemon, services, uploads, version)
    async with trio.open_nursery() as nursery:
        if services.page is not None:
            nursery.start_soon(services.page.run, app)
        await ControlServer(app, has_group).run(_listeners(listener))


async def serve_without_daemon(
    listener: socket.socket,
    complaint: Callable[[], UserError],
    stop: Callable[[], None],
    has_group: bool,
    data_dir: Path,
) -> None:
    """Answers every request with the same complaint, save the one to stop, until cancelled."""
    await ControlServer(_waiting_app(complaint, stop, data_dir), has_group).run(_listeners(listener))


def _listeners(listener: socket.socket) -> list[trio.SocketListener]:
    return [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]


def _waiting_app(complaint: Callable[[], UserError], stop: Callable[[], None], data_dir: Path) -> Application:
    """Answers while this machine is no member yet, or no longer; knows one request, `/v1/stop`."""

    async def stop_soon() -> None:
        stop()

    async def begin_stop(_: Request) -> Response:
        response = json_answer(Stopping(os.getpid()), 202)
        response.background = BackgroundTask(stop_soon)
        return response

    async def complain(_: Request) -> Response:
        problem = problem_of(complaint())
        return Response(body_of(problem, data_dir=str(data_dir)), problem.status, media_type=MEDIA_TYPE)

    routes = [Route("/v1/stop", begin_stop, methods=["POST"]), Route("/{path:path}", complain, methods=_METHODS)]
    return Guard(Starlette(routes=routes), streamed=frozenset(), large={})


class ControlServer(HttpServer):
    """Checks the credentials of each client before it serves any request."""

    called = "the control socket"
    connections_max = 128

    def __init__(self, app: Application, has_group: bool) -> None:
        super().__init__(app)
        self._has_group = has_group

    async def converse(self, connection: Connection) -> None:
        """Answers a client that may use the socket, and tells any other why it may not."""
        pid, uid = connection.client()
        PEER_UID.set(uid)
        PEER_PID.set(pid)
        refusal = self._refusal(pid, uid)
        if refusal is not None:
            log.warning("refused a client at the control socket", pid=pid, uid=uid, reason=refusal.message)
            with trio.move_on_after(IDLE_TIMEOUT_S):
                await connection.receive_some(HEADERS_BYTES_MAX)  # or the client takes it for no connection at all
            await connection.send_all(_encode_rejection(refusal))
            return
        await super().converse(connection)

    def _refusal(self, pid: int, uid: int) -> NotAllowed | None:
        if not self._has_group and uid not in (os.geteuid(), 0):
            return _STRANGER
        origin = origin_of(pid)
        if origin == "job":
            return _JOB
        return _UNKNOWN if origin == "unknown" and uid != 0 else None


def _encode_rejection(error: NotAllowed) -> bytes:
    """Returns a complete HTTP response, so that no request of a rejected client is ever parsed."""
    problem = problem_of(error)
    body = body_of(problem)
    head = f"HTTP/1.1 {problem.status} \r\ncontent-type: {MEDIA_TYPE}\r\ncontent-length: {len(body)}\r\n\r\n"
    return head.encode() + body
