"""A request with a streamed response: `/coterie/fetch/2`.

The client sends the request as one frame. The server responds with frames whose first byte gives their kind:

- 0 (chunk): part of the response. An empty chunk is a keepalive.
- 1 (end): the response is complete. The payload is its length in bytes, as a big-endian 8-byte integer.
- 2 (error): the response has failed. The payload is the reason, in UTF-8.
- 3 (compressed): part of the response, as one zstd frame.

After an end or error frame, the client may send another request. `/coterie/fetch/1` allows neither that nor kind 3.

A stream that closes without an end or error frame was aborted, and its data is incomplete. The server also aborts if
the window stays full for `write_timeout_s`.
"""

from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from sys import maxsize
from typing import TYPE_CHECKING, Final

import trio

from coterie.node.network.connections.links import Link, Route
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.messaging.compression import CONTENT_BYTES_MAX, BatchCodec
from coterie.node.network.messaging.framing import (
    LENGTH_BYTES,
    FrameReader,
    StreamBroken,
    StreamTimeout,
    close_stream,
    encode_frame,
    get_send_window,
    reset_stream,
    write,
)
from coterie.node.network.messaging.requests import open_with_request, write_or_reset
from coterie.node.network.messaging.stream_pool import IDLE_S_MAX, RequestStream
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.throttling import LeakyBucket
from coterie.node.ports.network import Serve, Unreachable
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

FETCH_PROTOCOL: Final = "/coterie/fetch/2"
UNCOMPRESSED_FETCH_PROTOCOL: Final = "/coterie/fetch/1"
"""The only version that releases before 0.8.0 have."""
FETCH_PROTOCOLS: Final = (FETCH_PROTOCOL, UNCOMPRESSED_FETCH_PROTOCOL)
CHUNK, END, ERROR, COMPRESSED = b"\0", b"\1", b"\2", b"\3"
ERROR_BYTES_MAX: Final = 1024
BATCH_BYTES: Final = CONTENT_BYTES_MAX
"""How much is queued at once. Each write and read takes several event loop iterations, whatever its size."""
BATCHES_QUEUED_MAX: Final = 2
READ_BYTES: Final = 1024 * 1024
LINK_WAIT_S_MAX: Final = 30.0
LINK_POLL_S: Final = 0.1
LINGER_S: Final = 60.0
"""How long the client has to finish reading. An earlier reset would discard its unread data."""


def encode_record(kind: bytes, data: bytes = b"") -> bytes:
    """Encode one frame of a response."""
    return encode_frame(kind + data)


def encode_length(length: int) -> bytes:
    """Encode the response length for the end frame."""
    return length.to_bytes(8, "big")


class _Pacer:
    """Limits the combined rate of the responses in one direction."""

    def __init__(self, settings: NetworkSettings) -> None:
        rate = settings.transfer_bytes_per_s_max
        self._bucket = LeakyBucket(rate, BATCH_BYTES) if rate else None
        self.batch_bytes = settings.chunk_bytes_max if rate else BATCH_BYTES
        """Paced batches are small, so that no response waits for its turn until the other side times out."""
        self.read_bytes = settings.chunk_bytes_max if rate else READ_BYTES

    async def wait(self, size: int) -> None:
        if self._bucket is not None:
            await trio.sleep(self._bucket.spend(size, trio.current_time()))


