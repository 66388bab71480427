"""Takes signed deliveries of GitHub, Gitea and Forgejo, which only shorten the wait: nothing is believed but who wrote.

Source: docs.github.com, "Validating webhook deliveries" and "Best practices for using webhooks".
"""

import hashlib
import hmac
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, cast

import trio

from coterie.runner.service.http import HttpRequest, RequestRefused, Response, serve_strangers
from coterie_protocols.bounded_cache import BoundedCache

BODY_BYTES_MAX: Final = 4 * 1024 * 1024
"""GitHub sends up to 25 MiB. What is refused here, the next look finds: strangers must not fill the memory."""
DELIVERIES_MAX: Final = 10_000
WAITING_MAX: Final = 256
SECRET: Final = "COTERIE_WEBHOOK_SECRET"
_ACCEPTED: Final = Response(202, body=b"thanks\n")


def signature(secret: bytes, body: bytes) -> str:
    """The signature of a body, in hex."""
    return hmac.new(secret, body, hashlib.sha256).hexdigest()


def is_signed(secret: bytes, headers: Mapping[str, str], body: bytes) -> bool:
    """Was the body signed with the secret? Compares in constant time. Names of headers are in lower case."""
    right = signature(secret, body)
    told = headers.get("x-hub-signature-256", "").removeprefix("sha256=") or headers.get("x-gitea-signature", "")
    return hmac.compare_digest(right.encode(), told.encode())


@dataclass(slots=True)
class Webhook:
    """The server. `pushed` gets the payload of each push, once, after its sender has had the answer."""

    secret: bytes
    pushed: Callable[[Mapping[str, Any]], Awaitable[None]]
    wall_ms: Callable[[], int]
    taken: int = 0
    refused: int = 0
    last_ms: int = 0
    _known: BoundedCache[str, None] = field(default_factory=lambda: BoundedCache(DELIVERIES_MAX))
    _waiting: dict[str, Mapping[str, Any]] = field(default_factory=dict[str, Mapping[str, Any]])
    """The newest push of each repository that nobody has looked at yet."""
    _news: trio.Event = field(default_factory=trio.Event)

    async def run(self, host: str, port: int, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves until cancelled; starts with its port. Raises OSError where the address cannot be had."""
        listeners = await trio.open_tcp_listeners(port, host=host)
        task_status.started(listeners[0].socket.getsockname()[1])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_strangers, listeners, self.answer)
            while True:
                await self._news.wait()
                self._news = trio.Event()
                while self._waiting:
                    await self.pushed(self._waiting.pop(next(iter(self._waiting))))

    async def answer(self, request: HttpRequest) -> Response:
        """Answers one delivery. Raises RequestRefused where it has no right signature."""
        body = bytearray()
        async for chunk in request.body:
            body += chunk
            if len(body) > BODY_BYTES_MAX:
                raise RequestRefused(413, "too-large", f"more than {BODY_BYTES_MAX} bytes")
        if request.method != "POST" or not is_signed(self.secret, request.headers, bytes(body)):
            self.refused += 1
            raise RequestRefused(401, "not-signed", "a delivery is signed with the secret that this machine has")
        delivery = request.headers.get("x-github-delivery") or request.headers.get("x-gitea-delivery", "")
        self.taken, self.last_ms = self.taken + 1, self.wall_ms()
        if delivery in self._known:
            return _ACCEPTED
        self._known.put(delivery, None)
        if (request.headers.get("x-github-event") or request.headers.get("x-gitea-event")) == "push":
            self._take(bytes(body))
        return _ACCEPTED

    def _take(self, body: bytes) -> None:
        try:
            payload: object = json.loads(body)
        except (ValueError, RecursionError):
            payload = None
        told = cast("dict[str, Any]", payload) if isinstance(payload, dict) else {}
        repository: object = told.get("repository")
        if not isinstance(repository, dict):
            raise RequestRefused(
                400, "malformed", "no push in JSON: choose application/json as the webhook's content type"
            )
        if len(self._waiting) < WAITING_MAX:  # the next look finds all others
            self._waiting[str(cast("dict[str, Any]", repository).get("full_name"))] = told
            self._news.set()
