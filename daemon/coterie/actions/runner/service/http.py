"""A small HTTP/1.1 server based on h11. Request bodies are streamed, and a response body can be part of a file."""

import json
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, cast
from urllib.parse import parse_qsl, unquote, urlsplit

import h11
import trio

CHUNK_BYTES: Final = 256 * 1024
BODY_BYTES_MAX: Final = 1024 * 1024
IDLE_S_MAX: Final = 300.0
UNTRUSTED_CONNECTIONS_MAX: Final = 64
UNTRUSTED_CONNECTION_S_MAX: Final = 30.0
JOB_CONNECTIONS_MAX: Final = 128
"""The limit for each port or socket that a job is given. Each connection uses one of the daemon's descriptors."""
KEPT_ALIVE_MAX: Final = 8
"""While a job has more connections to one server, each is closed after its response."""


class ToolkitHttpError(Exception):
    """An error response. The toolkit displays the message, which is sent as `msg`."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status, self.code = status, code


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An HTTP request. `body` can be read only once. Header names are in lower case."""

    method: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: AsyncIterator[bytes]
    raw_query: str = ""

    def with_query(self, raw_query: str) -> "HttpRequest":
        return replace(self, query=dict(parse_qsl(raw_query, keep_blank_values=True)), raw_query=raw_query)

    async def read_body(self, bytes_max: int = BODY_BYTES_MAX) -> bytes:
        """Read the whole body. Raise ToolkitHttpError if it exceeds `bytes_max`."""
        data = bytearray()
        async for chunk in self.body:
            data += chunk
            if len(data) > bytes_max:
                raise ToolkitHttpError(413, "resource_exhausted", f"the request body exceeds {bytes_max} bytes")
        return bytes(data)

    async def read_json(self) -> dict[str, Any]:
        """Parse the body as a JSON object, allowing unknown keys. Raise ToolkitHttpError if it is invalid."""
        try:
            value: object = json.loads(await self.read_body() or b"{}")
        except (ValueError, RecursionError) as error:
            raise ToolkitHttpError(400, "malformed", f"the request body is not valid JSON: {error}") from None
        if not isinstance(value, dict):
            raise ToolkitHttpError(400, "malformed", "the request body is not a JSON object")
        return cast("dict[str, Any]", value)


