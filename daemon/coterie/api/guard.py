"""Stands between the socket and the routes: bounds every request, and turns every error into a problem document."""

from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

import structlog
import trio

from coterie.api.answers import Problem
from coterie.api.problems import MEDIA_TYPE, RequestRefused, body_of, problem_of, problem_of_bug
from coterie.system.blame import told_to_user

Message = MutableMapping[str, Any]
Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]

BODY_BYTES_MAX = 4 * 1024 * 1024
BODY_TIMEOUT_S = 10.0
WARNING_HEADER = b"coterie-warning"
"""A warning for the user whatever was asked for, percent-encoded."""

log = structlog.get_logger(__name__)


class Guard:
    """ASGI middleware. A POST to a path in `streamed` reads its body itself, within bounds of its own.

    `large` has the bytes that a body may have at those paths where that is more than BODY_BYTES_MAX.
    What `warning` says stands in a header of each answer.
    """

    def __init__(
        self,
        app: Application,
        streamed: frozenset[str],
        large: Mapping[str, int],
        warning: Callable[[], str] = lambda: "",
    ) -> None:
        self._inner = app
        self._streamed = streamed
        self._large = large
        self._warning = warning

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answers one request."""
        if scope["type"] != "http":
            return  # no websockets, no lifespan: hypercorn closes what is not answered
        response = _Response(send, self._warning())
        try:
            streamed = scope["method"] == "POST" and scope["path"] in self._streamed
            bounded = receive if streamed else await _whole_body(receive, self._bytes_max(scope))
            await self._inner(scope, bounded, response.send)
        except Exception as error:  # noqa: BLE001 - the border between requests: ours go to the log, the user's to the user
            await self._fail(scope, receive, response, error)

    def _bytes_max(self, scope: Scope) -> int:
        return self._large.get(scope["path"], BODY_BYTES_MAX)

    async def _fail(self, scope: Scope, receive: Receive, response: "_Response", error: Exception) -> None:
        problem = _problem_in(error, scope["method"], scope["path"])
        if response.started:
            # Too late for a document. An answer that is left unfinished makes hypercorn break the connection off.
            log.info("stream broken off", path=scope["path"], reason=str(error))
            return
        await send_problem(receive, response.send, problem)


def _problem_in(error: Exception, method: str, path: str) -> Problem:
    """The answer to a request that raised `error`; our own bugs go to the log."""
    told = told_to_user(error)
    if told is None:
        log.error("request failed", method=method, path=path, exc_info=error)
        return problem_of_bug()
    return problem_of(told)


class _Response:
    def __init__(self, send: Send, warning: str) -> None:
        self._send = send
        self._warning = warning
        self.started = False

    async def send(self, message: Message) -> None:
        self.started = True
        if self._warning and message["type"] == "http.response.start":
            message["headers"] = [*message.get("headers", ()), (WARNING_HEADER, quote(self._warning).encode())]
        await self._send(message)


async def _whole_body(receive: Receive, bytes_max: int) -> Receive:
    """Reads the body to its end and returns a `receive` that gives it in one piece, then waits for the end."""
    body = bytearray()
    more = True
    with trio.move_on_after(BODY_TIMEOUT_S) as patience:
        while more:
            message = await receive()
            if message["type"] == "http.disconnect":
                break
            body += message.get("body", b"")
            more = message.get("more_body", False)
            if len(body) > bytes_max:
                raise RequestRefused(
                    HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"the request has more than {bytes_max} bytes"
                )
    if patience.cancelled_caught:
        raise RequestRefused(HTTPStatus.REQUEST_TIMEOUT, f"the request took longer than {BODY_TIMEOUT_S:g} s")
    waiting: list[Message] = [{"type": "http.request", "body": bytes(body), "more_body": False}]

    async def replay() -> Message:
        return waiting.pop() if waiting else await receive()

    return replay


async def send_problem(receive: Receive, send: Send, problem: Problem) -> None:
    """Answers a request with a problem document, whatever is left of its body."""
    body = body_of(problem)
    headers = [(b"content-type", MEDIA_TYPE.encode()), (b"content-length", str(len(body)).encode())]
    async with trio.open_nursery() as nursery:
        # hypercorn waits for room in the queue of a body that nobody reads: keep it empty.
        nursery.start_soon(_discard, receive)
        await send({"type": "http.response.start", "status": problem.status, "headers": headers})
        await send({"type": "http.response.body", "body": body})
        nursery.cancel_scope.cancel()


async def _discard(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
