"""A minimal HTTP server on a free loopback port, with responses scripted by the test."""

import ssl
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, cast

import anyio
import h11
from anyio.abc import ByteStream
from anyio.streams.tls import TLSListener


@dataclass
class HttpRequest:
    """A received request. Header names are lowercase."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes


@dataclass
class Reply:
    """A chunked response. If `is_truncated` is set, the terminating chunk is omitted."""

    status: int = 200
    headers: dict[str, str] = field(default_factory=dict[str, str])
    chunks: tuple[bytes, ...] = ()
    is_truncated: bool = False


@dataclass
class FakeWebServer:
    """Records requests and responds with the result of `handler`."""

    handler: Callable[[HttpRequest], Reply]
    requests: list[HttpRequest] = field(default_factory=list[HttpRequest])
    url: str = ""

    async def serve(self, stream: ByteStream) -> None:
        async with stream:
            connection = h11.Connection(h11.SERVER)
            request = await _read_request(connection, stream)
            if request is None:
                return
            self.requests.append(request)
            reply = self.handler(request)
            headers = {"Transfer-Encoding": "chunked", "Connection": "close", **reply.headers}
            await stream.send(
                _serialize(connection, h11.Response(status_code=reply.status, headers=list(headers.items())))
            )
            if request.method == "HEAD":
                return
            for chunk in reply.chunks:
                await stream.send(_serialize(connection, h11.Data(data=chunk)))
            if not reply.is_truncated:
                await stream.send(_serialize(connection, h11.EndOfMessage()))


async def _read_request(connection: h11.Connection, stream: ByteStream) -> HttpRequest | None:
    head: h11.Request | None = None
    body = b""
    while True:
        event = connection.next_event()
        if event is h11.NEED_DATA:
            try:
                connection.receive_data(await stream.receive())
            except (anyio.EndOfStream, anyio.BrokenResourceError):
                return None
        elif isinstance(event, h11.Request):
            head = event
        elif isinstance(event, h11.Data):
            body += bytes(event.data)
        else:
            break
    if head is None:
        return None
    headers = {bytes(name).decode().lower(): bytes(value).decode() for name, value in head.headers}
    return HttpRequest(bytes(head.method).decode(), bytes(head.target).decode(), headers, body)


def _serialize(connection: h11.Connection, event: Any) -> bytes:
    return bytes(cast(Any, connection).send(event) or b"")


@asynccontextmanager
async def serve_fake_web(
    handler: Callable[[HttpRequest], Reply], tls: ssl.SSLContext | None = None, host: str = "127.0.0.1"
) -> AsyncGenerator[FakeWebServer]:
    """Run the server within the context, over HTTPS if `tls` is given."""
    web = FakeWebServer(handler)
    async with await anyio.create_tcp_listener(local_host=host) as listener, anyio.create_task_group() as tasks:
        port = listener.extra(anyio.abc.SocketAttribute.local_port)
        url_host = f"[{host}]" if ":" in host else host
        web.url = f"{'https' if tls else 'http'}://{url_host}:{port}"
        server_listener = TLSListener(listener, tls, standard_compatible=False) if tls else listener
        tasks.start_soon(server_listener.serve, web.serve)
        yield web
        tasks.cancel_scope.cancel()
