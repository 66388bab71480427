"""The API of GitHub, Gitea or Forgejo: what is refused becomes `ApiError`, whose `status` tells why.

async with http_client() as http:
    api = GitHubApi(host, await find_token(host, os.environ), http)
    app = (await api.get("/repos/acme/app")).json()
"""

import random
import ssl
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, asynccontextmanager
from functools import cache
from typing import Any, Final, TypeVar

import httpx
import trio

from coterie.forge.answers import Answer, ApiError, GraphQLAnswer, Limited, refusal
from coterie.forge.exchange import PATIENCE_S, TRIES_MAX, Exchange, Request
from coterie.forge.hosts import Host
from coterie.forge.limits import RequestLimits
from coterie.forge.tokens import Token
from coterie_protocols.errors import UserError

T = TypeVar("T")

JSON: Final = "application/vnd.github+json"
RAW: Final = "application/vnd.github.raw+json"
"""The value of `accept` that asks for the bytes of a file in place of a document about it."""
PAGE_ITEMS: Final = {"github": 100, "gitea": 50, "forgejo": 50}
"""The items on a page that servers allow at most, unless the owner of a Gitea changed it."""
REQUEST_S_MAX: Final = 30.0
"""The time for connecting, and for each wait while an answer comes. GitHub gives up after 10 s."""

_PROXIES: Final = "set HTTPS_PROXY to one that speaks HTTP, such as http://proxy.example.org:3128, and unset ALL_PROXY"


@asynccontextmanager
async def http_client() -> AsyncGenerator[httpx.AsyncClient]:
    """The connections for a `GitHubApi`, through the proxy of `HTTPS_PROXY`. Raises UserError for an odd one."""
    try:
        client = httpx.AsyncClient(timeout=REQUEST_S_MAX, headers={"User-Agent": "coterie"}, verify=_trusted())
    except (ImportError, ValueError, httpx.InvalidURL):
        raise UserError("the proxy of this environment cannot be used", _PROXIES) from None
    async with client as http:
        yield http


@cache
def _trusted() -> ssl.SSLContext:
    """The authorities whose certificates are good, read once: that takes a tenth of a second."""
    trusted = httpx.create_ssl_context()
    trusted.load_default_certs()  # this machine may know the authority of a company's own server
    return trusted


class GitHubApi:
    """One API with one token. Tasks may share it: their requests go one after the other, as GitHub wants them.

    `limits` are shared where several use the same token. A wait for a limit to end takes `patience_s` at most, else it
    is `Limited`, with the seconds to wait.
    """

    def __init__(
        self,
        host: Host,
        token: Token | None,
        http: httpx.AsyncClient,
        *,
        limits: RequestLimits | None = None,
        patience_s: float = PATIENCE_S,
        clock: Callable[[], float] = trio.current_time,
        chance: Callable[[], float] = random.random,
    ) -> None:
        self.host = host
        self.token = token
        self.limits = limits or RequestLimits()
        self._exchange = Exchange(host, token, http, self.limits, patience_s, clock, chance)

    @property
    def requests(self) -> int:
        """The number of requests that were sent."""
        return self._exchange.sent

    async def get(self, path: str, params: Mapping[str, str | int] | None = None, *, accept: str = JSON) -> Answer:
        """Reads `/repos/acme/app`, or a URL of this API. Raises ApiError, for 404 too."""
        remembered = self._exchange.remembered
        asked = self._url(path)
        url = remembered.place_of(str(httpx.URL(asked).copy_merge_params(params)) if params else asked)
        key = (url, accept, self.token.digest if self.token else "")
        answer = await self._exchange.ask(Request("GET", url, accept, conditions=remembered.conditions(key)))
        if answer.status == 304 and (known := remembered.answer(key)):
            return Answer(known.status, known.url, {**known.headers, **answer.headers}, known.body, is_unchanged=True)
        remembered.keep(key, answer)
        return answer

    async def pages(self, path: str, params: Mapping[str, str | int] | None = None) -> AsyncGenerator[Answer]:
        """All pages of a list, as long as the server names a next one."""
        size = {"per_page" if self.host.kind == "github" else "limit": PAGE_ITEMS[self.host.kind]}
        answer = await self.get(path, {**size, **(params or {})})
        yield answer
        while following := answer.link("next"):
            answer = await self.get(following)
            yield answer

    async def listed(
        self,
        path: str,
        read: Callable[[Mapping[str, Any]], T],
        key: str = "",
        params: Mapping[str, str | int] | None = None,
    ) -> list[T]:
        """Reads all items of a list by `read`; `key` names the list where the answer has more. Raises ApiError."""
        found: list[T] = []
        async with aclosing(self.pages(path, params)) as pages:
            async for page in pages:
                with page.read() as document:
                    found += map(read, (document[key] if key else document) or ())
        return found

    async def send(self, method: str, path: str, body: object = None) -> Answer:
        """Changes something by POST, PUT, PATCH or DELETE. It is not sent again if it may have been done."""
        return await self._exchange.ask(Request(method, self._url(path), JSON, body, reads=False))

    async def graphql(self, query: str, variables: Mapping[str, object] | None = None) -> GraphQLAnswer:
        """Reads by GraphQL. Raises ApiError where there is no data; its status 502 or 504 means: ask for less."""
        if not self.host.graphql:
            raise ApiError(f"{self.host.name} has no GraphQL")
        request = Request("POST", self.host.graphql, JSON, {"query": query, "variables": dict(variables or {})})
        for _ in range(TRIES_MAX):
            answer = await self._exchange.ask(request)
            found = answer.document()
            errors = tuple(found.get("errors") or ())
            if not any(error.get("type") == "RATE_LIMITED" for error in errors):
                if not found.get("data"):
                    raise refusal("GraphQL", answer, self.token.source if self.token else "")
                return GraphQLAnswer(found["data"], errors, answer)
            wait = self._exchange.refused(request, answer)
        raise Limited(f"{self.host.name} goes on refusing requests", wait or 0.0, answer)

    def _url(self, path: str) -> str:
        return self._exchange.own(path if "://" in path else f"{self.host.api}/{path.lstrip('/')}")
