"""HTTP transport for a forge API: serializes requests, honors rate limits, follows redirects and retries reads.

The token is sent only to the API's origin, even if a redirect or `Link` header points elsewhere.
"""

import json
import random
from collections.abc import AsyncGenerator, Callable, Generator, Mapping
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import urljoin, urlsplit

import httpx
import trio

from coterie.forge.client.etag_cache import ETagCache
from coterie.forge.client.rate_limits import RateLimiter, classify_bucket
from coterie.forge.client.responses import (
    ApiError,
    ApiResponse,
    ForgeUnreachable,
    RateLimited,
    build_api_error,
    extract_error_message,
)
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host
from coterie_protocols.backoff import compute_backoff

RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
REDIRECTS_MAX: Final = 5
ATTEMPTS_MAX: Final = 4
"""The maximum number of attempts after rate limiting, server errors or connection failures."""
RETRY_DELAY_S: Final = 1.0
"""The delay before the first retry. It doubles with each further retry, and jitter is added."""
RATE_LIMIT_WAIT_S_MAX: Final = 90.0
"""The default for how long a request waits for a rate limit to reset."""
_ATTEMPTS: Final = ContextVar("forge_attempts", default=ATTEMPTS_MAX)


@contextmanager
def limit_attempts(attempts: int) -> Generator[None]:
    """Send each request of this task and its children at most `attempts` times, because a person is waiting."""
    token = _ATTEMPTS.set(attempts)
    try:
        yield
    finally:
        _ATTEMPTS.reset(token)


@dataclass(frozen=True, slots=True)
class ApiRequest:
    """A request to a forge API. A read-only request is safe to retry."""

    method: str
    url: str
    accept: str
    body: object = None
    is_read_only: bool = True
    conditions: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(slots=True)
class ApiTransport:
    """The transport for one host and one token. Tasks may share it."""

    host: Host
    token: Token | None
    http: httpx.AsyncClient
    limits: RateLimiter = field(default_factory=RateLimiter)
    max_wait_s: float = RATE_LIMIT_WAIT_S_MAX
    clock: Callable[[], float] = trio.current_time
    rng: Callable[[], float] = random.random
    etag_cache: ETagCache = field(default_factory=ETagCache)
    sent: int = 0
    """The number of requests sent so far."""
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def send(self, request: ApiRequest) -> ApiResponse:
        """Send a request, with waits, retries and redirects. Raise ApiError for status 400 and above."""
        for attempt in range(1, ATTEMPTS_MAX + 1):
            is_last = attempt in (_ATTEMPTS.get(), ATTEMPTS_MAX)
            try:
                response = await self._follow_redirects(request)
            except httpx.RequestError as error:
                if is_last or not (request.is_read_only or isinstance(error, httpx.ConnectError)):
                    raise ForgeUnreachable(self.host.web, error) from error
                await self._back_off(attempt)
                continue
            if response.status < 400:
                self.limits.record_response(
                    self._get_bucket(request), response.status, response.headers, "", self.clock()
                )
                return response
            wait = self.record_rejection(request, response)
            if wait is not None and is_last:
                raise RateLimited(f"{self.host.name} is still rate limiting requests", wait, response)
            if wait is None and (is_last or not _is_retryable(request, response)):
                if self.token and response.status in (401, 403):
                    self.token.refused.set()
                raise build_api_error(request.method, response, self.token.source if self.token else "")
            if wait is None:
                await self._back_off(attempt)
        raise AssertionError("the last attempt returns or raises")

    def record_rejection(self, request: ApiRequest, response: ApiResponse) -> float | None:
        """Record an error response. Return the seconds to wait if it is a rate limit error, otherwise None."""
        return self.limits.record_response(
            self._get_bucket(request), response.status, response.headers, extract_error_message(response), self.clock()
        )

    def require_same_origin(self, url: str) -> str:
        """Return `url` if it has the API's origin. Raise ApiError otherwise, to avoid leaking the token."""
        if _parse_origin(url) != _parse_origin(self.host.api):
            raise ApiError(
                f"{self.host.name} links or redirects to another server, {_parse_origin(url)}",
                "the request was not sent, because it would expose the token to that server",
            )
        return url

    async def _follow_redirects(self, request: ApiRequest) -> ApiResponse:
        """Send a request and return the first response that is not a redirect."""
        for _ in range(REDIRECTS_MAX + 1):
            response = await self._send_once(request)
            if response.status not in (301, 302, 307, 308) or "location" not in response.headers:
                return response
            location = self.require_same_origin(urljoin(request.url, response.headers["location"]))
            if response.status in (301, 308):
                self.etag_cache.record_redirect(request.url, location)
            request = replace(request, url=location)
        raise ApiError(f"too many redirects for {request.url}", response=response)

    async def _send_once(self, request: ApiRequest) -> ApiResponse:
        """Send a request as soon as the rate limits and earlier requests allow it."""
        content = None if request.body is None else json.dumps(request.body).encode()
        async with self._acquire_slot(request):
            self.limits.record_request(self.clock(), writes=not request.is_read_only)
            self.sent += 1
            headers = self._build_headers(request)
            async with self.http.stream(request.method, request.url, headers=headers, content=content) as stream:
                body = bytearray()
                async for chunk in stream.aiter_bytes():
                    body += chunk
                    if len(body) > RESPONSE_BYTES_MAX:
                        raise ApiError(f"the response from {request.url} exceeds {RESPONSE_BYTES_MAX} bytes")
                return ApiResponse(stream.status_code, request.url, dict(stream.headers), bytes(body))

    def _build_headers(self, request: ApiRequest) -> dict[str, str]:
        headers = {"Accept": request.accept, **request.conditions, **self.host.dialect.api_headers}
        if self.token:
            headers["Authorization"] = f"{self.host.dialect.authorization_scheme} {self.token.value}"
        if request.body is not None:
            headers["Content-Type"] = "application/json"
        return headers

    @asynccontextmanager
    async def _acquire_slot(self, request: ApiRequest) -> AsyncGenerator[None]:
        """Wait for the rate limit, then acquire the lock.

        The lock is not held while waiting, so requests in other rate limit buckets are not blocked.
        """
        while True:
            while wait := self._compute_wait_s(request):
                if wait > self.max_wait_s:
                    raise RateLimited(f"rate limit of {self.host.name} exceeded; retry in {wait:.0f} s", wait)
                await trio.sleep(wait)
            async with self._lock:
                if not self._compute_wait_s(request):
                    yield
                    return

    def _compute_wait_s(self, request: ApiRequest) -> float:
        return self.limits.compute_wait_s(self._get_bucket(request), self.clock(), writes=not request.is_read_only)

    async def _back_off(self, attempt: int) -> None:
        await trio.sleep(compute_backoff(attempt - 1, RETRY_DELAY_S) * (1 + self.rng()))

    def _get_bucket(self, request: ApiRequest) -> str:
        return classify_bucket(urlsplit(request.url).path.removeprefix(urlsplit(self.host.api).path))


def _is_retryable(request: ApiRequest, response: ApiResponse) -> bool:
    """Return whether a retry may succeed. For GraphQL, 502 and 504 mean that the query is too large."""
    return request.method == "GET" and response.status in (500, 502, 503, 504)


def _parse_origin(url: str) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}"
