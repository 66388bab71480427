"""Stands before everything that the page's port serves: loopback is no border.

Jobs, other users and any site that the user's browser visits can reach the port. Whoever has no session gets nothing
but the page's own files, and pages of others not even those.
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
from coterie.api.problems import RequestRefused, problem_of
from coterie.dashboard.sessions import Sessions

API: Final = "/v1/"
VALUE_HEADER: Final = "x-coterie-page"
VALUE_PARAMETER: Final = "page"
"""The name of the value in the address of streams and downloads, where browsers send no headers of ours."""
LET_IN: ContextVar[Callable[[], object]] = ContextVar("coterie_page_let_in")
"""Is called when the connection that is being served shows a session."""
_HOST: Final = re.compile(r"(127\.0\.0\.1|localhost|\[::1\]|[a-z0-9.-]+)(?::(\d{1,5}))?", re.ASCII)
_LOOPBACK: Final = frozenset({"127.0.0.1", "localhost", "[::1]"})
_OF_PAGES: Final = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
        "base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    ),
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
}
_OF_DATA: Final = {
    **_OF_PAGES,
    "cache-control": "no-store",
    "content-security-policy": "default-src 'none'; frame-ancestors 'none'; sandbox",
}
"""Data comes from jobs: whatever it is, it is never shown as a part of this site."""
_RUN: Final = "/v1/workflows/[^/]+"
_EXECUTION: Final = "/v1/executions/[^/]+"
_READ: Final = re.compile(
    "/v1/(?:now|feed|runs|runs/[^/]+|status|members|network|clock|checks|health|tasks|executions|policy/log"
    "|notifications|registrations|registrations/inputs|repositories|github)"
    f"|{_RUN}(?:/steps|/artifacts|/artifacts/[^/]+|/explain|/execution-plan|/(?:logs|lines|search)/.+)?"
    f"|{_EXECUTION}(?:/steps|/steps/[^/]+/result|/explain|/metrics|/timeline|/events|/logs/[^/]+)?"
)
_DONE: Final = re.compile(
    f"/v1/triggers|/v1/registrations/remove|{_RUN}/(?:rerun|cancel|approval)|{_EXECUTION}/(?:cancel|pause|resume|retry|rerun|skip|signal|answer)"
)
"""The part of the API that the page may use; the rest stays with the control socket."""


class PageGuard:
    """ASGI application: `pages` has the files and the way to a session, `api` the data.

    `hosts` are the names beside those of loopback under which a web server before this one serves the page.
    """

    def __init__(self, pages: Application, api: Application, sessions: Sessions, hosts: Iterable[str] = ()) -> None:
        self._hosts = _LOOPBACK | {host.lower() for host in hosts}
        self._pages = pages
        self._api = api
        self._sessions = sessions

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answers one request; of one that is refused the body is not read."""
        if scope["type"] != "http":
            return  # no websockets, no lifespan: hypercorn closes what is not answered
        is_data = scope["path"].startswith(API)
        send = _with_headers(send, _OF_DATA if is_data else _OF_PAGES)
        try:
            self._check(scope, is_data)
        except RequestRefused as refused:
            await send_problem(receive, send, problem_of(refused))
            return
        await (self._api if is_data else self._pages)(scope, receive, send)

    def _check(self, scope: Scope, is_data: bool) -> None:
        headers = Headers(scope=scope)
        require_own_page(scope["method"], headers, self._hosts)
        if is_data:
            require_session(scope, headers, self._sessions)
            if not is_for_page(scope["method"], scope["path"]):
                raise RequestRefused(HTTPStatus.NOT_FOUND, "the page has no use for that", "ask the control socket")


def is_for_page(method: str, path: str) -> bool:
    """May the page ask for this?"""
    if method in ("GET", "HEAD"):
        return _READ.fullmatch(path) is not None
    return method == "POST" and _DONE.fullmatch(path) is not None


def require_own_page(method: str, headers: Mapping[str, str], hosts: Container[str]) -> None:
    """Refuses what the page of another site had the browser ask for. Raises RequestRefused."""
    host = headers.get("host", "").lower()
    named = _HOST.fullmatch(host)
    if named is None or named[1] not in hosts:  # a name of a stranger that has turned into 127.0.0.1
        raise RequestRefused(
            HTTPStatus.MISDIRECTED_REQUEST,
            "this page is not served under that name",
            "open it at 127.0.0.1 or localhost, or add the name to `hosts` in the setting `dashboard`",
        )
    origin, site = headers.get("origin"), headers.get("sec-fetch-site", "same-origin")
    is_visit = method == "GET" and headers.get("sec-fetch-mode") == "navigate"
    if (origin is not None and origin.lower().partition("://")[2] != host) or (
        site not in ("same-origin", "none") and not is_visit
    ):
        raise RequestRefused(HTTPStatus.FORBIDDEN, "the page of another site asked for this")


def require_session(scope: Scope, headers: Mapping[str, str], sessions: Sessions) -> None:
    """Raises RequestRefused for who has none."""
    cookie = cookie_parser(headers.get("cookie", "")).get(cookie_name(headers), "")
    query = parse_qs(scope["query_string"].decode("latin-1"))
    value = headers.get(VALUE_HEADER) or next(iter(query.get(VALUE_PARAMETER, ())), "")
    if not sessions.knows(cookie, value):
        raise RequestRefused(
            HTTPStatus.UNAUTHORIZED, "this browser has not been let in, or not since the daemon started", OPEN_IT
        )
    LET_IN.get(lambda: None)()


OPEN_IT: Final = "run `coterie dashboard`, and open the address that it prints"


def cookie_name(headers: Mapping[str, str]) -> str:
    """The session's cookie. It has the port in its name, since browsers keep one set of cookies for all ports."""
    found = _HOST.fullmatch(headers.get("host", "").lower())
    return f"coterie-page-{found[2] or 80 if found else ''}"


def _with_headers(send: Send, added: Mapping[str, str]) -> Send:
    async def send_guarded(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(raw=list(message["headers"]))
            headers.update(added)
            if headers.get("content-type") == "application/zip":
                headers["content-disposition"] = "attachment"
            message = {**message, "headers": headers.raw}
        await send(message)

    return send_guarded
