"""The HTTP server: finds out who makes a request, and serves the dashboard's files and the routes in `routes.py`."""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, urlsplit

import structlog
import trio
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from coterie.api.guard import WARNING_HEADER, Application, Message, Receive, RequestGuard, Scope, Send
from coterie.api.problems import MEDIA_TYPE, RequestRejected, build_problem, encode_problem
from coterie.api.routing import Api
from coterie.cluster.overview.run_index import restrict_runs
from coterie.cluster.runs.links import name_badge
from coterie.features.dashboard.dashboard import DashboardServer
from coterie.features.dashboard.files import ASSETS_PATH, StaticFiles
from coterie.features.dashboard.guard import API_HEADERS, API_PREFIX, ON_AUTHENTICATED, PAGE_HEADERS, with_headers
from coterie.features.dashboard.pages import CACHE_IMMUTABLE, SESSION_PATH, build_file_response
from coterie.features.people.web import routes
from coterie.features.people.web.badges import CACHE_S, Badges
from coterie.features.people.web.dead_link import build_dead_link_page
from coterie.features.people.web.forge_usage import ACTIONS_PER_S
from coterie.features.people.web.limits import Budget
from coterie.features.people.web.sign_in import SignIn
from coterie.features.people.web.viewers import Viewer
from coterie.settings.run_links_setting import SIGN_IN_CALLBACK_PATH
from coterie_protocols.errors import NotFound, TryLater
from coterie_protocols.names import RunId

CONNECTIONS_MAX: Final = 192
"""The limit for people, and separately for all other clients. One more connection displaces the oldest of its kind."""
CLOSING_CONNECTIONS_MAX: Final = 32
"""The room for displaced connections whose handlers have not returned yet."""
BODY_BYTES_MAX: Final = 64 * 1024
RECHECK_S: Final = 30.0
"""How often the viewer of an open stream or download is authorized again."""
RETRY_AFTER_S: Final = round(1 / ACTIONS_PER_S)
"""The time in which even the slowest rate limit admits another request."""
# A reverse proxy may forward links, badges and assets with any prefix.
_LINK: Final = re.compile(r"/runs/(?P<run>[a-z0-9]{1,128})/(?P<token>[A-Za-z0-9]{64,128})(?P<rest>/.*)?\Z", re.DOTALL)
_BADGE: Final = re.compile(r"/badges/(?P<repository>[0-9a-f]{1,64})/(?P<token>[A-Za-z0-9]{1,128})\.svg\Z")
_ASSET: Final = re.compile(rf"(?>.*(?={ASSETS_PATH}))({ASSETS_PATH}[0-9a-f]+/[\w./-]+\.\w+)", re.DOTALL)
"""The atomic group selects the last ASSETS_PATH. Trying each one would take quadratic time, before any rate limit."""
_INVALID_LINK: Final = "this link is invalid or has been revoked"
_UNAVAILABLE: Final = "the server is busy, or this data has expired or is on a machine that is offline"
_BADGE_HEADERS: Final = {"cache-control": f"max-age={CACHE_S}", "cross-origin-resource-policy": "cross-origin"}

Authenticate = Callable[[], Awaitable[Viewer | None]]

log = structlog.get_logger(__name__)


class _Listener(DashboardServer):
    name = "run links"
    connections_max = 2 * CONNECTIONS_MAX + CLOSING_CONNECTIONS_MAX


