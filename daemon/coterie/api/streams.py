"""Answers without a known end: server-sent events, and logs that grow.

The source is opened, read and closed in one task, since it may hold a nursery of its own.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final

import trio
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send

from coterie.peer.serving import closing

Source = Callable[[], AbstractAsyncContextManager[AsyncIterator[bytes]]]

EVENT_STREAM: Final = "text/event-stream"
HEARTBEAT_S: Final = 15.0
"""Clients take a stream of events for dead that is silent for three times as long."""
HEARTBEAT: Final = b": still here\n\n"


class StreamResponse(Response):
    """Sends what `source` yields until it ends or the client leaves; between events also signs of life.

    An error of the source before its first chunk becomes a problem document; a later one breaks the stream off.
    """

    def __init__(self, source: Source, media_type: str, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(media_type=media_type, headers=headers)
        del self.headers["content-length"]
        self._source = source

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answers one request."""
        body = _Body(send, self._start)
        async with trio.open_nursery() as nursery:
            gone = partial(_cancel_when_gone, receive, nursery.cancel_scope)
            nursery.start_soon(gone)
            if self.media_type == EVENT_STREAM:
                nursery.start_soon(body.stay_alive)
            async with self._source() as source, closing(source) as chunks:
                async for chunk in chunks:
                    await body.send(chunk)
            nursery.cancel_scope.cancel()
        await body.end()

    def _start(self) -> Message:
        """Starts the response, with headers that the source may have set as it was opened."""
        return {"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers}


class _Body:
    """The body of one answer; its head goes out with the first chunk."""

    def __init__(self, send: Send, start: Callable[[], Message]) -> None:
        self._send = send
        self._start = start
        self._started = False
        self._sending = trio.Lock()
        self._sent_at = trio.current_time()

    async def send(self, chunk: bytes) -> None:
        """Sends a chunk."""
        async with self._sending:
            await self._begin()
            await self._send({"type": "http.response.body", "body": chunk, "more_body": True})
            self._sent_at = trio.current_time()

    async def stay_alive(self) -> None:
        """Sends a comment whenever HEARTBEAT_S have passed since the last chunk, whatever its source is busy with."""
        while True:
            await trio.sleep_until(self._sent_at + HEARTBEAT_S)
            if not self._started:
                self._sent_at = trio.current_time()
            elif trio.current_time() >= self._sent_at + HEARTBEAT_S:
                await self.send(HEARTBEAT)

    async def end(self) -> None:
        """Ends the response."""
        await self._begin()
        await self._send({"type": "http.response.body", "body": b""})

    async def _begin(self) -> None:
        if not self._started:
            await self._send(self._start())
            self._started = True


async def _cancel_when_gone(receive: Receive, scope: trio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()
