"""The control socket server: HTTP/1.1 on a Unix socket, restricted to authorized clients."""

import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog
import trio
from fastapi import FastAPI
from starlette.background import BackgroundTask
from starlette.requests import Request
from starlette.responses import Response

from coterie.api.connections import HEADERS_BYTES_MAX, IDLE_TIMEOUT_S, ConnectionPool, HttpConnection, HttpServer
from coterie.api.descriptors import CONNECTION, LocalConnection
from coterie.api.guard import Application, RequestGuard
from coterie.api.peer_credentials import PEER_PID, PEER_UID
from coterie.api.problems import MEDIA_TYPE, build_problem, encode_problem
from coterie.api.responses import Stopping, build_json_response
from coterie.api.routes.application import create_api
from coterie.api.routing import Routes
from coterie.api.services import ApiServices
from coterie.api.tunnels import is_tunnel_request, serve_tunnel
from coterie.api.uploads import Uploads
from coterie.cluster.debugging.tunnels import ShellTunnels
from coterie.cluster.interface import Daemon
from coterie.sandbox.processes.tracking import find_process_origin
from coterie_protocols.errors import NotAllowed, UserError

REJECTED_MAX: Final = 16
"""How many connections may wait for their rejection. Jobs could otherwise lock the owner out."""
_METHODS: Final = ("GET", "POST", "PUT", "DELETE")

_OTHER_USER_ERROR: Final = NotAllowed(
    "only the daemon's user and root may use this daemon",
    "run the command as one of these users, or grant access to a group with the daemon's `socket_group` setting",
)
_UNKNOWN_ORIGIN_ERROR: Final = NotAllowed(
    "the daemon cannot verify that this request is not from a job: /proc hides your processes from it",
    "run the command as root, or mount /proc with gid=GROUP in addition to hidepid= so that the daemon's user "
    "can see your processes",
)
_JOB_ORIGIN_ERROR: Final = NotAllowed(
    "job steps are not allowed to use the control socket",
    "run the command outside a job: the socket grants this machine's permissions, and jobs may come from others",
)

log = structlog.get_logger(__name__)


async def serve(
    listener: socket.socket,
    daemon: Daemon,
    services: ApiServices,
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
    api = create_api(daemon, services, uploads, version)
    async with trio.open_nursery() as nursery:
        for server in services.extensions.servers:
            nursery.start_soon(server, api)
        await ControlServer(api.app, has_group, services.shells).run(_wrap_listener(listener))


async def serve_without_daemon(
    listener: socket.socket,
    get_error: Callable[[], UserError],
    stop: Callable[[], None],
    has_group: bool,
    data_dir: Path,
    routes: Routes,
) -> None:
    """Serve until cancelled, responding with `get_error()` to every request except `/v1/stop` and `routes`."""
    app = _create_placeholder_app(get_error, stop, data_dir, routes)
    await ControlServer(app, has_group).run(_wrap_listener(listener))


def _wrap_listener(listener: socket.socket) -> list[trio.SocketListener]:
    return [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]


def _create_placeholder_app(
    get_error: Callable[[], UserError], stop: Callable[[], None], data_dir: Path, routes: Routes
) -> Application:
    """Create the application that runs while this machine is not a member."""
    started_at = trio.current_time()

    async def stop_soon() -> None:
        stop()

    async def begin_stop(_: Request) -> Response:
        response = build_json_response(Stopping(os.getpid()), 202)
        response.background = BackgroundTask(stop_soon)
        return response

    async def reject(_: Request) -> Response:
        problem = build_problem(get_error())
        body = encode_problem(problem, data_dir=str(data_dir), uptime_s=trio.current_time() - started_at)
        return Response(body, problem.status, media_type=MEDIA_TYPE)

    app = FastAPI(openapi_url=None)
    routes.add_to(app.router)
    app.add_route("/v1/stop", begin_stop, methods=["POST"])
    app.add_route("/{path:path}", reject, methods=list(_METHODS))
    return RequestGuard(app, streamed=frozenset(), body_limits={})


class ControlServer(HttpServer):
    """Checks the credentials of each client before serving any request."""

    name = "the control socket"
    connections_max = 128

    def __init__(self, app: Application, has_group: bool, shells: ShellTunnels | None = None) -> None:
        super().__init__(app)
        self._shells = shells
        self._has_group = has_group
        self._rejected = ConnectionPool(REJECTED_MAX)

    def wrap(self, stream: trio.SocketStream) -> HttpConnection:
        connection = LocalConnection(stream)
        CONNECTION.set(connection)
        return connection

    async def handle_connection(self, connection: HttpConnection) -> None:
        """Serve an authorized client, or send an unauthorized client the reason for its rejection."""
        pid, uid = connection.get_credentials()
        PEER_UID.set(uid)
        PEER_PID.set(pid)
        rejection = self._check_access(pid, uid)
        if rejection is not None:
            log.warning("rejected a control socket client", pid=pid, uid=uid, reason=rejection.message)
            await self._reject(connection, rejection)
            return
        if self._shells is None or not await is_tunnel_request(connection.stream):
            await super().handle_connection(connection)
            return
        try:
            await serve_tunnel(connection.stream, self._shells)
        except UserError as error:
            await connection.send_all(_encode_rejection(error))

    async def _reject(self, connection: HttpConnection, rejection: NotAllowed) -> None:
        self._rejected.add(connection)
        try:
            with trio.move_on_after(IDLE_TIMEOUT_S):
                # Closing with the request unread would reset the connection.
                await connection.receive_some(HEADERS_BYTES_MAX)
            await connection.send_all(_encode_rejection(rejection))
        finally:
            self._rejected.discard(connection)

    def _check_access(self, pid: int, uid: int) -> NotAllowed | None:
        if not self._has_group and uid not in (os.geteuid(), 0):
            return _OTHER_USER_ERROR
        origin = find_process_origin(pid)
        if origin == "job":
            return _JOB_ORIGIN_ERROR
        return _UNKNOWN_ORIGIN_ERROR if origin == "unknown" and uid != 0 else None


def _encode_rejection(error: UserError) -> bytes:
    """Return a complete HTTP response, so that the request of a rejected client never has to be parsed."""
    problem = build_problem(error)
    body = encode_problem(problem)
    head = f"HTTP/1.1 {problem.status} \r\ncontent-type: {MEDIA_TYPE}\r\ncontent-length: {len(body)}\r\n\r\n"
    return head.encode() + body