class FetchProtocol:
    """The client and server of the fetch protocol, used for blobs and logs."""

    def __init__(
        self,
        settings: NetworkSettings,
        connections: ConnectionTable,
        serve: Serve,
        is_member: Callable[[PeerId], bool],
        counters: LiveCounters,
    ) -> None:
        self._settings = settings
        self._connections = connections
        self._serve = serve
        self._is_member = is_member
        self._counters = counters
        self._serving = Counter[PeerId]()
        self._uploads, self._downloads = _Pacer(settings), _Pacer(settings)
        self._codec = BatchCodec()

    @asynccontextmanager
    async def fetch(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        """Yield the chunks of the response from `peer`. Unreachable may also be raised during iteration."""
        if len(request) > self._settings.request_bytes_max:
            raise ValueError(f"the request has {len(request)} bytes; the limit is {self._settings.request_bytes_max}")
        link, sent = await self._send_request(peer, encode_frame(request))
        response = _FetchResponse(self._settings, self._counters, self._downloads, self._codec, link, sent.reader)
        link.fetching = True
        try:
            self._counters.fetches_made += 1
            yield response
        finally:
            link.fetching = False
            if not response.complete:
                await reset_stream(sent.stream)
            elif link.route is Route.DIRECT and sent.stream.get_protocol() == FETCH_PROTOCOL:
                await link.fetch_streams.put(sent)
            else:  # a circuit is replaced only once it has no streams
                await close_stream(sent.stream)

    async def _send_request(self, peer: PeerId, request: bytes) -> tuple[Link, RequestStream]:
        reason = "not connected"
        for link in await self._wait_for_links(peer):
            try:
                return link, await self._send_on_link(link, request)
            except StreamBroken as error:
                reason = str(error)
        raise Unreachable(f"{peer}: {reason}")

    async def _send_on_link(self, link: Link, request: bytes) -> RequestStream:
        if (idle := await link.fetch_streams.take()) is not None:
            await write_or_reset(idle.stream, request, self._settings.write_timeout_s)
            return idle
        requested_at = trio.current_time()
        stream = await open_with_request(link, FETCH_PROTOCOLS, request, self._settings)
        reader = FrameReader(stream, BATCH_BYTES + 1, self._settings.write_timeout_s, self._downloads.read_bytes)
        return RequestStream(stream, reader, requested_at)

    async def _wait_for_links(self, peer: PeerId) -> list[Link]:
        """Wait until the best connection can accept a fetch, then return all connections, best first."""
        with trio.move_on_after(LINK_WAIT_S_MAX):
            while session := self._connections.get_session(peer):
                links = session.rank_links()
                if links[0].accepts_fetch:
                    return links
                await trio.sleep(LINK_POLL_S)
        return []

    async def handle_stream(self, link: Link, stream: "INetStream") -> None:
        """Serve one inbound stream."""
        reader = FrameReader(stream, self._settings.request_bytes_max, self._settings.write_timeout_s)
        try:
            with trio.fail_after(self._settings.write_timeout_s):
                request = await reader.read_frame()
            if request is None:
                raise StreamBroken("no request received")
            while request is not None:
                await self._respond(link, stream, request)
                request = await _wait_for_next_request(stream, reader)
            await close_stream(stream)
            with trio.move_on_after(LINGER_S):
                await reader.read_frame()
        except trio.TooSlowError:
            raise StreamBroken("timed out waiting for the request") from None
        finally:
            await reset_stream(stream)

    async def _respond(self, link: Link, stream: "INetStream", request: bytes) -> None:
        if reason := self._get_rejection_reason(link.peer):
            self._counters.dropped[f"fetch: {reason}"] += 1
            await write(stream, _encode_error(reason), self._settings.write_timeout_s)
            return
        self._serving[link.peer] += 1
        try:
            await self._serve_request(link, stream, request)
        finally:
            self._serving -= Counter([link.peer])

    def _get_rejection_reason(self, peer: PeerId) -> str:
        if not self._is_member(peer):
            return "not a member"
        if self._serving[peer] >= self._settings.fetches_per_peer_max:
            return "too many fetches at once"
        return ""

    async def _serve_request(self, link: Link, stream: "INetStream", request: bytes) -> None:
        """Serve a request. One task reads the response, which may be slow, while another writes data and keepalives."""
        send, receive = trio.open_memory_channel[bytes](BATCHES_QUEUED_MAX)
        failure: StreamBroken | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._read_response, link, request, send, stream.get_protocol() == FETCH_PROTOCOL)
            try:
                await self._write_response(stream, receive)
            except StreamBroken as error:
                failure = error
                nursery.cancel_scope.cancel()
        if failure:
            raise failure
        self._counters.fetches_served += 1

    async def _read_response(
        self, link: Link, request: bytes, send: "trio.MemorySendChannel[bytes]", may_compress: bool
    ) -> None:
        sent_bytes = 0
        response_bytes_max = self._settings.limited_response_bytes_max if link.route is Route.LIMITED else maxsize
        async with send:
            try:
                async with self._serve(link.peer, request) as chunks:
                    async for data in chunks:
                        chunk = memoryview(data)[: response_bytes_max - sent_bytes]
                        for start in range(0, len(chunk), self._uploads.batch_bytes):
                            batch = self._encode_batch(chunk[start : start + self._uploads.batch_bytes], may_compress)
                            await self._uploads.wait(len(batch))
                            await send.send(batch)
                        sent_bytes += len(chunk)
                        if len(chunk) < len(data):
                            raise BadMessage(f"the response exceeds the relay's data limit{link.describe_limit()}")
            except BadMessage as error:
                await send.send(_encode_error(str(error)))
            else:
                await send.send(encode_record(END, encode_length(sent_bytes)))

    def _encode_batch(self, data: memoryview, may_compress: bool) -> bytes:
        if may_compress and (compressed := self._codec.compress(data)):
            return encode_record(COMPRESSED, compressed)
        return _encode_chunks(data, self._settings.chunk_bytes_max)

    async def _write_response(self, stream: "INetStream", receive: "trio.MemoryReceiveChannel[bytes]") -> None:
        async with receive:
            while True:
                record = encode_record(CHUNK)
                with trio.move_on_after(self._settings.keepalive_s):
                    try:
                        record = await receive.receive()
                    except trio.EndOfChannel:
                        return
                data = _append_queued(record, receive, get_send_window(stream))
                await write(stream, data, self._settings.write_timeout_s)
                self._counters.fetch_bytes_out += len(data)


