"""The page's port: nothing listens until somebody asks for the page."""

import errno
import secrets
from collections.abc import Sequence
from importlib.metadata import version
from typing import Final

import structlog
import trio

from coterie.api.connections import Connection, HttpServer
from coterie.api.guard import Application
from coterie.api.routes.dashboard import DashboardView
from coterie.dashboard.files import PageFiles
from coterie.dashboard.guard import LET_IN, PageGuard
from coterie.dashboard.pages import pages_app
from coterie.dashboard.sessions import TOKEN_S, Sessions
from coterie_protocols.errors import UserError

STRANGERS_MAX: Final = 64
TOKEN_BYTES: Final = 32
ENTER_S: Final = 20.0
"""A browser that has to be started first takes a few seconds."""

log = structlog.get_logger(__name__)


class Dashboard:
    """Implements `control.dashboard_routes.Page` at `address`, HOST:PORT.

    Unless it is `enabled`, nothing listens before somebody opens it. `hosts` are further names of the page.
    """

    def __init__(self, address: str, enabled: bool, hosts: Sequence[str] = ()) -> None:
        self._hosts = hosts
        self._host, _, port = address.rpartition(":")
        self._port = int(port)
        self._sessions = Sessions(lambda: secrets.token_urlsafe(TOKEN_BYTES), trio.current_time)
        self._version = version("coterie")
        self._files: PageFiles | None = None
        self._wanted = trio.Event()
        self._listening = trio.Event()
        self._problem: OSError | None = None
        self.address = ""
        """The address of the page, once it is served."""
        if enabled:
            self._wanted.set()

    async def open(self) -> DashboardView:
        """Serves the page if nobody asked for it before; returns an address that opens it once. Raises UserError."""
        self._take_files()
        self._wanted.set()
        await self._listening.wait()
        if self._problem is not None:
            raise UserError(
                f"the page cannot be served at {self._host}: {self._problem.strerror or self._problem}",
                "set `address` in the setting `dashboard`, and start the daemon again",
            )
        return DashboardView(self.address, f"{self.address}#{self._sessions.token()}", TOKEN_S)

    async def entered(self, url: str) -> bool:
        """Waits a while for the browser that opens an address of `open`; tells whether one did."""
        with trio.move_on_after(ENTER_S) as patience:
            await self._sessions.wait_until_used(url.partition("#")[2])
        return not patience.cancelled_caught

    async def run(self, api: Application) -> None:
        """Serves the page, and `api` to those who have a session, from the first request for it until cancelled."""
        await self._wanted.wait()
        try:
            listeners = await self._listen()
        except OSError as error:
            self._problem = error
            log.warning("the page cannot be served", reason=error.strerror or str(error))
            self._listening.set()
            return
        host = f"[{self._host.strip('[]')}]" if ":" in self._host else self._host
        self.address = f"http://{host}:{listeners[0].socket.getsockname()[1]}/"
        self._listening.set()
        log.info("the page is served", address=self.address)
        pages = pages_app(lambda: self._files or self._take_files(), self._sessions)
        await _Port(PageGuard(pages, api, self._sessions, self._hosts)).run(listeners)

    async def _listen(self) -> list[trio.SocketListener]:
        """Listens at the port that was set; where another program has it, at any free one."""
        host = self._host.strip("[]")
        try:
            return await trio.open_tcp_listeners(self._port, host=host)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return (await trio.open_tcp_listeners(0, host=host))[:1]

    def _take_files(self) -> PageFiles:
        """Reads the files as they are, unless they are of another version than this daemon. Raises UserError."""
        if version("coterie") == self._version:
            self._files = PageFiles()
        elif self._files is None:
            raise UserError(
                "Coterie was upgraded since this daemon started, and its page is for the new version",
                "restart the daemon: coterie stop, then coterie start; or sudo systemctl restart coterie",
            )
        return self._files


class _Port(HttpServer):
    """The connections of browsers, and of whoever else finds the port.

    Those that show no session cannot crowd out the others: the newest of them take the places of the oldest.
    """

    called = "the page"
    connections_max = 256  # a browser has up to six for all its tabs

    def __init__(self, app: Application) -> None:
        super().__init__(app)
        self._strangers: dict[Connection, None] = {}

    async def converse(self, connection: Connection) -> None:
        """Answers a client, which is a stranger until it shows a session."""
        self._strangers[connection] = None
        if len(self._strangers) > STRANGERS_MAX:
            oldest = next(iter(self._strangers))
            del self._strangers[oldest]
            oldest.abort()
        LET_IN.set(lambda: self._strangers.pop(connection, None))
        try:
            await super().converse(connection)
        finally:
            self._strangers.pop(connection, None)
