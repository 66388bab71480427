"""Client for the GitHub, Gitea and Forgejo APIs. Failed requests raise `ApiError` with the HTTP `status`.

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

from coterie.forge.client.rate_limits import RateLimiter
from coterie.forge.client.responses import ApiError, ApiResponse, GraphQLResponse, RateLimited, build_api_error
from coterie.forge.client.transport import ATTEMPTS_MAX, RATE_LIMIT_WAIT_S_MAX, ApiRequest, ApiTransport
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host
from coterie_protocols.errors import UserError

T = TypeVar("T")

JSON: Final = "application/vnd.github+json"
RAW: Final = "application/vnd.github.raw+json"
"""The `accept` value that requests a file's raw content instead of its JSON description."""
"""The maximum page size of each forge. A Gitea administrator can configure a different one."""
COUNTED_PAGES_MAX: Final = 100
"""The most pages that are read of a list that has a total count but no links."""
REQUEST_S_MAX: Final = 30.0
"""The timeout for connecting and for each read. GitHub aborts requests after 10 s."""
IDLE_CONNECTION_S_MAX: Final = 20.0
"""How long an unused connection is kept. It outlasts the default interval for added repositories.

Otherwise, each poll would start with a TLS handshake, which is larger than the poll.
"""

_POOL_LIMITS: Final = httpx.Limits(
    max_connections=100, max_keepalive_connections=20, keepalive_expiry=IDLE_CONNECTION_S_MAX
)
_PROXY_HINT: Final = "set HTTPS_PROXY to an HTTP proxy, such as http://proxy.example.org:3128, and unset ALL_PROXY"


def create_http_client() -> httpx.AsyncClient:
    """Create an HTTP client for `GitHubApi` that honors `HTTPS_PROXY`. Raise UserError if the proxy is unsupported."""
    try:
        return httpx.AsyncClient(
            timeout=REQUEST_S_MAX, limits=_POOL_LIMITS, headers={"User-Agent": "coterie"}, verify=_load_ssl_context()
        )
    except (ImportError, ValueError, httpx.InvalidURL):
        raise UserError("the proxy configured in the environment is invalid or unsupported", _PROXY_HINT) from None


@asynccontextmanager
async def http_client() -> AsyncGenerator[httpx.AsyncClient]:
    """Open a client from `create_http_client`."""
    async with create_http_client() as http:
        yield http


@cache
def _load_ssl_context() -> ssl.SSLContext:
    """Load the trusted certificate authorities. The result is cached because loading takes about 0.1 s."""
    context = httpx.create_ssl_context()
    context.load_default_certs()  # the system store may contain a company's private CA
    return context


