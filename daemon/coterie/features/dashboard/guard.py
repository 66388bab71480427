"""Access control for every request to the dashboard's port. Loopback is not a security boundary.

Jobs, other local users and any site open in the user's browser can reach the port. Requests without a session get only
static files, and cross-site requests are rejected.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping
from contextvars import ContextVar
from http import HTTPStatus
from typing import Final
from urllib.parse import parse_qs

from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import cookie_parser

from coterie.api.guard import Application, Message, Receive, Scope, Send, send_problem
from coterie.api.problems import RequestRejected, build_problem
from coterie.api.routing import DASHBOARD, Api
from coterie.features.dashboard.sessions import SessionStore

API_PREFIX: Final = "/v1/"
SESSION_HEADER: Final = "x-coterie-page"
SESSION_PARAMETER: Final = "page"
"""Query parameter for the session value in streams and downloads, where browsers cannot send custom headers."""
ON_AUTHENTICATED: ContextVar[Callable[[], object]] = ContextVar("coterie_page_let_in")
"""Callback invoked when the current connection presents a valid session."""
_HOST: Final = re.compile(r"(127\.0\.0\.1|localhost|\[::1\]|[a-z0-9.-]+)(?::(\d{1,5}))?", re.ASCII)
_LOOPBACK: Final = frozenset({"127.0.0.1", "localhost", "[::1]"})
PAGE_HEADERS: Final = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
        "base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    ),
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
}
API_HEADERS: Final = {
    **PAGE_HEADERS,
    "cache-control": "no-store",
    "content-security-policy": "default-src 'none'; frame-ancestors 'none'; sandbox",
}
"""API responses can contain job output, so browsers must never render them as part of this origin."""


class DashboardGuard:
    """ASGI application that authorizes requests and routes them to `pages` (static files, sign-in) or `api`.

    `hosts` lists the host names accepted in addition to loopback, for use behind a reverse proxy.
    """

    def __init__(self, pages: Application, api: Api, sessions: SessionStore, hosts: Iterable[str] = ()) -> None:
        self._hosts = _LOOPBACK | {host.lower() for host in hosts}
        self._pages = pages
        self._api = api
        self._sessions = sessions

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request. The body of a rejected request is not read."""
        if scope["type"] != "http":
            return  # No websocket or lifespan support; hypercorn closes what is left unhandled.
        is_data = scope["path"].startswith(API_PREFIX)
        send = with_headers(send, API_HEADERS if is_data else PAGE_HEADERS)
        try:
            self._check(scope, is_data)
        except RequestRejected as rejection:
            await send_problem(receive, send, build_problem(rejection))
            return
        await (self._api.app if is_data else self._pages)(scope, receive, send)

    def _check(self, scope: Scope, is_data: bool) -> None:
        headers = Headers(scope=scope)
        require_same_origin(scope["method"], headers, self._hosts)
        if is_data:
            require_session(scope, headers, self._sessions)
            method = "GET" if scope["method"] == "HEAD" else scope["method"]
            if self._api.routes.find(DASHBOARD, method, scope["path"]) is None:
                raise RequestRejected(
                    HTTPStatus.NOT_FOUND, "this route is not available through the dashboard", "use the control socket"
                )


def require_same_origin(method: str, headers: Mapping[str, str], hosts: Container[str]) -> None:
    """Raise RequestRejected for a cross-site request or an unknown Host header."""
    host = headers.get("host", "").lower()
    host_match = _HOST.fullmatch(host)
    if host_match is None or host_match[1] not in hosts:  # Prevents DNS rebinding.
        raise RequestRejected(
            HTTPStatus.MISDIRECTED_REQUEST,
            "the dashboard is not served under this host name",
            "use 127.0.0.1 or localhost, or add the name to `hosts` in the `dashboard` setting",
        )
    origin, site = headers.get("origin"), headers.get("sec-fetch-site", "same-origin")
    is_navigation = method == "GET" and headers.get("sec-fetch-mode") == "navigate"
    if (origin is not None and origin.lower().partition("://")[2] != host) or (
        site not in ("same-origin", "none") and not is_navigation
    ):
        raise RequestRejected(HTTPStatus.FORBIDDEN, "cross-site requests are not allowed")


def require_session(scope: Scope, headers: Mapping[str, str], sessions: SessionStore) -> None:
    """Raise RequestRejected unless the request has a valid session."""
    cookie = cookie_parser(headers.get("cookie", "")).get(get_cookie_name(headers), "")
    query = parse_qs(scope["query_string"].decode("latin-1"))
    value = headers.get(SESSION_HEADER) or next(iter(query.get(SESSION_PARAMETER, ())), "")
    if not sessions.is_valid(cookie, value):
        raise RequestRejected(
            HTTPStatus.UNAUTHORIZED, "this browser is not signed in, or the daemon was restarted", SIGN_IN_HINT
        )
    ON_AUTHENTICATED.get(lambda: None)()


SIGN_IN_HINT: Final = "run `coterie dashboard` and open the URL that it prints"


def get_cookie_name(headers: Mapping[str, str]) -> str:
    """Return the session cookie's name. It includes the port because browsers share cookies across ports."""
    host_match = _HOST.fullmatch(headers.get("host", "").lower())
    return f"coterie-page-{host_match[2] or 80 if host_match else ''}"


def with_headers(send: Send, extra_headers: Mapping[str, str]) -> Send:
    """Return a `send` that sets these response headers, and marks archives as downloads."""

    async def send_guarded(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(raw=list(message["headers"]))
            headers.update(extra_headers)
            if headers.get("content-type") == "application/zip":
                headers["content-disposition"] = "attachment"
            message = {**message, "headers": headers.raw}
        await send(message)

    return send_guarded