class WebServer:
    """Serves run links and badges on `address` (HOST:PORT), and with `sign_in`, also the people of a forge."""

    def __init__(self, address: str, backend: routes.Backend, sign_in: SignIn | None) -> None:
        self._address = address
        self._backend = backend
        self._sign_in = sign_in
        self._files = StaticFiles(remote_root=urlsplit(backend.links.own_url).path)
        self._badges = Badges(backend.overview, backend.repositories)
        self._link_budget, self._person_budget = Budget(), Budget()

    async def run(self, api: Api) -> None:
        """Serve until cancelled. If the address cannot be bound, log a warning and return."""
        host, _, port = self._address.rpartition(":")
        try:
            listeners = await trio.open_tcp_listeners(int(port), host=host.strip("[]"))
        except OSError as error:
            log.warning("cannot serve run links", address=self._address, reason=error.strerror)
            return
        await self.serve(api, listeners)

    async def serve(self, api: Api, listeners: list[trio.SocketListener]) -> None:
        """Serve on open listeners until cancelled."""
        await _Listener(self.build_app(api), CONNECTIONS_MAX, CONNECTIONS_MAX).run(listeners)

    def build_app(self, api: Api) -> Application:
        guard = RequestGuard(partial(self._serve, api), frozenset(), {}, body_bytes_max=BODY_BYTES_MAX)

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            send = partial(_send_with_defaults, send)
            await guard(scope, receive, send if scope.get("method") == "POST" else _hide_outages(send))

        return app

    async def _serve(self, api: Api, scope: Scope, receive: Receive, send: Send) -> None:
        request, path, sign_in = Request(scope, receive), scope["path"], self._sign_in
        is_read = request.method in ("GET", "HEAD")
        if not path.startswith(API_PREFIX) and (link := _LINK.search(path)):
            await self._serve_link(api, request, link, send)
        elif is_read and (badge := _BADGE.search(path)):
            await self._serve_badge(request, badge, send)
        elif is_read and (asset := _ASSET.fullmatch(path)):
            await build_file_response(request, self._files.get_asset(asset[1]), CACHE_IMMUTABLE)(scope, receive, send)
        elif sign_in is None:
            raise NotFound(_INVALID_LINK)
        else:
            if not is_read:
                sign_in.require_same_origin(request)
            if _is_data(path):
                await self._serve_data(api, request, partial(self._find_person, request), send)
            elif (request.method, path) == ("GET", "/sign-in"):
                await sign_in.start(request)(scope, receive, send)
            elif (request.method, path) == ("GET", SIGN_IN_CALLBACK_PATH):
                await (await sign_in.finish(request))(scope, receive, send)
            elif (request.method, path) == ("POST", "/sign-out"):
                await (await sign_in.sign_out(request))(scope, receive, send)
            else:
                await self._serve_index(request, send)

    async def _serve_index(self, request: Request, send: Send) -> None:
        index = self._files.index if request.method in ("GET", "HEAD") else None
        await build_file_response(request, index, "no-store")(
            request.scope, request.receive, with_headers(send, PAGE_HEADERS)
        )

    async def _serve_link(self, api: Api, request: Request, link: re.Match[str], send: Send) -> None:
        """Serve a page or a route below a link. An invalid link does not reveal whether the run exists."""
        run, token, rest = link["run"], link["token"], link["rest"] or ""

        async def authenticate() -> Viewer | None:
            return Viewer(linked_run=run) if self._backend.links.verify(run, token) else None

        # A link must name the whole ID, because a revocation does not cover a prefix or the numeric ID.
        found = self._backend.replica.runs.get(RunId(run))
        if request.method not in ("GET", "HEAD"):
            raise NotFound(_INVALID_LINK)
        if await authenticate() is None:
            await self._serve_dead_link(request, run, send)
            return
        if _is_data(rest):
            await self._serve_data(api, Request({**request.scope, "path": rest}, request.receive), authenticate, send)
            return
        target = ""
        if re.fullmatch(r"/[0-9]{1,5}", rest):  # the log of the Nth job
            self._link_budget.admit(run)
            if found is None or not (jobs := self._backend.daemon.run(run).jobs[int(rest[1:]) :]):
                raise NotFound("this log does not exist yet, or has expired")
            if "text/html" not in request.headers.get("accept", ""):  # a script gets the text instead of the page
                scope = {**request.scope, "method": "GET", "path": f"/v1/workflows/{run}/logs/{jobs[0].id}"}
                await self._serve_data(api, Request(scope, request.receive), authenticate, send)
                return
            target = f"jobs/{quote(jobs[0].id, safe='')}"
        elif found is not None and (viewer := await self._find_person(request)) and viewer.can_see(found):
            target = f"/runs/{run}{quote(rest)}"
        if target:
            await RedirectResponse(target, HTTPStatus.SEE_OTHER)(request.scope, request.receive, send)
        else:
            await self._serve_index(request, send)

    async def _serve_dead_link(self, request: Request, run: str, send: Send) -> None:
        """A person who is signed in needs no link. The run's own page checks their access."""
        if "text/html" not in request.headers.get("accept", ""):
            raise NotFound(_INVALID_LINK)
        if await self._find_person(request):
            await RedirectResponse(f"/runs/{run}", HTTPStatus.SEE_OTHER)(request.scope, request.receive, send)
        else:
            page = build_dead_link_page(run, has_sign_in=self._sign_in is not None)
            await page(request.scope, request.receive, with_headers(send, PAGE_HEADERS))

    async def _serve_badge(self, request: Request, badge: re.Match[str], send: Send) -> None:
        repository, branch = badge["repository"], request.query_params.get("branch", "")
        if not self._backend.links.verify(name := name_badge(repository, branch), badge["token"]):
            raise NotFound(_INVALID_LINK)

        async def respond(send: Send) -> None:
            svg = await self._badges.render(repository, branch)
            await Response(svg, headers=_BADGE_HEADERS, media_type="image/svg+xml")(
                request.scope, request.receive, send
            )

        self._link_budget.admit(name)
        await self._link_budget.respond(name, respond, send)

    async def _find_person(self, request: Request) -> Viewer | None:
        if self._sign_in is None or (person := self._sign_in.find_person(request)) is None:
            return None
        return await self._sign_in.permissions.fetch_viewer(person)

    async def _serve_data(self, api: Api, request: Request, authenticate: Authenticate, send: Send) -> None:
        if (viewer := await authenticate()) is None:
            raise RequestRejected(HTTPStatus.UNAUTHORIZED, "you are not signed in")
        client = viewer.person.id if viewer.person else viewer.linked_run
        budget = self._person_budget if viewer.person else self._link_budget
        budget.admit(client)
        if viewer.person:
            ON_AUTHENTICATED.get(lambda: None)()

        async def respond(send: Send) -> None:
            with restrict_runs(viewer.can_see):
                response = await routes.respond(self._backend, api, viewer, request)
                await response(request.scope, request.receive, with_headers(send, API_HEADERS))

        async def watch_access() -> None:
            while True:
                await trio.sleep(RECHECK_S)
                if await authenticate() != viewer:
                    nursery.cancel_scope.cancel()

        if request.method == "POST":  # never cancelled, so that its response says whether it took effect
            await respond(send)
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_access)
            await budget.respond(client, respond, send)
            nursery.cancel_scope.cancel()


