"""Frames between two peers: `/coterie/frames/1`, with one long-lived stream in each direction.

Outbound, one writer per peer takes frames from a bounded queue and batches small ones. It opens its stream for the
first frame and again after a failure. Delivery is at most once: frames in flight when a stream breaks may be lost but
are never duplicated. When a better route appears, such as a direct connection, the writer closes the stream, waits for
the peer to read it fully and continues on the new connection. Frames therefore stay in order unless a connection is
lost.

Inbound, a frame is read only after the previous one has been delivered, so a full inbox applies backpressure to the
sender. The only buffer is the muxer's enforced window of 256 KiB to 1 MiB per stream (see `muxer`); another queue would
only raise that bound. The sender's muxer gives up after five seconds without progress, drops the frames in flight and
opens a new stream.
"""

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import structlog
import trio

from coterie.node.network.connections.links import Link, PeerSession, rank_link
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.messaging.framing import (
    FrameReader,
    StreamBroken,
    close_stream,
    encode_frame,
    is_closed,
    open_stream,
    reset_stream,
    write,
)
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie.node.ports.network import Deliver
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import FrameReceived

if TYPE_CHECKING:
    from collections.abc import Callable

    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

FRAMES_PROTOCOL: Final = "/coterie/frames/1"
BATCH_BYTES_MAX: Final = 60 * 1024
"""The size up to which small frames are batched, to fit one muxer frame and one Noise record."""

OPEN_ATTEMPTS_MAX: Final = 3
"""The number of attempts per connection to open a stream before the frames are dropped."""


class _EndOfStream(bytes):
    """In a queue, it makes the writer close its stream, and wait until the peer has read it."""


@dataclass(frozen=True, slots=True)
class _FrameStream:
    """An outbound frame stream and its connection."""

    link: Link
    stream: "INetStream"