async def _wait_for_next_request(stream: "INetStream", reader: FrameReader) -> bytes | None:
    if stream.get_protocol() == FETCH_PROTOCOL:
        with trio.move_on_after(IDLE_S_MAX):
            return await reader.read_frame()
    return None


def _append_queued(first: bytes, queued: "trio.MemoryReceiveChannel[bytes]", window_bytes: int) -> bytes:
    """Return `first` and the queued batches that fit in the window.

    On a slow link the rest stays queued, so that the handler, which reports the progress, advances in small steps.
    """
    batches = [first]
    while sum(map(len, batches)) + BATCH_BYTES <= window_bytes and queued.statistics().current_buffer_used:
        batches.append(queued.receive_nowait())
    return b"".join(batches)


def _encode_chunks(data: memoryview, chunk_bytes_max: int) -> bytes:
    """Encode consecutive frames as `encode_record` does, but copy the data only once."""
    parts = list[bytes | memoryview]()
    for start in range(0, len(data), chunk_bytes_max):
        chunk = data[start : start + chunk_bytes_max]
        parts += (len(CHUNK) + len(chunk)).to_bytes(LENGTH_BYTES, "big"), CHUNK, chunk
    return b"".join(parts)


def _encode_error(reason: str) -> bytes:
    return encode_record(ERROR, reason.encode()[:ERROR_BYTES_MAX])


class _FetchResponse(AsyncIterator[bytes]):
    """The client's iterator over the response chunks."""

    def __init__(
        self,
        settings: NetworkSettings,
        counters: LiveCounters,
        pacer: _Pacer,
        codec: BatchCodec,
        link: Link,
        reader: FrameReader,
    ) -> None:
        self._idle_timeout_s = settings.fetch_idle_timeout_s
        self._reader = reader
        self._codec = codec
        self._pacer = pacer
        self._counters = counters
        self._link = link
        self._received_bytes = 0
        self.complete = False

    def __aiter__(self) -> "_FetchResponse":
        return self

    async def __anext__(self) -> bytes:
        if self.complete:
            raise StopAsyncIteration
        while not (data := await self._read_chunks()):
            if self.complete:
                raise StopAsyncIteration
        self._received_bytes += len(data)
        return data

    async def _read_chunks(self) -> bytes:
        """Return all chunks that have arrived, or wait for one. A keepalive and the end have no data."""
        if data := self._reader.take_frames(CHUNK):
            self._counters.fetch_bytes_in += len(data)
            await self._pacer.wait(len(data))
            return data
        record = await self._read_record()
        kind = record[:1]
        data = record[1:]
        if kind == CHUNK:
            await self._pacer.wait(len(data))
            return data
        if kind == COMPRESSED:
            await self._pacer.wait(len(data))
            return await self._decompress(data)
        if kind == END and data == encode_length(self._received_bytes):
            self.complete = True
            return b""
        if kind == ERROR:
            self.complete = True
            raise Unreachable(f"{self._link.peer} rejected the request: {data.decode(errors='replace')}")
        raise Unreachable(f"{self._link.peer} sent an invalid response")

    async def _decompress(self, data: bytes) -> bytes:
        await trio.lowlevel.checkpoint()  # one read can contain thousands of batches
        try:
            return self._codec.decompress_untrusted(data)
        except BadMessage as error:
            raise Unreachable(f"{self._link.peer} sent an invalid response: {error}") from error

    async def _read_record(self) -> bytes:
        try:
            record = await self._reader.read_frame(self._idle_timeout_s)
        except StreamTimeout:
            raise Unreachable(f"timed out waiting for {self._link.peer}") from None
        except (StreamBroken, BadMessage) as error:
            raise Unreachable(
                f"{self._link.peer} aborted the response: {error}{self._link.describe_limit()}"
            ) from error
        if record is None:
            raise Unreachable(f"{self._link.peer} aborted the response{self._link.describe_limit()}")
        self._counters.fetch_bytes_in += len(record)
        return record
