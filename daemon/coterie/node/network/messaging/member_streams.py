"""Bidirectional byte streams between members: `/coterie/stream/1`.

The client's first frame names a service. After that, both sides send their data as frames, and an empty frame ends one
direction. A stream that closes without that frame was aborted.
"""

from collections import Counter
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

import trio

from coterie.node.network.connections.links import Link
from coterie.node.network.connections.reconnect import Reconnector
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.messaging.framing import (
    FrameReader,
    StreamBroken,
    encode_frame,
    reset_stream,
    write,
)
from coterie.node.network.messaging.requests import open_with_request
from coterie.node.network.settings import NetworkSettings
from coterie.node.ports.network import StreamHandler, Unreachable
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

STREAM_PROTOCOL: Final = "/coterie/stream/1"
FRAME_BYTES_MAX: Final = 64 * 1024
STREAMS_PER_PEER_MAX: Final = 32
STALL_S_MAX: Final = 300.0
"""How long a write waits for the other side to read."""
LINGER_S: Final = 60.0
"""How long the client has to finish reading. An earlier reset would discard its unread data."""


class FramedStream(trio.abc.HalfCloseableStream):
    """A trio stream on top of a libp2p stream. Closing it ends the outgoing direction; its creator resets it."""

    def __init__(self, stream: "INetStream") -> None:
        self._stream = stream
        self._reader = FrameReader(stream, FRAME_BYTES_MAX, STALL_S_MAX)
        self._unread = b""
        self._has_sent_eof = self._has_received_eof = False

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        if self._has_sent_eof:
            raise trio.ClosedResourceError("the stream is closed")
        for start in range(0, len(data), FRAME_BYTES_MAX):
            await self._send_frame(bytes(data[start : start + FRAME_BYTES_MAX]))

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def send_eof(self) -> None:
        if not self._has_sent_eof:
            self._has_sent_eof = True
            await self._send_frame(b"")

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if not self._unread and not self._has_received_eof:
            try:
                frame = await self._reader.read_frame()
            except (StreamBroken, BadMessage) as error:
                raise trio.BrokenResourceError(str(error)) from error
            if frame is None:
                raise trio.BrokenResourceError("the other machine aborted the stream")
            self._unread, self._has_received_eof = frame, not frame
        data = self._unread[:max_bytes]
        self._unread = self._unread[len(data) :]
        return data

    async def aclose(self) -> None:
        with suppress(trio.BrokenResourceError):  # closing a broken stream is not an error
            await self.send_eof()

    async def _send_frame(self, data: bytes) -> None:
        try:
            await write(self._stream, encode_frame(data), STALL_S_MAX)
        except StreamBroken as error:
            raise trio.BrokenResourceError(str(error)) from error


class StreamProtocol:
    """The client and server of the stream protocol (ports.network.MemberStreams)."""

    def __init__(
        self,
        settings: NetworkSettings,
        connections: ConnectionTable,
        reconnector: Reconnector,
        is_member: Callable[[PeerId], bool],
    ) -> None:
        self._settings = settings
        self._connections = connections
        self._reconnector = reconnector
        self._is_member = is_member
        self._handlers: dict[bytes, StreamHandler] = {}
        self._serving = Counter[PeerId]()

    def register(self, service: str, handler: StreamHandler) -> None:
        self._handlers[service.encode()] = handler

    @asynccontextmanager
    async def connect(self, peer: PeerId, service: str) -> AsyncGenerator[trio.abc.HalfCloseableStream]:
        async with self._reconnector.connect_on_demand(peer):
            stream = await self._open(peer, encode_frame(service.encode()))
            try:
                yield FramedStream(stream)
            finally:
                await reset_stream(stream)

    def get_relay_limit(self, peer: PeerId) -> str:
        session = self._connections.get_session(peer)
        return session.rank_links()[0].relay_limit if session else ""

    async def _open(self, peer: PeerId, request: bytes) -> "INetStream":
        reason = "not connected"
        session = self._connections.get_session(peer)
        for link in session.rank_links() if session else ():
            try:
                return await open_with_request(link, (STREAM_PROTOCOL,), request, self._settings)
            except StreamBroken as error:
                reason = str(error)
        raise Unreachable(f"{peer}: {reason}")

    async def handle_stream(self, link: Link, stream: "INetStream") -> None:
        """Serve one inbound stream."""
        framed = FramedStream(stream)
        self._serving[link.peer] += 1
        try:
            with trio.fail_after(self._settings.write_timeout_s):
                handler = self._handlers.get(await framed.receive_some())
            if handler and self._is_member(link.peer) and self._serving[link.peer] <= STREAMS_PER_PEER_MAX:
                await handler(link.peer, framed)
                await framed.aclose()
                with trio.move_on_after(LINGER_S):
                    async for _ in framed:
                        pass
                    await FrameReader(stream, 0, LINGER_S).read_frame()
        except (trio.BrokenResourceError, trio.TooSlowError) as error:
            raise StreamBroken(str(error) or "timed out waiting for the service name") from error
        finally:
            self._serving -= Counter([link.peer])
            await reset_stream(stream)
