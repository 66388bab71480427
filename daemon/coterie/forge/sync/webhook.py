"""A receiver for signed webhook deliveries from a forge.

A delivery only triggers an early fetch of the repository that it names. Its commits are not trusted.

Source: docs.github.com, "Validating webhook deliveries" and "Best practices for using webhooks".
"""

import hashlib
import hmac
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, cast

import trio

from coterie.actions.runner.service.http import HttpRequest, Response, ToolkitHttpError, serve_untrusted
from coterie_protocols.bounded_cache import BoundedCache

BODY_BYTES_MAX: Final = 4 * 1024 * 1024
"""A memory limit for untrusted senders. GitHub sends up to 25 MiB; the next poll picks up any rejected push."""
DELIVERIES_MAX: Final = 10_000
WAITING_MAX: Final = 256
SECRET_VARIABLE: Final = "COTERIE_WEBHOOK_SECRET"
EVENTS: Final = frozenset({"push", "create", "delete", "pull_request", "merge_group", "release"})
_ACCEPTED: Final = Response(202, body=b"thanks\n")


def compute_signature(secret: bytes, body: bytes) -> str:
    """Return the HMAC-SHA256 signature of a body in hexadecimal."""
    return hmac.new(secret, body, hashlib.sha256).hexdigest()


def is_signed(secret: bytes, headers: Mapping[str, str], body: bytes) -> bool:
    """Verify the body's signature in constant time. Header names must be in lower case."""
    expected = compute_signature(secret, body)
    received = headers.get("x-hub-signature-256", "").removeprefix("sha256=") or headers.get("x-gitea-signature", "")
    return hmac.compare_digest(expected.encode(), received.encode())


@dataclass(slots=True)
class WebhookServer:
    """The webhook server. `on_delivery` is called with each payload, after the response has been sent."""

    secret: bytes
    on_delivery: Callable[[Mapping[str, Any]], Awaitable[None]]
    wall_ms: Callable[[], int]
    accepted: int = 0
    rejected: int = 0
    last_ms: int = 0
    _seen_ids: BoundedCache[bytes, None] = field(default_factory=lambda: BoundedCache(DELIVERIES_MAX))
    _seen_bodies: BoundedCache[bytes, None] = field(default_factory=lambda: BoundedCache(DELIVERIES_MAX))
    """The signature covers only the body, so whoever has seen a delivery can repeat it with other headers."""
    _pending: dict[str, Mapping[str, Any]] = field(default_factory=dict[str, Mapping[str, Any]])
    """The latest unprocessed delivery of each repository."""
    _wakeup: trio.Event = field(default_factory=trio.Event)

    async def run(self, host: str, port: int, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled, and report the port through `task_status`.

        Raise OSError if the address cannot be bound.
        """
        listeners = await trio.open_tcp_listeners(port, host=host)
        task_status.started(listeners[0].socket.getsockname()[1])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_untrusted, listeners, self.handle_request)
            while True:
                await self._wakeup.wait()
                self._wakeup = trio.Event()
                while self._pending:
                    await self.on_delivery(self._pending.pop(next(iter(self._pending))))

    async def handle_request(self, request: HttpRequest) -> Response:
        """Handle one delivery. Reject it with an error if it is too large, malformed or not correctly signed."""
        body = bytearray()
        async for chunk in request.body:
            body += chunk
            if len(body) > BODY_BYTES_MAX:
                raise ToolkitHttpError(413, "too-large", f"the request body exceeds {BODY_BYTES_MAX} bytes")
        if request.method != "POST" or not is_signed(self.secret, request.headers, bytes(body)):
            self.rejected += 1
            raise ToolkitHttpError(
                401, "not-signed", "a delivery must be a POST request signed with this machine's webhook secret"
            )
        delivery = request.headers.get("x-github-delivery") or request.headers.get("x-gitea-delivery", "")
        self.accepted, self.last_ms = self.accepted + 1, self.wall_ms()
        if not _remember(self._seen_ids, delivery.encode()):
            return _ACCEPTED
        if (request.headers.get("x-github-event") or request.headers.get("x-gitea-event")) in EVENTS:
            self._enqueue(bytes(body))
        return _ACCEPTED

    def _enqueue(self, body: bytes) -> None:
        try:
            payload: object = json.loads(body)
        except (ValueError, RecursionError):
            payload = None
        event = cast("dict[str, Any]", payload) if isinstance(payload, dict) else {}
        repository: object = event.get("repository")
        if not isinstance(repository, dict):
            raise ToolkitHttpError(
                400,
                "malformed",
                "the body is not a repository event in JSON: set the webhook's content type to application/json",
            )
        name, is_new = str(cast("dict[str, Any]", repository).get("full_name")), _remember(self._seen_bodies, body)
        if len(self._pending) < WAITING_MAX:  # the next poll picks up any dropped pushes
            # A replay must not attribute a later push of the same commit to the original pusher.
            self._pending[name] = event if is_new else self._pending.get(name, {"repository": repository})
            self._wakeup.set()


def _remember(seen: BoundedCache[bytes, None], value: bytes) -> bool:
    """Return whether a value is new. Only its digest is kept, because the sender chooses its size."""
    digest = hashlib.sha256(value).digest()
    is_new = digest not in seen
    seen.put(digest, None)
    return is_new
