"""The dashboard's HTTP server, which starts listening on first use."""

import errno
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.metadata import version
from typing import Final, Literal

import structlog
import trio

from coterie.api.connections import ConnectionPool, HttpConnection, HttpServer
from coterie.api.guard import Application
from coterie.api.routing import Api
from coterie.features.dashboard.files import StaticFiles
from coterie.features.dashboard.guard import ON_AUTHENTICATED, DashboardGuard
from coterie.features.dashboard.pages import build_pages_app
from coterie.features.dashboard.sessions import TOKEN_S, SessionStore
from coterie_protocols.errors import UserError

UNAUTHENTICATED_MAX: Final = 64
TOKEN_BYTES: Final = 32
SIGN_IN_TIMEOUT_S: Final = 20.0
"""Long enough for a browser that is not running yet to start."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class DashboardView:
    """The dashboard's `address`, and a single-use sign-in `url` that is valid for `valid_s` seconds."""

    address: str
    url: str
    valid_s: float
    schema: Literal["coterie.dashboard/1"] = "coterie.dashboard/1"


class Dashboard:
    """The dashboard, which listens on `address` (HOST:PORT).

    Unless `enabled` is set, the port stays closed until `open` is called. `hosts` lists additional accepted host names.
    """

    def __init__(self, address: str, enabled: bool, hosts: Sequence[str] = ()) -> None:
        self._hosts = hosts
        self._host, _, port = address.rpartition(":")
        self._port = int(port)
        self._sessions = SessionStore(lambda: secrets.token_urlsafe(TOKEN_BYTES), trio.current_time)
        self._version = version("coterie")
        self._files: StaticFiles | None = None
        self._requested = trio.Event()
        self._listening = trio.Event()
        self._listen_error: OSError | None = None
        self.address = ""
        """The dashboard's URL; empty until the server is listening."""
        if enabled:
            self._requested.set()

    async def open(self) -> DashboardView:
        """Start the server if necessary and return a single-use sign-in URL.

        Raise UserError if the dashboard cannot be served.
        """
        self._load_files()
        self._requested.set()
        await self._listening.wait()
        if self._listen_error is not None:
            raise UserError(
                f"cannot serve the dashboard on {self._host}: {self._listen_error.strerror or self._listen_error}",
                "set `address` in the `dashboard` setting and restart the daemon",
            )
        return DashboardView(self.address, f"{self.address}#{self._sessions.issue_token()}", TOKEN_S)

    async def wait_for_sign_in(self, url: str) -> bool:
        """Wait for a browser to sign in with a URL from `open`. Return False on timeout."""
        with trio.move_on_after(SIGN_IN_TIMEOUT_S) as timeout_scope:
            await self._sessions.wait_until_used(url.partition("#")[2])
        return not timeout_scope.cancelled_caught

    async def run(self, api: Api) -> None:
        """Wait until the dashboard is requested, then serve it until cancelled. Requests to `api` need a session."""
        await self._requested.wait()
        try:
            listeners = await self._listen()
        except OSError as error:
            self._listen_error = error
            log.warning("cannot serve the dashboard", reason=error.strerror or str(error))
            self._listening.set()
            return
        host = f"[{self._host.strip('[]')}]" if ":" in self._host else self._host
        self.address = f"http://{host}:{listeners[0].socket.getsockname()[1]}/"
        self._listening.set()
        log.info("serving the dashboard", address=self.address)
        pages = build_pages_app(lambda: self._files or self._load_files(), self._sessions)
        guard = DashboardGuard(pages, api, self._sessions, self._hosts)
        await DashboardServer(guard, UNAUTHENTICATED_MAX).run(listeners)

    async def _listen(self) -> list[trio.SocketListener]:
        """Listen on the configured port, or on any free port if that one is in use."""
        host = self._host.strip("[]")
        try:
            return await trio.open_tcp_listeners(self._port, host=host)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return (await trio.open_tcp_listeners(0, host=host))[:1]

    def _load_files(self) -> StaticFiles:
        """Reload the static files, unless the installed version differs from that of the running daemon.

        Raise UserError if the versions differ and no files were loaded before the upgrade.
        """
        if version("coterie") == self._version:
            self._files = StaticFiles()
        elif self._files is None:
            raise UserError(
                "cannot serve the dashboard: Coterie was upgraded after this daemon started",
                "restart the daemon with `coterie stop` and `coterie start`, or `sudo systemctl restart coterie`",
            )
        return self._files


class DashboardServer(HttpServer):
    """HTTP server for a port that untrusted clients can reach.

    Unauthenticated connections cannot crowd out authenticated ones: above its limit, each kind drops its oldest.
    """

    name = "the dashboard"
    connections_max = 256  # Browsers open up to six connections, shared by all tabs.

    def __init__(self, app: Application, unauthenticated_max: int, authenticated_max: int = connections_max) -> None:
        super().__init__(app)
        self._unauthenticated = ConnectionPool(unauthenticated_max)
        self._authenticated = ConnectionPool(authenticated_max)

    async def handle_connection(self, connection: HttpConnection) -> None:
        """Serve a connection, counting it as unauthenticated until it presents a session."""

        def promote() -> None:
            if self._unauthenticated.discard(connection):
                self._authenticated.add(connection)

        self._unauthenticated.add(connection)
        ON_AUTHENTICATED.set(promote)
        try:
            await super().handle_connection(connection)
        finally:
            self._unauthenticated.discard(connection)
            self._authenticated.discard(connection)