@dataclass(frozen=True, slots=True)
class FilePart:
    """The `length` bytes of a file that begin at offset `start`."""

    path: Path
    start: int
    length: int


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response. The body is bytes, part of a file, or a stream that raises ConnectionError if it fails.

    `on_close` is called once the response has been sent or abandoned.
    """

    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict[str, str])
    body: bytes | FilePart | AsyncIterator[bytes] = b""
    on_close: Callable[[], None] = lambda: None


RequestHandler = Callable[[HttpRequest], Awaitable[Response]]


def build_json_response(value: object, status: int = 200) -> Response:
    return Response(status, {"content-type": "application/json"}, json.dumps(value).encode())


@dataclass(slots=True)
class _LimitedListener(trio.abc.Listener[trio.SocketStream]):
    """Acquires one of `slots` for each connection before it accepts it."""

    listener: trio.SocketListener
    slots: trio.Semaphore

    async def accept(self) -> trio.SocketStream:
        await self.slots.acquire()
        try:
            return await self.listener.accept()
        except BaseException:
            self.slots.release()
            raise

    async def aclose(self) -> None:
        await self.listener.aclose()


async def serve_job(listener: trio.SocketListener, serve: Callable[[trio.SocketStream], Awaitable[None]]) -> None:
    """Serve a job's connections until cancelled. Those beyond JOB_CONNECTIONS_MAX wait in the kernel's backlog."""
    slots = trio.Semaphore(JOB_CONNECTIONS_MAX)

    async def serve_and_release(stream: trio.SocketStream) -> None:
        try:
            await serve(stream)
        finally:
            slots.release()

    await trio.serve_listeners(serve_and_release, [_LimitedListener(listener, slots)])


@dataclass(slots=True)
class JobConnections:
    """The connections of one job to one server.

    Their number is limited, so the idle connections of a client's pool could otherwise block its waiting ones.
    """

    _count: int = 0

    async def serve(self, stream: trio.abc.Stream, handler: RequestHandler) -> None:
        self._count += 1
        try:
            await serve_connection(stream, handler, lambda: self._count <= KEPT_ALIVE_MAX)
        finally:
            self._count -= 1


async def serve_untrusted(
    listeners: list[trio.SocketListener],
    handler: RequestHandler,
    wrap_stream: Callable[[trio.SocketStream], trio.abc.Stream | None] = lambda stream: stream,
) -> None:
    """Serve untrusted clients until cancelled, limiting the number and duration of connections.

    At the limit, a new connection displaces the oldest one that has sent no request, or else the oldest of all. Idle or
    slow clients therefore cannot lock others out. `wrap_stream` adds TLS. If it returns None, the connection is closed.
    """
    has_request: dict[trio.CancelScope, bool] = {}  # by connection, oldest first

    async def serve(stream: trio.SocketStream) -> None:
        wrapped = wrap_stream(stream)
        if wrapped is None:
            await trio.aclose_forcefully(stream)
            return
        if len(has_request) >= UNTRUSTED_CONNECTIONS_MAX:
            displaced = min(has_request, key=has_request.__getitem__)
            displaced.cancel()
            del has_request[displaced]

        async def handle(request: HttpRequest) -> Response:
            if scope in has_request:
                has_request[scope] = True
            return await handler(request)

        with trio.move_on_after(UNTRUSTED_CONNECTION_S_MAX) as scope:
            has_request[scope] = False
            try:
                await serve_connection(wrapped, handle)
            finally:
                has_request.pop(scope, None)

    await trio.serve_listeners(serve, listeners)


async def serve_connection(
    stream: trio.abc.Stream, handler: RequestHandler, keeps_alive: Callable[[], bool] = lambda: True
) -> None:
    """Serve the requests of one connection until the client closes it or violates the protocol.

    Invalid input closes only this connection.
    """
    connection = h11.Connection(h11.SERVER)
    async with stream:
        try:
            while True:
                with trio.fail_after(IDLE_S_MAX):
                    event = await _receive_event(connection, stream)
                if not isinstance(event, h11.Request):
                    return
                await _handle_request(connection, stream, event, handler, keeps_alive)
                if connection.our_state is not h11.DONE or connection.their_state is not h11.DONE:
                    return
                connection.start_next_cycle()
        except (h11.RemoteProtocolError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError):
            return
        except ConnectionError:  # the client notices that the response is incomplete
            return
        except Exception:  # noqa: BLE001  # a handler bug must not let a client crash the daemon
            import structlog  # lazy: the import takes longer than many jobs

            structlog.get_logger(__name__).exception("connection handler failed")


async def _receive_event(connection: h11.Connection, stream: trio.abc.Stream) -> object:
    while True:
        event = connection.next_event()
        if event is not h11.NEED_DATA:
            return event
        if connection.they_are_waiting_for_100_continue:
            await _send(connection, stream, h11.InformationalResponse(status_code=100, headers=[]))
        connection.receive_data(bytes(await stream.receive_some(CHUNK_BYTES)))


async def _iter_body(connection: h11.Connection, stream: trio.abc.Stream) -> AsyncIterator[bytes]:
    while isinstance(event := await _receive_event(connection, stream), h11.Data):
        yield bytes(event.data)


async def _handle_request(
    connection: h11.Connection,
    stream: trio.abc.Stream,
    event: h11.Request,
    handler: RequestHandler,
    keeps_alive: Callable[[], bool],
) -> None:
    try:
        target = urlsplit(event.target.decode("ascii", "replace"))
    except ValueError as error:
        raise h11.RemoteProtocolError(f"invalid request target: {error}") from None
    headers = {name.decode("ascii").lower(): value.decode("latin-1") for name, value in event.headers}
    body = _iter_body(connection, stream)
    request = HttpRequest(event.method.decode("ascii"), unquote(target.path), {}, headers, body).with_query(
        target.query
    )
    try:
        response = await handler(request)
    except ToolkitHttpError as error:
        response = build_json_response({"code": error.code, "msg": str(error)}, error.status)
    try:
        async for _ in body:  # drain the unread body
            pass
        if not keeps_alive():
            response = replace(response, headers={**response.headers, "connection": "close"})
        await _send_response(connection, stream, request, response)
    finally:
        response.on_close()


async def _send_response(
    connection: h11.Connection, stream: trio.abc.Stream, request: HttpRequest, response: Response
) -> None:
    head = dict(response.headers)
    if isinstance(response.body, bytes | FilePart):
        length = response.body.length if isinstance(response.body, FilePart) else len(response.body)
        head.setdefault("content-length", str(length))
    await _send(connection, stream, h11.Response(status_code=response.status, headers=list(head.items())))
    if request.method != "HEAD":
        await _send_body(connection, stream, response.body)
    await _send(connection, stream, h11.EndOfMessage())


async def _send_body(
    connection: h11.Connection, stream: trio.abc.Stream, body: bytes | FilePart | AsyncIterator[bytes]
) -> None:
    if isinstance(body, bytes):
        for offset in range(0, len(body), CHUNK_BYTES):  # h11 copies what it sends
            await _send(connection, stream, h11.Data(data=body[offset : offset + CHUNK_BYTES]))
        return
    if not isinstance(body, FilePart):
        async for chunk in body:
            await _send(connection, stream, h11.Data(data=chunk))
        return
    file = os.open(body.path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        offset, end = body.start, body.start + body.length
        while offset < end:
            chunk = os.pread(file, min(CHUNK_BYTES, end - offset), offset)
            if not chunk:
                raise trio.BrokenResourceError("the file was truncated while it was being sent")
            await _send(connection, stream, h11.Data(data=chunk))
            offset += len(chunk)
    finally:
        os.close(file)


async def _send(connection: h11.Connection, stream: trio.abc.Stream, event: Any) -> None:
    data = cast("bytes | None", connection.send(event))
    if data:
        await stream.send_all(data)