def _is_data(path: str) -> bool:
    return path == SESSION_PATH or path.startswith(API_PREFIX)


def _hide_outages(send: Send) -> Send:
    """Replace every response with status 503, because the daemon's explanations name machines and their addresses."""
    is_replaced = False

    async def send_filtered(message: Message) -> None:
        nonlocal is_replaced
        if message["type"] == "http.response.start" and message["status"] == HTTPStatus.SERVICE_UNAVAILABLE:
            is_replaced, body = True, encode_problem(build_problem(TryLater(_UNAVAILABLE, "try again later")))
            await send({**message, "headers": Response(body, media_type=MEDIA_TYPE).raw_headers})
            await send({"type": "http.response.body", "body": body})
        elif not is_replaced:
            await send(message)

    return send_filtered


async def _send_with_defaults(send: Send, message: Message) -> None:
    """Add the strictest value of each missing security header and a retry delay, and drop the owner's warnings."""
    if message["type"] == "http.response.start":
        headers = [(name, value) for name, value in message["headers"] if name != WARNING_HEADER]
        defaults = {**API_HEADERS, "x-robots-tag": "noindex"}.items()
        headers += [(name.encode(), value.encode()) for name, value in defaults if name.encode() not in dict(headers)]
        if message["status"] == HTTPStatus.TOO_MANY_REQUESTS:
            headers.append((b"retry-after", b"%d" % RETRY_AFTER_S))
        message = {**message, "headers": headers}
    await send(message)
