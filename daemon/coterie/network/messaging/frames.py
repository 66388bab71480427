"""Frames between two peers: `/coterie/frames/1`, one long-lived stream in each direction.

Outbound, one writer per peer takes frames from a bounded queue, joins small ones, and opens its stream at the first
frame and anew after a failure. A frame is given to a stream once: what was under way when a stream broke may be lost,
never doubled. When there is a better way to the peer than the stream's, one without a relay say, the writer ends the
stream, waits until the other side has read all of it, and goes on over there. So frames keep their order between two
connected peers that lose no connection.

Inbound, a frame is read when the one before it was delivered, so that a full inbox holds up the sender. What waits
meanwhile is the muxer's window: 256 KiB to 1 MiB a stream, enforced (see `muxer`). A queue of our own behind it would
make that bound larger and nothing better. The sender's muxer gives up after five seconds without any progress; then
it loses the frames under way and begins a new stream.
"""

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, cast

import structlog
import trio

from coterie.network.connections.links import Contact, Link, rank
from coterie.network.connections.table import Connections
from coterie.network.messaging.framing import (
    FrameReader,
    StreamBroken,
    abandon,
    encode_frame,
    finish,
    open_stream,
    write,
)
from coterie.network.report import Tally
from coterie.network.settings import NetworkSettings
from coterie.ports.network import Deliver
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import FrameReceived

if TYPE_CHECKING:
    from collections.abc import Callable

    from libp2p.abc import INetStream
    from libp2p.network.stream.net_stream import NetStream

log = structlog.get_logger(__name__)

FRAMES_PROTOCOL: Final = "/coterie/frames/1"
JOINED_BYTES_MAX: Final = 60 * 1024
"""Small frames are written together up to this size: one muxer frame, one Noise record."""

OPENINGS_MAX: Final = 3
"""Streams that are tried on each connection before the frames count as lost."""


@dataclass(frozen=True, slots=True)
class _FrameStream:
    """A stream for frames, and its connection."""

    link: Link
    stream: "INetStream"