class GitHubApi:
    """A client for one forge API and one token. Tasks may share it: requests are serialized, as GitHub requires.

    Clients that use the same token should share `limits`. A request waits at most `max_wait_s` for a rate limit to
    reset. If it would have to wait longer, it raises `RateLimited` with the remaining time.
    """

    def __init__(
        self,
        host: Host,
        token: Token | None,
        http: httpx.AsyncClient,
        *,
        limits: RateLimiter | None = None,
        max_wait_s: float = RATE_LIMIT_WAIT_S_MAX,
        clock: Callable[[], float] = trio.current_time,
        rng: Callable[[], float] = random.random,
    ) -> None:
        self.host = host
        self.token = token
        self.limits = limits or RateLimiter(is_unlimited_by_default=not host.dialect.has_rate_limits)
        self._transport = ApiTransport(host, token, http, self.limits, max_wait_s, clock, rng)

    @property
    def requests(self) -> int:
        """The number of requests sent so far."""
        return self._transport.sent

    @property
    def writes_left(self) -> float:
        """The number of writes that the hourly limit still allows."""
        return self.limits.count_writes_left(self._transport.clock())

    async def get(self, path: str, params: Mapping[str, str | int] | None = None, *, accept: str = JSON) -> ApiResponse:
        """Send a GET request for a path such as `/repos/acme/app`, or for a full URL of this API.

        Raise ApiError on failure, including 404.
        """
        etag_cache = self._transport.etag_cache
        base_url = self._resolve_url(path)
        url = etag_cache.resolve_url(str(httpx.URL(base_url).copy_merge_params(params)) if params else base_url)
        key = (url, accept, self.token.digest if self.token else "")
        response = await self._transport.send(
            ApiRequest("GET", url, accept, conditions=etag_cache.build_conditional_headers(key))
        )
        if response.status == 304 and (cached := etag_cache.get(key)):
            return ApiResponse(
                cached.status, cached.url, {**cached.headers, **response.headers}, cached.body, is_unchanged=True
            )
        etag_cache.put(key, response)
        return response

    async def iter_pages(
        self, path: str, params: Mapping[str, str | int] | None = None, *, is_capped: bool = True
    ) -> AsyncGenerator[ApiResponse]:
        """Yield every page of a paginated list by following the `next` links, or else by number.

        If `is_capped`, raise ApiError beyond COUNTED_PAGES_MAX, so that a part is never taken for the whole list.
        """
        size = {self.host.dialect.page_size_parameter: self.host.dialect.page_items}
        response = await self.get(path, {**size, **(params or {})})
        yield response
        if not self.host.dialect.has_reliable_page_links and not response.find_link("next"):
            for number in range(2, response.count_pages() + 1):
                if is_capped and number > COUNTED_PAGES_MAX:
                    raise ApiError(
                        f"cannot read all of {path}: the list has more than {COUNTED_PAGES_MAX} pages",
                        "check that no proxy removes the forge's Link header, or delete items that are obsolete",
                        response,
                    )
                yield await self.get(path, {**size, **(params or {}), "page": number})
        while next_url := response.find_link("next"):
            if not self.host.dialect.has_reliable_page_links:
                next_url = f"{response.url.partition('?')[0]}?{next_url.partition('?')[2]}"
            response = await self.get(next_url)
            yield response

    async def list_all(
        self,
        path: str,
        read: Callable[[Mapping[str, Any]], T],
        key: str = "",
        params: Mapping[str, str | int] | None = None,
    ) -> list[T]:
        """Return all items of a paginated list, each converted with `read`.

        `key` selects the list if the response is an object. Raise ApiError on failure.
        """
        items: list[T] = []
        async with aclosing(self.iter_pages(path, params)) as pages:
            async for page in pages:
                with page.read() as document:
                    listed = document[key] if key else document
                    if not isinstance(listed, list | None):  # Gitea sends null for some empty lists
                        raise page.build_format_error()
                    items += map(read, listed or ())
        return items

    async def send(self, method: str, path: str, body: object = None) -> ApiResponse:
        """Send a POST, PUT, PATCH or DELETE request. It is not retried if the server may have processed it."""
        return await self._transport.send(ApiRequest(method, self._resolve_url(path), JSON, body, is_read_only=False))

    async def graphql(self, query: str, variables: Mapping[str, object] | None = None) -> GraphQLResponse:
        """Run a GraphQL query.

        Raise ApiError if no data is returned. Status 502 or 504 means that the query is too large.
        """
        if not self.host.graphql:
            raise ApiError(f"{self.host.name} does not have a GraphQL API")
        request = ApiRequest("POST", self.host.graphql, JSON, {"query": query, "variables": dict(variables or {})})
        for _ in range(ATTEMPTS_MAX):
            response = await self._transport.send(request)
            document = response.json_object()
            errors = tuple(document.get("errors") or ())
            if not any(error.get("type") == "RATE_LIMITED" for error in errors):
                if not document.get("data"):
                    raise build_api_error("GraphQL", response, self.token.source if self.token else "")
                return GraphQLResponse(document["data"], errors, response)
            wait = self._transport.record_rejection(request, response)
        raise RateLimited(f"{self.host.name} is still rate limiting requests", wait or 0.0, response)

    def _resolve_url(self, path: str) -> str:
        return self._transport.require_same_origin(path if "://" in path else f"{self.host.api}/{path.lstrip('/')}")
