"""Connection handling for the daemon's HTTP servers: hypercorn's protocol code, with a timeout on sends.

hypercorn shields its sends from cancellation, so a client that stops reading would otherwise block shutdown forever.
"""

import logging  # noqa: TID251 - Hypercorn takes a stdlib logger
import socket
from typing import Any, ClassVar, Final, cast

import h11
import structlog
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import ConnectionState

from coterie.api.guard import Application
from coterie.api.socket_file import CREDENTIALS_BYTES, parse_credentials
from coterie.system.patches import overrides, patch

SEND_TIMEOUT_S: Final = 20.0
IDLE_TIMEOUT_S: Final = 10.0
HEADERS_BYTES_MAX: Final = 16 * 1024

log = structlog.get_logger(__name__)


class HttpSession(TCPServer):
    """A connection handler that speaks only HTTP/1, and exits as soon as its client disconnects.

    The streams of HTTP/2 would multiply every limit that follows from the number of connections. hypercorn's handler
    would also occupy a connection slot until `IDLE_TIMEOUT_S` has passed.
    """

    @overrides(TCPServer)
    async def _read_data(self) -> None:
        patch(self.protocol.protocol, _check_protocol=_ignore_upgrade)
        await super()._read_data()
        await self.idle_task.stop()


async def _ignore_upgrade(_: h11.Request) -> None:
    """Replaces the method with which hypercorn switches a connection to HTTP/2."""


class HttpConnection:
    """The subset of a trio stream that hypercorn uses, with a timeout on sends. Its handler runs in `scope`."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self.stream = stream
        self.socket = stream.socket
        self.scope = trio.CancelScope()

    async def send_all(self, data: bytes) -> None:
        with trio.move_on_after(SEND_TIMEOUT_S) as timeout_scope:
            await self._send(data)
        if timeout_scope.cancelled_caught:
            self.abort()
            raise trio.BrokenResourceError(f"the client did not read any data for {SEND_TIMEOUT_S:g} s")

    async def _send(self, data: bytes) -> None:
        await self.stream.send_all(data)

    async def receive_some(self, bytes_max: int) -> bytes:
        return bytes(await self.stream.receive_some(bytes_max))

    async def send_eof(self) -> None:
        await self.stream.send_eof()

    async def aclose(self) -> None:
        await self.stream.aclose()

    def get_credentials(self) -> tuple[int, int]:
        return parse_credentials(self.stream.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS_BYTES))

    def abort(self) -> None:
        """Close the connection and cancel its handler, which may not be using the socket and so would not notice."""
        self.scope.cancel()
        self.stream.socket.close()


class ConnectionPool:
    """Aborts its oldest connection when it exceeds `size_max`."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._connections: dict[HttpConnection, bool] = {}

    def add(self, connection: HttpConnection) -> None:
        self._connections[connection] = True
        if len(self._connections) > self._size_max:
            self.discard(oldest := next(iter(self._connections)))
            oldest.abort()

    def discard(self, connection: HttpConnection) -> bool:
        """Return whether the connection was in the pool."""
        return self._connections.pop(connection, False)


class HttpServer:
    """Serves an ASGI application on at most `connections_max` connections. `name` identifies the server in logs."""

    name: ClassVar[str]
    connections_max: ClassVar[int]

    def __init__(self, app: Application) -> None:
        self._app = ASGIWrapper(cast("Any", app))
        self._config = _build_config()
        self._context = WorkerContext(None)
        self._connections: set[HttpConnection] = set()

    async def run(self, listeners: list[trio.SocketListener]) -> None:
        """Serve until cancelled."""
        async with trio.open_nursery() as nursery:
            try:
                await trio.serve_listeners(self._serve, listeners, handler_nursery=nursery)
            finally:
                for connection in self._connections:
                    connection.abort()  # This also interrupts the shielded sends.

    async def _serve(self, stream: trio.SocketStream) -> None:
        connection = self.wrap(stream)
        if len(self._connections) >= self.connections_max:
            log.warning("too many connections", server=self.name, limit=self.connections_max)
            connection.abort()
            return
        self._connections.add(connection)
        try:
            with connection.scope:
                await self.handle_connection(connection)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:  # The client left or was displaced.
            log.debug("client disconnected before the response", server=self.name, reason=str(error))
        except Exception:
            log.exception("connection failed", server=self.name)
        finally:
            self._connections.discard(connection)
            connection.abort()

    def wrap(self, stream: trio.SocketStream) -> HttpConnection:
        """It is called in the task that serves the connection."""
        return HttpConnection(stream)

    async def handle_connection(self, connection: HttpConnection) -> None:
        """Serve the requests of one client until it disconnects."""
        state = ConnectionState({})
        await HttpSession(self._app, self._config, self._context, state, cast("Any", connection)).run()


def _build_config() -> Config:
    config = Config()
    patch(
        config,
        errorlog=logging.getLogger("coterie.control.http"),
        keep_alive_timeout=IDLE_TIMEOUT_S,
        h11_max_incomplete_size=HEADERS_BYTES_MAX,
        include_server_header=False,
    )
    return config
