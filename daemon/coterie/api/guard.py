"""ASGI middleware that limits the size and duration of requests, and converts errors to problem documents."""

from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

import structlog
import trio

from coterie.api.problems import MEDIA_TYPE, RequestRejected, build_internal_problem, build_problem, encode_problem
from coterie.api.responses import Problem
from coterie.system.exception_groups import find_reportable_error

Message = MutableMapping[str, Any]
Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]

BODY_BYTES_MAX = 4 * 1024 * 1024
BODY_TIMEOUT_S = 10.0
WARNING_HEADER = b"coterie-warning"
"""The header for a percent-encoded warning that concerns the daemon rather than the request."""

log = structlog.get_logger(__name__)


class RequestGuard:
    """Enforces request limits and handles errors.

    A POST to a path in `streamed` is passed through, and its route enforces its own limits. `body_limits` maps paths to
    other size limits than `body_bytes_max`. The text that `warning` returns is added as a header to every
    response.
    """

    def __init__(
        self,
        app: Application,
        streamed: frozenset[str],
        body_limits: Mapping[str, int],
        warning: Callable[[], str] = lambda: "",
        body_bytes_max: int | None = None,
    ) -> None:
        self._body_bytes_max = body_bytes_max
        self._inner = app
        self._streamed_paths = streamed
        self._body_limits = body_limits
        self._get_warning = warning

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return  # WebSockets and lifespan events are unsupported; hypercorn closes unhandled scopes.
        response = _ResponseSender(send, self._get_warning())
        try:
            streamed = scope["method"] == "POST" and scope["path"] in self._streamed_paths
            limited_receive = receive if streamed else await _buffer_body(receive, self._get_body_limit(scope))
            await self._inner(scope, limited_receive, response.send)
        except Exception as error:  # noqa: BLE001 - request boundary: log bugs, and return user errors
            await self._handle_error(scope, receive, response, error)

    def _get_body_limit(self, scope: Scope) -> int:
        return self._body_limits.get(scope["path"], self._body_bytes_max or BODY_BYTES_MAX)

    async def _handle_error(
        self, scope: Scope, receive: Receive, response: "_ResponseSender", error: Exception
    ) -> None:
        problem = _convert_error(error, scope["method"], scope["path"])
        if response.started:
            # It is too late to send a problem document. hypercorn aborts the connection if the response is incomplete.
            log.info("response stream aborted", path=scope["path"], reason=str(error))
            return
        await send_problem(receive, response.send, problem)


def _convert_error(error: Exception, method: str, path: str) -> Problem:
    """Return the problem document for a request that raised `error`. Log the error if it is a bug."""
    user_error = find_reportable_error(error)
    if user_error is None:
        log.error("request failed", method=method, path=path, exc_info=error)
        return build_internal_problem()
    return build_problem(user_error)


class _ResponseSender:
    def __init__(self, send: Send, warning: str) -> None:
        self._send = send
        self._warning = warning
        self.started = False

    async def send(self, message: Message) -> None:
        self.started = True
        if self._warning and message["type"] == "http.response.start":
            message["headers"] = [*message.get("headers", ()), (WARNING_HEADER, quote(self._warning).encode())]
        await self._send(message)


async def _buffer_body(receive: Receive, bytes_max: int) -> Receive:
    """Read the whole body, and return a replacement for `receive`.

    The replacement returns the body as one message, and delegates later calls to `receive`.
    """
    body = bytearray()
    has_more = True
    with trio.move_on_after(BODY_TIMEOUT_S) as timeout_scope:
        while has_more:
            message = await receive()
            if message["type"] == "http.disconnect":  # The message is not repeated, so a stream would never end.
                raise RequestRejected(HTTPStatus.BAD_REQUEST, "the connection was closed before the end of the request")
            body += message.get("body", b"")
            has_more = message.get("more_body", False)
            if len(body) > bytes_max:
                raise RequestRejected(
                    HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"the request body exceeds {bytes_max} bytes"
                )
    if timeout_scope.cancelled_caught:
        raise RequestRejected(
            HTTPStatus.REQUEST_TIMEOUT, f"the request body was not received within {BODY_TIMEOUT_S:g} s"
        )
    buffered: list[Message] = [{"type": "http.request", "body": bytes(body), "more_body": False}]

    async def replay() -> Message:
        return buffered.pop() if buffered else await receive()

    return replay


async def send_problem(receive: Receive, send: Send, problem: Problem) -> None:
    """Send a problem document, discarding any unread part of the request body."""
    body = encode_problem(problem)
    headers = [(b"content-type", MEDIA_TYPE.encode()), (b"content-length", str(len(body)).encode())]
    async with trio.open_nursery() as nursery:
        # hypercorn blocks when the queue of an unread body is full, so keep draining it.
        nursery.start_soon(_discard, receive)
        await send({"type": "http.response.start", "status": problem.status, "headers": headers})
        await send({"type": "http.response.body", "body": body})
        nursery.cancel_scope.cancel()


async def _discard(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
