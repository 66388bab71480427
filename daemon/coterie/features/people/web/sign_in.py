"""Signing in and out. The browser keeps the state of a sign-in in a cookie, so it can end on any member."""

import re
import secrets
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from typing import Final

import structlog
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, RedirectResponse, Response

from coterie.api.problems import RequestRejected
from coterie.features.people.web.limits import Budget
from coterie.features.people.web.oauth import OAuthClient
from coterie.features.people.web.sessions import SESSION_S, PersonSessions
from coterie.features.people.web.viewers import PermissionCache
from coterie_protocols.clock.people import Person
from coterie_protocols.errors import NotAllowed, UserError

FLOW_S: Final = 600
SIGN_INS_PER_S: Final = 1.0
_SESSION_COOKIE: Final = "coterie-session"
_FLOW_COOKIE: Final = "coterie-sign-in"
_NEXT_PATH: Final = re.compile(r"/(?![/\\])[!-~]{0,1000}")
_FLOW: Final = re.compile(r"([\w-]{43})\.([\w-]{43})\.((?:[0-9a-f]{2})*)", re.ASCII)
"""The state, the PKCE verifier and the path to return to."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SignIn:
    """The routes that create and end sessions."""

    oauth: OAuthClient
    sessions: PersonSessions
    permissions: PermissionCache
    _budget: Budget = field(default_factory=partial(Budget, SIGN_INS_PER_S, SIGN_INS_PER_S))
    _sign_out_lock: trio.Lock = field(default_factory=trio.Lock)

    def find_person(self, request: Request) -> Person | None:
        return self.sessions.verify(self._get_cookie(request, _SESSION_COOKIE))

    def start(self, request: Request) -> Response:
        if not self.sessions.may_issue():
            return self._redirect("/?error=unavailable")
        state, verifier = secrets.token_urlsafe(32), secrets.token_urlsafe(32)
        next_path = _require_local(request.query_params.get("next", ""))
        response = RedirectResponse(self.oauth.build_authorization_url(state, verifier), HTTPStatus.SEE_OTHER)
        return self._set_cookie(response, _FLOW_COOKIE, f"{state}.{verifier}.{next_path.encode().hex()}", FLOW_S)

    async def finish(self, request: Request) -> Response:
        flow, query = _FLOW.fullmatch(self._get_cookie(request, _FLOW_COOKIE)), request.query_params
        if flow is None or not secrets.compare_digest(flow[1].encode(), query.get("state", "").encode()):
            return self._redirect("/?error=expired")
        if not query.get("code"):
            return self._redirect("/?error=denied")
        self._budget.admit("sign-in")
        try:
            person = await self.oauth.identify(query["code"], flow[2])
            session = self.sessions.issue(person)
        except UserError as error:
            log.warning("a sign-in failed", reason=error.message, hint=error.hint)
            return self._redirect(f"/?error={'unavailable' if isinstance(error, NotAllowed) else 'forge'}")
        if not (viewer := await self.permissions.fetch_viewer(person)).readable:
            return self._redirect(f"/?error={'forge' if viewer.is_incomplete else 'no-access'}")
        log.info("a person signed in", login=person.login)
        response = self._redirect(_require_local(bytes.fromhex(flow[3]).decode(errors="replace")))
        return self._set_cookie(response, _SESSION_COOKIE, session, SESSION_S)

    async def sign_out(self, request: Request) -> Response:
        async with self._sign_out_lock:  # concurrent requests with one cookie would each add an event to the clock
            if self.find_person(request) is not None:
                await self.sessions.revoke(self._get_cookie(request, _SESSION_COOKIE))
        return self._set_cookie(JSONResponse({}), _SESSION_COOKIE, "", 0)

    def require_same_origin(self, request: Request) -> None:
        """Reject a request that another site could have caused. Cookies are also sent from other ports of the host."""
        if request.headers.get("origin") != re.sub(r"^(http:.*):80$|^(https:.*):443$", r"\1\2", self.sessions.url):
            raise RequestRejected(HTTPStatus.FORBIDDEN, "cross-site requests are not allowed")

    def _redirect(self, path: str) -> Response:
        return self._set_cookie(RedirectResponse(self.sessions.url + path, HTTPStatus.SEE_OTHER), _FLOW_COOKIE, "", 0)

    @property
    def _cookie_prefix(self) -> str:
        """Browsers let no other host, and no page without TLS, set a cookie with this prefix."""
        return "__Host-" if self.sessions.url.startswith("https:") else ""

    def _get_cookie(self, request: Request, name: str) -> str:
        return request.cookies.get(self._cookie_prefix + name, "")

    def _set_cookie(self, response: Response, name: str, value: str, age_s: int) -> Response:
        prefix = self._cookie_prefix
        response.set_cookie(prefix + name, value, age_s, secure=bool(prefix), httponly=True, samesite="lax")
        return response


def _require_local(path: str) -> str:
    return path if _NEXT_PATH.fullmatch(path) else "/"
