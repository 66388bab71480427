"""Sends requests to one API, one after the other: waits for its limits, follows its redirects, repeats what only reads.

The token goes to the API's own origin and nowhere else, whatever a redirect or a `Link` says.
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
"""The tries of a request, when the server refuses because of a limit, fails, or cannot be reached."""
TRY_AGAIN_S: Final = 1.0
"""Before the second try; doubled before each further one, and a random part longer."""
PATIENCE_S: Final = 90.0
"""The longest wait for a limit to end."""


@dataclass(frozen=True, slots=True)
class Request:
    """A request. One that only `reads` may be sent twice."""

    method: str
    url: str
    accept: str
    body: object = None
    reads: bool = True
    conditions: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(slots=True)
class Exchange:
    """The requests to one host with one token. Tasks may share it."""

    host: Host
    token: Token | None
    http: httpx.AsyncClient
    limits: RequestLimits = field(default_factory=RequestLimits)
    patience_s: float = PATIENCE_S
    clock: Callable[[], float] = trio.current_time
    chance: Callable[[], float] = random.random
    remembered: Remembered = field(default_factory=Remembered)
    sent: int = 0
    """The number of requests so far."""
    _turn: trio.Lock = field(default_factory=trio.Lock)

    async def ask(self, request: Request) -> Answer:
        """The answer, after all waits and redirects. Raises ApiError for 400 and above."""
        for tried in range(1, TRIES_MAX + 1):
            is_last = tried == TRIES_MAX
            try:
                answer = await self._follow(request)
            except httpx.RequestError as error:
                if is_last or not (request.reads or isinstance(error, httpx.ConnectError)):
                    raise Unreachable(self.host.web, error) from error
                await self._pause(tried)
                continue
            if answer.status < 400:
                self.limits.heard(self._bucket(request), answer.status, answer.headers, "", self.clock())
                return answer
            wait = self.refused(request, answer)
            if wait is not None and is_last:
                raise Limited(f"{self.host.name} goes on refusing requests", wait, answer)
            if wait is None and (is_last or not _may_pass(request, answer)):
                raise refusal(request.method, answer, self.token.source if self.token else "")
            if wait is None:
                await self._pause(tried)
        raise AssertionError("the last try returns or raises")

    def refused(self, request: Request, answer: Answer) -> float | None:
        """Notes a refusal. Returns the seconds to wait if it is because of a limit."""
        return self.limits.heard(self._bucket(request), answer.status, answer.headers, message_of(answer), self.clock())

    def own(self, url: str) -> str:
        """The URL, if it is one of this API. Raises ApiError for another server's: it would see the token."""
        if _origin(url) != _origin(self.host.api):
            raise ApiError(f"{self.host.name} refers to another server, {_origin(url)}", "it would see the token")
        return url

    async def _follow(self, request: Request) -> Answer:
        """The first answer that is no redirect."""
        for _ in range(REDIRECTS_MAX + 1):
            answer = await self._exchange(request)
            if answer.status not in (301, 302, 307, 308) or "location" not in answer.headers:
                return answer
            place = self.own(urljoin(request.url, answer.headers["location"]))
            if answer.status in (301, 308):
                self.remembered.moved(request.url, place)
            request = replace(request, url=place)
        raise ApiError(f"{request.url} redirects without end", answer=answer)

    async def _exchange(self, request: Request) -> Answer:
        """Sends a request, when it is its turn and the limits allow it."""
        content = None if request.body is None else json.dumps(request.body).encode()
        async with self._its_turn(request):
            self.limits.sent(self.clock(), writes=not request.reads)
            self.sent += 1
            headers = self._headers(request)
            async with self.http.stream(request.method, request.url, headers=headers, content=content) as response:
                told = bytearray()
                async for piece in response.aiter_bytes():
                    told += piece
                    if len(told) > ANSWER_BYTES_MAX:
                        raise ApiError(f"{request.url} answers with more than {ANSWER_BYTES_MAX} bytes")
                return Answer(response.status_code, request.url, dict(response.headers), bytes(told))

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
        """Waits for the limits, and then for other requests. Who waits for a limit holds up nobody with another one."""
        while True:
            while wait := self._wait_s(request):
                if wait > self.patience_s:
                    raise Limited(f"{self.host.name} takes no more requests for {wait:.0f} s", wait)
                await trio.sleep(wait)
            async with self._turn:
                if not self._wait_s(request):
                    yield
                    return

    def _wait_s(self, request: Request) -> float:
        return self.limits.wait_s(self._bucket(request), self.clock(), writes=not request.reads)

    async def _pause(self, tried: int) -> None:
        await trio.sleep(compute_backoff(tried - 1, TRY_AGAIN_S) * (1 + self.chance()))

    def _bucket(self, request: Request) -> str:
        return bucket_of(urlsplit(request.url).path.removeprefix(urlsplit(self.host.api).path))


def _may_pass(request: Request, answer: Answer) -> bool:
    """Tells whether another try may help. GraphQL's 502 and 504 mean that the query is too large."""
    return request.method == "GET" and answer.status in (500, 502, 503, 504)


def _origin(url: str) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}"