class Frames:
    """Sends and receives frames."""

    def __init__(
        self,
        settings: NetworkSettings,
        connections: Connections,
        deliver: Deliver,
        is_member: "Callable[[PeerId], bool]",
        tally: Tally,
    ) -> None:
        self._settings = settings
        self._connections = connections
        self._deliver = deliver
        self._is_member = is_member
        self._tally = tally
        self._unwritten = 0
        self.idle = trio.Event()
        self.idle.set()

    def post(self, peer: PeerId, data: bytes) -> bool:
        """Queues one frame; False if the peer is not connected or its queue is full."""
        self._require_size(data)
        contact = self._connections.contact(peer)
        if contact is None:
            return False
        try:
            contact.outbox.send_nowait(data)
        except trio.WouldBlock:
            self._tally.dropped["frame queue full"] += 1
            return False
        self._count_queued(1)
        return True

    async def send(self, peer: PeerId, data: bytes) -> bool:
        """Queues a frame, and waits `send_timeout_s` at most for room."""
        self._require_size(data)
        contact = self._connections.contact(peer)
        if contact is None:
            await trio.lowlevel.checkpoint()
            return False
        try:
            with trio.fail_after(self._settings.send_timeout_s):
                await contact.outbox.send(data)
        except (trio.TooSlowError, trio.ClosedResourceError, trio.BrokenResourceError):
            self._tally.dropped["frame queue full"] += 1
            return False
        self._count_queued(1)
        return True

    async def send_on_each(self, peer: PeerId, data: bytes) -> None:
        """Sends one frame on each connection to a peer, by a stream of its own; does nothing where there is but one."""
        self._require_size(data)
        contact = self._connections.contact(peer)
        links = [] if contact is None else list(contact.links)
        for link in links if len(links) > 1 else ():
            stream: INetStream | None = None
            try:
                stream = await open_stream(link.connection, FRAMES_PROTOCOL, self._settings.stream_open_timeout_s)
                await write(stream, encode_frame(data), self._settings.write_timeout_s)
                await self._leave(stream)
            except StreamBroken as error:
                log.debug("cannot send a frame on this connection", peer=peer, reason=str(error))
                await abandon(stream)

    async def write_all(self, contact: Contact) -> None:
        """The writer of one contact, until the contact is gone."""
        opened: _FrameStream | None = None
        try:
            while not contact.gone.is_set():
                try:
                    first = await contact.queued.receive()
                except trio.EndOfChannel:
                    return
                frames = _with_more(first, contact.queued)
                try:
                    opened = await self._write(contact, opened, frames)
                finally:
                    self._count_queued(-len(frames))
        finally:
            self._count_queued(-contact.queued.statistics().current_buffer_used)
            contact.queued.close()
            await abandon(opened.stream if opened else None)

    async def _write(self, contact: Contact, opened: _FrameStream | None, frames: list[bytes]) -> _FrameStream | None:
        """Writes frames, and returns the stream for the next ones; None if it broke and the frames are lost."""
        try:
            if opened is not None and (_ended(opened.stream) or _has_better(opened.link, contact)):
                await self._leave(opened.stream)
                opened = None
            opened = opened or await self._open(contact)
            await write(opened.stream, b"".join(map(encode_frame, frames)), self._settings.write_timeout_s)
        except StreamBroken as error:
            log.debug("frames lost", peer=contact.peer, count=len(frames), reason=str(error))
            self._tally.dropped["frame not sent"] += len(frames)
            await abandon(opened.stream if opened else None)
            return None
        self._tally.frames_out += len(frames)
        self._tally.frame_bytes_out += sum(map(len, frames))
        return opened

    async def _leave(self, stream: "INetStream") -> None:
        """Returns when the other side has read all that was written, or lost it."""
        if not _ended(stream):
            await finish(stream)
            with trio.move_on_after(self._settings.write_timeout_s), suppress(Exception):
                await stream.read(1)  # nothing ever comes on this stream but its end
        await abandon(stream)

    async def _open(self, contact: Contact) -> _FrameStream:
        """Opens a stream on the best live connection. A busy peer is asked again: the first frames say who we are."""
        for link in contact.best_links() * OPENINGS_MAX:
            try:
                stream = await open_stream(link.connection, FRAMES_PROTOCOL, self._settings.stream_open_timeout_s)
                return _FrameStream(link, stream)
            except StreamBroken as error:
                log.debug("cannot open a stream", peer=contact.peer, reason=str(error))
        raise StreamBroken("no connection takes a stream")

    async def read_all(self, link: Link, contact: Contact, stream: "INetStream") -> None:
        """The reader of one inbound stream, until it ends."""
        reader = FrameReader(stream, self._settings.frame_bytes_max, self._settings.write_timeout_s)
        try:
            await contact.announced.wait()
            while (data := await reader.frame()) is not None:
                if not self._admissible(link, data):
                    return
                self._tally.frames_in += 1
                contact.heard.set()
                self._tally.frame_bytes_in += len(data)
                await self._deliver(FrameReceived(link.peer, data))
            await finish(stream)
        except StreamBroken as error:
            log.debug("inbound frame stream ended", peer=link.peer, reason=str(error))
            await abandon(stream)
        except BadMessage as error:
            self._tally.dropped["frame too long"] += 1
            self._connections.throw_out(link, str(error))

    def _admissible(self, link: Link, data: bytes) -> bool:
        """A stranger may say a few things, such as who invited it; then it must be a member, or go."""
        if self._is_member(link.peer):
            return True
        link.frames += 1
        link.frame_bytes += len(data)
        if link.frames <= self._settings.stranger_frames_max and link.frame_bytes <= self._settings.stranger_bytes_max:
            return True
        self._tally.dropped["too much from a stranger"] += 1
        self._connections.drop(link.peer)
        return False

    def _require_size(self, data: bytes) -> None:
        if len(data) > self._settings.frame_bytes_max:
            raise ValueError(f"a frame of {len(data)} bytes; the limit is {self._settings.frame_bytes_max}")

    def _count_queued(self, change: int) -> None:
        self._unwritten += change
        if self._unwritten:
            if self.idle.is_set():
                self.idle = trio.Event()
        else:
            self.idle.set()


def _has_better(link: Link, contact: Contact) -> bool:
    """Is there a better connection?"""
    return any(rank(other) < rank(link) for other in contact.links)


def _ended(stream: "INetStream") -> bool:
    """Has the other side ended it, or the connection under it? Nothing more would arrive, and no error would say so."""
    muxed: Any = cast("NetStream", stream).muxed_stream
    return bool(muxed.closed or muxed.recv_closed)


def _with_more(first: bytes, queued: "trio.MemoryReceiveChannel[bytes]") -> list[bytes]:
    """`first` and the frames that wait behind it, up to one write's worth."""
    frames, size = [first], len(first)
    while size < JOINED_BYTES_MAX:
        try:
            frames.append(queued.receive_nowait())
        except (trio.WouldBlock, trio.EndOfChannel):
            break
        size += len(frames[-1])
    return frames
