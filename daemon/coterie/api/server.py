"""The control socket server: HTTP/1.1 on a Unix socket, restricted to authorized clients."""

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
    "only the daemon's user and root may use this daemon",
    "run the command as one of these users, or grant access to a group with the daemon's `socket_group` setting",
)
_UNKNOWN: Final = NotAllowed(
    "the daemon cannot verify that this request is not from a job: /proc hides your processes from it",
    "run the command as root, or mount /proc with gid=GROUP in addition to hidepid= so that the daemon's user "
    "can see your processes",
)
_JOB: Final = NotAllowed(
    "job steps are not allowed to use the control socket",
    "run the command outside a job: the socket grants this machine's permissions, and jobs may come from other members",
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
    """Serve `daemon` and the available `services` on a Unix socket until cancelled.

    Uploaded source trees are stored in `incoming_dir` and limited to `source_bytes_max` bytes each. With `has_group`,
    the permissions of the socket file decide who may connect. Otherwise only root and the daemon's user may connect,
    regardless of those permissions.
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
    get_error: Callable[[], UserError],
    stop: Callable[[], None],
    has_group: bool,
    data_dir: Path,
) -> None:
    """Serve until cancelled, responding with `get_error()` to every request except `/v1/stop`."""
    await ControlServer(_waiting_app(get_error, stop, data_dir), has_group).run(_listeners(listener))


def _listeners(listener: socket.socket) -> list[trio.SocketListener]:
    return [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]


def _waiting_app(get_error: Callable[[], UserError], stop: Callable[[], None], data_dir: Path) -> Application:
    """Create the application that runs while this machine is not a member. It supports only `/v1/stop`."""

    async def stop_soon() -> None:
        stop()

    async def begin_stop(_: Request) -> Response:
        response = json_answer(Stopping(os.getpid()), 202)
        response.background = BackgroundTask(stop_soon)
        return response

    async def reject(_: Request) -> Response:
        problem = problem_of(get_error())
        return Response(body_of(problem, data_dir=str(data_dir)), problem.status, media_type=MEDIA_TYPE)

    routes = [Route("/v1/stop", begin_stop, methods=["POST"]), Route("/{path:path}", reject, methods=_METHODS)]
    return Guard(Starlette(routes=routes), streamed=frozenset(), large={})


class ControlServer(HttpServer):
    """Checks the credentials of each client before serving any request."""

    called = "the control socket"
    connections_max = 128

    def __init__(self, app: Application, has_group: bool) -> None:
        super().__init__(app)
        self._has_group = has_group

    async def converse(self, connection: Connection) -> None:
        """Serve an authorized client, or send an unauthorized client the reason for its rejection."""
        pid, uid = connection.client()
        PEER_UID.set(uid)
        PEER_PID.set(pid)
        rejection = self._refusal(pid, uid)
        if rejection is not None:
            log.warning("rejected a control socket client", pid=pid, uid=uid, reason=rejection.message)
            with trio.move_on_after(IDLE_TIMEOUT_S):
                await connection.receive_some(HEADERS_BYTES_MAX)  # Otherwise the client sees a failed connection.
            await connection.send_all(_encode_rejection(rejection))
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
    """Return a complete HTTP response, so that the request of a rejected client never has to be parsed."""
    problem = problem_of(error)
    body = body_of(problem)
    head = f"HTTP/1.1 {problem.status} \r\ncontent-type: {MEDIA_TYPE}\r\ncontent-length: {len(body)}\r\n\r\n"
    return head.encode() + body
