"""HTTP transport for a forge API: serializes requests, honors rate limits, follows redirects and retries reads.

The token is sent only to the API's origin, even if a redirect or `Link` header points elsewhere.
"""

import json
import random
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import urljoin, urlsplit

import httpx
import trio

from coterie.forge.answers import Answer, ApiError, Limited, Unreachable, message_of, refusal
from coterie.forge.hosts import Host
from coterie.forge.limits import RequestLimits, bucket_of
from coterie.forge.remembered import Remembered
from coterie.forge.tokens import Token
from coterie_protocols.backoff import compute_backoff

API_VERSION: Final = "2022-11-28"
ANSWER_BYTES_MAX: Final = 64 * 1024 * 1024
REDIRECTS_MAX: Final = 5
TRIES_MAX: Final = 4
"""The maximum number of attempts after rate limiting, server errors or connection failures."""
TRY_AGAIN_S: Final = 1.0
"""The delay before the first retry. It doubles with each further retry, and jitter is added."""
PATIENCE_S: Final = 90.0
"""The default for how long a request waits for a rate limit to reset."""


@dataclass(frozen=True, slots=True)
class Request:
    """A request to a forge API. A read-only request is safe to retry."""

    method: str
    url: str
    accept: str
    body: object = None
    reads: bool = True
    conditions: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(slots=True)
class Exchange:
    """The transport for one host and one token. Tasks may share it."""

    host: Host
    token: Token | None
    http: httpx.AsyncClient
    limits: RequestLimits = field(default_factory=RequestLimits)
    patience_s: float = PATIENCE_S
    clock: Callable[[], float] = trio.current_time
    chance: Callable[[], float] = random.random
    remembered: Remembered = field(default_factory=Remembered)
    sent: int = 0
    """The number of requests sent so far."""
    _turn: trio.Lock = field(default_factory=trio.Lock)

    async def ask(self, request: Request) -> Answer:
        """Send a request, with waits, retries and redirects. Raise ApiError for status 400 and above."""
        for attempt in range(1, TRIES_MAX + 1):
            is_last = attempt == TRIES_MAX
            try:
                response = await self._follow(request)
            except httpx.RequestError as error:
                if is_last or not (request.reads or isinstance(error, httpx.ConnectError)):
                    raise Unreachable(self.host.web, error) from error
                await self._pause(attempt)
                continue
            if response.status < 400:
                self.limits.heard(self._bucket(request), response.status, response.headers, "", self.clock())
                return response
            wait = self.refused(request, response)
            if wait is not None and is_last:
                raise Limited(f"{self.host.name} is still rate limiting requests", wait, response)
            if wait is None and (is_last or not _may_pass(request, response)):
                raise refusal(request.method, response, self.token.source if self.token else "")
            if wait is None:
                await self._pause(attempt)
        raise AssertionError("the last attempt returns or raises")

    def refused(self, request: Request, response: Answer) -> float | None:
        """Record an error response. Return the seconds to wait if it is a rate limit error, otherwise None."""
        return self.limits.heard(
            self._bucket(request), response.status, response.headers, message_of(response), self.clock()
        )

    def own(self, url: str) -> str:
        """Return `url` if it has the API's origin. Raise ApiError otherwise, to avoid leaking the token."""
        if _origin(url) != _origin(self.host.api):
            raise ApiError(
                f"{self.host.name} links or redirects to another server, {_origin(url)}",
                "the request was not sent, because it would expose the token to that server",
            )
        return url

    async def _follow(self, request: Request) -> Answer:
        """Send a request and return the first response that is not a redirect."""
        for _ in range(REDIRECTS_MAX + 1):
            response = await self._exchange(request)
            if response.status not in (301, 302, 307, 308) or "location" not in response.headers:
                return response
            location = self.own(urljoin(request.url, response.headers["location"]))
            if response.status in (301, 308):
                self.remembered.moved(request.url, location)
            request = replace(request, url=location)
        raise ApiError(f"too many redirects for {request.url}", answer=response)

    async def _exchange(self, request: Request) -> Answer:
        """Send a request as soon as the rate limits and earlier requests allow it."""
        content = None if request.body is None else json.dumps(request.body).encode()
        async with self._its_turn(request):
            self.limits.sent(self.clock(), writes=not request.reads)
            self.sent += 1
            headers = self._headers(request)
            async with self.http.stream(request.method, request.url, headers=headers, content=content) as stream:
                body = bytearray()
                async for chunk in stream.aiter_bytes():
                    body += chunk
                    if len(body) > ANSWER_BYTES_MAX:
                        raise ApiError(f"the response from {request.url} exceeds {ANSWER_BYTES_MAX} bytes")
                return Answer(stream.status_code, request.url, dict(stream.headers), bytes(body))

    def _headers(self, request: Request) -> dict[str, str]:
        headers = {"Accept": request.accept, **request.conditions}
        if self.host.kind == "github":
            headers["X-GitHub-Api-Version"] = API_VERSION
        if self.token:
            headers["Authorization"] = f"{'Bearer' if self.host.kind == 'github' else 'token'} {self.token.value}"
        if request.body is not None:
            headers["Content-Type"] = "application/json"
        return headers

    @asynccontextmanager
    async def _its_turn(self, request: Request) -> AsyncGenerator[None]:
        """Wait for the rate limit, then acquire the lock.

        The lock is not held while waiting, so requests in other rate limit buckets are not blocked.
        """
        while True:
            while wait := self._wait_s(request):
                if wait > self.patience_s:
                    raise Limited(f"rate limit of {self.host.name} exceeded; retry in {wait:.0f} s", wait)
                await trio.sleep(wait)
            async with self._turn:
                if not self._wait_s(request):
                    yield
                    return

    def _wait_s(self, request: Request) -> float:
        return self.limits.wait_s(self._bucket(request), self.clock(), writes=not request.reads)

    async def _pause(self, attempt: int) -> None:
        await trio.sleep(compute_backoff(attempt - 1, TRY_AGAIN_S) * (1 + self.chance()))

    def _bucket(self, request: Request) -> str:
        return bucket_of(urlsplit(request.url).path.removeprefix(urlsplit(self.host.api).path))


def _may_pass(request: Request, response: Answer) -> bool:
    """Return whether a retry may succeed. For GraphQL, 502 and 504 mean that the query is too large."""
    return request.method == "GET" and response.status in (500, 502, 503, 504)


def _origin(url: str) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}"