class FrameProtocol:
    """Sends and receives frames."""

    def __init__(
        self,
        settings: NetworkSettings,
        connections: ConnectionTable,
        deliver: Deliver,
        is_member: "Callable[[PeerId], bool]",
        counters: LiveCounters,
    ) -> None:
        self._settings = settings
        self._connections = connections
        self._deliver = deliver
        self._is_member = is_member
        self._counters = counters
        self._unwritten = 0
        self.idle = trio.Event()
        self.idle.set()

    def post(self, peer: PeerId, data: bytes) -> bool:
        """Queue a frame. Return False if the peer is not connected or its queue is full."""
        self._require_size(data)
        session = self._connections.get_session(peer)
        if session is None:
            return False
        try:
            session.outbox.send_nowait(data)
        except trio.WouldBlock:
            self._counters.dropped["frame queue full"] += 1
            return False
        self._count_queued(1)
        return True

    async def send(self, peer: PeerId, data: bytes) -> bool:
        """Queue a frame, waiting up to `send_timeout_s` for space in the queue."""
        self._require_size(data)
        session = self._connections.get_session(peer)
        if session is None:
            await trio.lowlevel.checkpoint()
            return False
        try:
            with trio.fail_after(self._settings.send_timeout_s):
                await session.outbox.send(data)
        except (trio.TooSlowError, trio.ClosedResourceError, trio.BrokenResourceError):
            self._counters.dropped["frame queue full"] += 1
            return False
        self._count_queued(1)
        return True

    async def flush(self) -> None:
        """Wait until each peer has read its frames. It discards what is unread when the connection is aborted."""
        for session in self._connections:
            self.post(session.peer, _EndOfStream())
        await self.idle.wait()

    async def send_on_each(self, peer: PeerId, data: bytes) -> None:
        """Send a frame on a new stream on every connection to `peer`. Do nothing if there is only one connection."""
        self._require_size(data)
        session = self._connections.get_session(peer)
        links = [] if session is None else list(session.links)
        for link in links if len(links) > 1 else ():
            stream: INetStream | None = None
            try:
                stream = await open_stream(link.connection, FRAMES_PROTOCOL, self._settings.stream_open_timeout_s)
                await write(stream, encode_frame(data), self._settings.write_timeout_s)
                await self._close_gracefully(stream)
            except StreamBroken as error:
                log.debug("cannot send a frame on this connection", peer=peer, reason=str(error))
                await reset_stream(stream)

    async def write_all(self, session: PeerSession) -> None:
        """Write the queued frames until the session closes."""
        current: _FrameStream | None = None
        try:
            while not session.closed.is_set():
                try:
                    first = await session.queued.receive()
                except trio.EndOfChannel:
                    return
                frames = _collect_batch(first, session.queued)
                try:
                    if data := [frame for frame in frames if not isinstance(frame, _EndOfStream)]:
                        current = await self._write(session, current, data)
                    if len(data) < len(frames) and current is not None:
                        await self._close_gracefully(current.stream)
                        current = None
                finally:
                    self._count_queued(-len(frames))
        finally:
            self._count_queued(-session.queued.statistics().current_buffer_used)
            session.queued.close()
            await reset_stream(current.stream if current else None)

    async def _write(
        self, session: PeerSession, current: _FrameStream | None, frames: list[bytes]
    ) -> _FrameStream | None:
        """Write `frames` and return the stream to reuse, or None if it broke and the frames were lost."""
        try:
            if current is not None and (is_closed(current.stream) or _has_better_link(current.link, session)):
                await self._close_gracefully(current.stream)
                current = None
            current = current or await self._open(session)
            await write(current.stream, b"".join(map(encode_frame, frames)), self._settings.write_timeout_s)
        except StreamBroken as error:
            log.debug("frames lost", peer=session.peer, count=len(frames), reason=str(error))
            self._counters.dropped["frame not sent"] += len(frames)
            await reset_stream(current.stream if current else None)
            return None
        self._counters.frames_out += len(frames)
        self._counters.frame_bytes_out += sum(map(len, frames))
        return current

    async def _close_gracefully(self, stream: "INetStream") -> None:
        """Close the stream and wait until the peer has read or lost all of its data."""
        if not is_closed(stream):
            await close_stream(stream)
            with trio.move_on_after(self._settings.write_timeout_s), suppress(Exception):
                await stream.read(1)  # The peer only ever sends EOF on this stream.
        await reset_stream(stream)

    async def _open(self, session: PeerSession) -> _FrameStream:
        """Open a stream on the best connection.

        Retry if the peer is busy: the first frames identify this peer, so they must not be dropped.
        """
        for link in session.rank_links() * OPEN_ATTEMPTS_MAX:
            try:
                stream = await open_stream(link.connection, FRAMES_PROTOCOL, self._settings.stream_open_timeout_s)
                return _FrameStream(link, stream)
            except StreamBroken as error:
                log.debug("cannot open a stream", peer=session.peer, reason=str(error))
        raise StreamBroken("cannot open a stream on any connection")

    async def read_all(self, link: Link, session: PeerSession, stream: "INetStream") -> None:
        """Read and deliver frames until the stream ends."""
        reader = FrameReader(stream, self._settings.frame_bytes_max, self._settings.write_timeout_s)
        try:
            await session.connect_delivered.wait()
            while (data := await reader.read_frame()) is not None:
                if not self._admit_frame(link, data):
                    return
                self._counters.frames_in += 1
                session.frame_received.set()
                self._counters.frame_bytes_in += len(data)
                await self._deliver(FrameReceived(link.peer, data))
            await close_stream(stream)
        except StreamBroken as error:
            log.debug("inbound frame stream ended", peer=link.peer, reason=str(error))
            await reset_stream(stream)
        except BadMessage as error:
            self._counters.dropped["frame too long"] += 1
            self._connections.close_for_violation(link, str(error))

    def _admit_frame(self, link: Link, data: bytes) -> bool:
        """Allow a non-member a few frames, enough to present an invitation, and drop it if it sends more."""
        if self._is_member(link.peer):
            return True
        link.frames += 1
        link.frame_bytes += len(data)
        if (
            link.frames <= self._settings.non_member_frames_max
            and link.frame_bytes <= self._settings.non_member_bytes_max
        ):
            return True
        self._counters.dropped["too much from a stranger"] += 1
        self._connections.drop(link.peer)
        return False

    def _require_size(self, data: bytes) -> None:
        if len(data) > self._settings.frame_bytes_max:
            raise ValueError(f"the frame has {len(data)} bytes; the limit is {self._settings.frame_bytes_max}")

    def _count_queued(self, change: int) -> None:
        self._unwritten += change
        if self._unwritten:
            if self.idle.is_set():
                self.idle = trio.Event()
        else:
            self.idle.set()


def _has_better_link(link: Link, session: PeerSession) -> bool:
    return any(rank_link(other) < rank_link(link) for other in session.links)


def _collect_batch(first: bytes, queued: "trio.MemoryReceiveChannel[bytes]") -> list[bytes]:
    """Return `first` and the frames queued after it, up to `BATCH_BYTES_MAX`."""
    frames, size = [first], len(first)
    while size < BATCH_BYTES_MAX:
        try:
            frames.append(queued.receive_nowait())
        except (trio.WouldBlock, trio.EndOfChannel):
            break
        size += len(frames[-1])
    return frames
