"""Limits on the work and memory that one class of clients can cause.

Clients may share the address of a reverse proxy, so requests are counted per link or person, and in total.
"""

import math
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final
from weakref import WeakValueDictionary

import trio
from starlette.datastructures import Headers

from coterie.api.guard import Message, Send
from coterie.api.problems import RequestRejected
from coterie.system.rate_limiter import RateLimiter

CLIENT_REQUESTS_PER_S: Final = 10.0
TOTAL_REQUESTS_PER_S: Final = 50.0
BURST_S: Final = 15.0
"""The number of seconds' worth of requests that may arrive at once."""
BUILDS_MAX: Final = 4
"""The number of responses that are built at the same time."""
CLIENT_BUILDS_MAX: Final = 2
BUILD_S_MAX: Final = 30.0
UNSENT_BYTES_MAX: Final = 16 * 1024 * 1024
"""The memory for large responses that clients have not read yet."""
LARGE_BYTES: Final = 256 * 1024
"""A response above this size needs part of UNSENT_BYTES_MAX. Each multiple of it counts as one request."""
COUNTED_BYTES_MAX: Final = 16 * 1024 * 1024
"""How much of one response counts, so that a person can still make requests after a large download."""
_TOTAL: Final = ""


class Budget:
    """The limits of one class of clients, such as all run links."""

    def __init__(self, client_per_s: float = CLIENT_REQUESTS_PER_S, total_per_s: float = TOTAL_REQUESTS_PER_S) -> None:
        self._client_rate = RateLimiter(client_per_s, client_per_s * BURST_S)
        self._total_rate = RateLimiter(total_per_s, total_per_s * BURST_S)
        self._builds = trio.CapacityLimiter(BUILDS_MAX)
        self._client_builds = WeakValueDictionary[str, trio.CapacityLimiter]()
        self._unsent_bytes = 0

    def admit(self, client: str) -> None:
        """Count a request. Raise RequestRejected if it exceeds a rate."""
        now = trio.current_time()
        if not self._client_rate.allow(client, now) or not self._total_rate.allow(_TOTAL, now):
            raise _build_busy_error(HTTPStatus.TOO_MANY_REQUESTS)

    def _charge(self, client: str, requests: float) -> None:
        """A client repays its own debt. Only what it could afford counts in total, so it cannot starve the others."""
        now = trio.current_time()
        self._total_rate.borrow(_TOTAL, self._client_rate.borrow(client, requests, now), now)

    async def respond(self, client: str, respond: Callable[[Send], Awaitable[None]], send: Send) -> None:
        """Run `respond`, which must be safe to cancel. Raise RequestRejected if it needs too much time or memory."""
        slot, reserved_bytes, counted_bytes = object(), 0, 0
        limiters = (self._client_builds.setdefault(client, trio.CapacityLimiter(CLIENT_BUILDS_MAX)), self._builds)

        def release_slot() -> None:
            for limiter in limiters:
                if slot in limiter.statistics().borrowers:
                    limiter.release_on_behalf_of(slot)

        async def send_counted(message: Message) -> None:
            nonlocal reserved_bytes, counted_bytes
            if message["type"] == "http.response.start":
                release_slot()
                if (size := int(Headers(raw=message["headers"]).get("content-length", 0))) > LARGE_BYTES:
                    if self._unsent_bytes and self._unsent_bytes + size > UNSENT_BYTES_MAX:
                        scope.cancel()
                    reserved_bytes = size
                    self._unsent_bytes += size
                await trio.lowlevel.checkpoint_if_cancelled()
                scope.deadline = math.inf
            size = min(len(message.get("body", b"")), COUNTED_BYTES_MAX - counted_bytes)
            counted_bytes += size
            self._charge(client, size / LARGE_BYTES)
            await send(message)

        with trio.move_on_after(BUILD_S_MAX) as scope:
            try:
                for limiter in limiters:
                    await limiter.acquire_on_behalf_of(slot)
                await respond(send_counted)
            finally:
                release_slot()
                self._unsent_bytes -= reserved_bytes
        if scope.cancelled_caught:
            raise _build_busy_error(HTTPStatus.SERVICE_UNAVAILABLE)


def _build_busy_error(status: HTTPStatus) -> RequestRejected:
    return RequestRejected(status, "the server is busy", "try again in a few seconds")
