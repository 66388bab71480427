"""Streaming responses of unknown length, such as server-sent events and growing logs.

The source is opened, read and closed in a single task, because it may contain a nursery.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final

import trio
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send

from coterie.node.transfer.fetch_server import closing

StreamSource = Callable[[], AbstractAsyncContextManager[AsyncIterator[bytes]]]

EVENT_STREAM: Final = "text/event-stream"
HEARTBEAT_S: Final = 15.0
"""The heartbeat interval. Clients consider an event stream dead after three intervals without data."""
HEARTBEAT: Final = b": still here\n\n"


class StreamResponse(Response):
    """Streams the chunks of `source` until it ends or the client disconnects. Event streams also get heartbeats.

    An error before the first chunk becomes a problem document. A later error aborts the stream.
    """

    def __init__(self, source: StreamSource, media_type: str, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(media_type=media_type, headers=headers)
        del self.headers["content-length"]
        self._source = source

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        body = _BodySender(send, self._build_start_message)
        async with trio.open_nursery() as nursery:
            watch_disconnect = partial(_cancel_on_disconnect, receive, nursery.cancel_scope)
            nursery.start_soon(watch_disconnect)
            if self.media_type == EVENT_STREAM:
                nursery.start_soon(body.send_heartbeats)
            async with self._source() as source, closing(source) as chunks:
                async for chunk in chunks:
                    await body.send(chunk)
            nursery.cancel_scope.cancel()
        await body.end()

    def _build_start_message(self) -> Message:
        """Return the response's start message, including any headers that the source set when it was opened."""
        return {"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers}


class _BodySender:
    """Sends the body of one response. The status and headers are sent with the first chunk."""

    def __init__(self, send: Send, start: Callable[[], Message]) -> None:
        self._send = send
        self._start = start
        self._started = False
        self._send_lock = trio.Lock()
        self._sent_at = trio.current_time()

    async def send(self, chunk: bytes) -> None:
        async with self._send_lock:
            await self._ensure_started()
            await self._send({"type": "http.response.body", "body": chunk, "more_body": True})
            self._sent_at = trio.current_time()

    async def send_heartbeats(self) -> None:
        """Send an SSE comment whenever no chunk has been sent for HEARTBEAT_S, even while the source is busy."""
        while True:
            await trio.sleep_until(self._sent_at + HEARTBEAT_S)
            if not self._started:
                self._sent_at = trio.current_time()
            elif trio.current_time() >= self._sent_at + HEARTBEAT_S:
                await self.send(HEARTBEAT)

    async def end(self) -> None:
        await self._ensure_started()
        await self._send({"type": "http.response.body", "body": b""})

    async def _ensure_started(self) -> None:
        if not self._started:
            await self._send(self._start())
            self._started = True


async def _cancel_on_disconnect(receive: Receive, scope: trio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()
