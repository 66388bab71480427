"""Patches for yamux: atomic writes, bounded buffers, batched I/O and window updates, pings and immediate abort."""

import struct
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, Any, Final, cast

import trio
from libp2p.io.exceptions import ConnectionClosedError, IOException
from libp2p.io.trio import TrioTCPStream
from libp2p.security.noise.io import MAX_PLAINTEXT_LENGTH
from libp2p.stream_muxer.yamux import yamux

from coterie.node.network.transport.connection import iter_layers, read_free_send_bytes, read_tcp_rtt_s_min
from coterie.node.network.transport.records import NoiseRecords
from coterie.node.network.transport.throttling import BYTE_S, FRAME_S, ReadThrottle, estimate_frame_cost
from coterie.node.network.transport.websocket import WebSocket
from coterie.node.network.transport.window_growth import BASE_WINDOW_BYTES, WindowGrowth
from coterie.system.patches import patch
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.stream_muxer.yamux.yamux import Yamux

UNREAD_BYTES_MAX: Final = BASE_WINDOW_BYTES + 2 * 64 * 1024
"""The limit on unread bytes per stream. This and the next limit rise by what `WindowGrowth` has granted."""
BUFFERED_BYTES_MAX: Final = 32 * 1024 * 1024
"""The limit on unread bytes across all streams of a member's connection."""
NON_MEMBER_BUFFERED_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limit on unread bytes across all streams of a non-member's connection."""
WINDOW_UPDATE_DIVISOR: Final = 4
FRAME_DATA_BYTES: Final[int] = MAX_PLAINTEXT_LENGTH - yamux.HEADER_SIZE
"""The payload of a frame that fills one Noise record."""
WRITE_BYTES_MAX: Final = 16 * FRAME_DATA_BYTES
"""The limit on the data that is encrypted without a break for other tasks. It takes about a millisecond."""
READ_AHEAD_BYTES: Final = 1024 * 1024
"""The size of a read from a member's socket. Other peers are throttled, so their data stays in the kernel."""
WRITE_STALL_S: Final = 10.0
"""How long a write may take before the connection is considered dead. It waits for the space of at most one frame."""
FRAME_BODY_S_MAX: Final = 60.0
"""How long the rest of a frame may take to follow its header."""
CLOSE_TIMEOUT_S: Final = 1.0
RTT_DELAY_S: Final = 0.5
"""The delay before the first measurement of the round-trip time, which the start of a connection would inflate."""
RTT_INTERVAL_S: Final = 900.0
"""The interval between measurements. They play no part in detecting failures, and users can request one at any time."""
_HEADER: Final = struct.Struct(yamux.YAMUX_HEADER_FORMAT)
_PING: Final = _HEADER.pack(0, yamux.TYPE_PING, yamux.FLAG_SYN, 0, 0)
_ABORTED: Final = "the connection was aborted"
_LIBRARY_READ: Final = yamux.YamuxStream.read
_LIBRARY_WRITE: Final = yamux.YamuxStream.write


def patch_flow_control() -> None:
    """Reduce the maximum window and batch window updates, for all connections.

    Together with `YamuxConnection`, the smaller window bounds the memory that a peer can consume. py-libp2p sends a
    window update for every read, and it reads length prefixes byte by byte. Each update costs a frame and a system
    call. Without batching, updates make up three quarters of all frames on an idle gossip connection.
    """
    patch(yamux, MAX_WINDOW_SIZE=BASE_WINDOW_BYTES)
    patch(yamux.YamuxStream, _auto_tune_and_send_window_update=_send_batched_window_update)
    patch(yamux.YamuxStream, read=_read_data, write=_write_data)


async def _read_data(stream: Any, n: int | None = -1) -> bytes:
    """Read from a stream. An open stream needs none of py-libp2p's locks, because nothing here is interrupted."""
    buffer: bytearray | None = stream.conn.stream_buffers.get(stream.stream_id)
    if buffer is None or n is None or n <= 0:
        return await _LIBRARY_READ(stream, n)
    if not (buffer or stream.closed or stream.recv_closed):
        events: dict[int, trio.Event] = stream.conn.stream_events
        if events[stream.stream_id].is_set():  # by data that has been read since
            events[stream.stream_id] = trio.Event()
        await events[stream.stream_id].wait()
    if not buffer or stream.closed:
        return await _LIBRARY_READ(stream, n)
    with memoryview(buffer) as view:
        data = bytes(view[:n])
    del buffer[:n]
    await _send_batched_window_update(stream, bytes_read=len(data))
    return data


async def _write_data(stream: Any, data: bytes) -> None:
    """Write data to a stream. Data that fits in one frame and in the window needs none of py-libp2p's locks.

    Acquiring a lock takes an event loop iteration, which costs as much as encrypting a frame.
    """
    if stream.closed or stream.send_closed or not 0 < len(data) <= min(stream.send_window, FRAME_DATA_BYTES):
        await _LIBRARY_WRITE(stream, data)
        return
    stream.send_window -= len(data)
    await stream.conn._write_frame(_encode_data_header(stream.stream_id, len(data)) + data)


def _encode_data_header(stream_id: int, length: int) -> bytes:
    return _HEADER.pack(0, yamux.TYPE_DATA, 0, stream_id, length)


def _encode_data_frames(stream_id: int, data: memoryview) -> Iterator[bytes]:
    for start in range(0, len(data), FRAME_DATA_BYTES):
        body = data[start : start + FRAME_DATA_BYTES]
        yield _encode_data_header(stream_id, len(body)) + body


async def _send_batched_window_update(stream: Any, *, bytes_read: int = 0) -> None:
    """Send a window update once a quarter of the window has been read."""
    stream._pending_recv_release += bytes_read
    credit: int = stream._pending_recv_release
    if credit * WINDOW_UPDATE_DIVISOR < stream.target_recv_window:
        return
    stream._pending_recv_release -= credit
    stream.recv_window += credit
    growth: int = stream.conn.coterie_transport.grow_window(stream.stream_id, stream.target_recv_window, credit)
    stream.target_recv_window += growth
    stream.recv_window += growth
    credit += growth + stream._apply_autotune_epoch(len(stream.conn.stream_buffers.get(stream.stream_id, b"")))
    await stream.send_window_update(credit)


class YamuxConnection:
    """The `TransportConnection` that sits between yamux and the encrypted session, on any underlying transport."""

    def __init__(self, muxed: "Yamux", throttle: ReadThrottle) -> None:
        """Patch `muxed`, which must not have been started yet."""
        session: Any = muxed.secured_conn
        self._peer = PeerId(muxed.peer_id.to_base58())
        self._throttle = throttle
        self._is_unthrottled = False
        self._websocket = next((layer for layer in iter_layers(muxed) if isinstance(layer, WebSocket)), None)
        self._charged_messages = 0
        remote: tuple[str, int] | None = session.get_remote_address()
        self.host = remote[0] if remote else ""
        self.last_received_at = trio.current_time()
        self.received_bytes = self.sent_bytes = 0
        self._muxed = cast(Any, muxed)
        self._received = trio.Event()
        self._frame_waiters = trio.lowlevel.ParkingLot()
        self._write_scope = trio.CancelScope()
        self._aborted = False
        self._read_session: Callable[[int | None], Awaitable[bytes]] = session.read
        self._records = NoiseRecords(session.conn)
        self._close_session: Callable[[], Awaitable[None]] = session.close
        patch(session, read=self._read_header, close=self._close)
        patch(session.conn, read_msg=self._receive)
        patch(muxed, _write_frame=self._write_frame, stream_buffers=_Buffers(self._check_buffer_limits))
        patch(muxed, _measure_rtt_loop=self._measure_rtt_periodically, _read_data_body=self._read_body)
        self._windows = WindowGrowth(muxed.stream_buffers)
        self._recorded_rtt_s = 0.0
        for layer in iter_layers(muxed):
            if isinstance(layer, TrioTCPStream):  # the muxer has one reader, and serializes its writes
                patch(layer, read_lock=nullcontext(), write_lock=nullcontext())

    @property
    def rtt_s(self) -> float:
        return float(self._muxed.rtt())

    @property
    def rtt_s_min(self) -> float | None:
        is_direct = self.host and self._websocket is None  # otherwise the socket may end at a proxy
        return (read_tcp_rtt_s_min(self._muxed) if is_direct else None) or self.rtt_s or None

    def abort(self) -> None:
        """Stop all reads and writes. py-libp2p then tears down the layers above."""
        self._aborted = True
        for layer in iter_layers(self._muxed):
            if isinstance(layer, trio.SocketStream):
                layer.socket.close()  # py-libp2p might never close it.
        self._write_scope.cancel()
        if self._muxed._nursery is not None:
            self._muxed._nursery.cancel_scope.cancel()

    def grow_window(self, stream: int, window_bytes: int, read_bytes: int) -> int:
        """Record a read from a stream, and return by how much its window grows. Only members get larger windows."""
        return self._windows.grow(stream, window_bytes, read_bytes, trio.current_time()) if self._is_unthrottled else 0

    def _check_buffer_limits(self, stream_bytes: int, total_bytes: int) -> bool:
        """Return whether the buffered bytes are within the limits. If not, abort the connection."""
        total_bytes_max = BUFFERED_BYTES_MAX if self._is_unthrottled else NON_MEMBER_BUFFERED_BYTES_MAX
        extra_bytes = self._windows.extra_bytes
        if stream_bytes <= UNREAD_BYTES_MAX + extra_bytes and total_bytes <= total_bytes_max + extra_bytes:
            return True
        self.abort()
        return False

    async def ping(self, timeout_s: float) -> bool:
        """Send a yamux ping, which takes 12 bytes each way and no new stream."""
        if self._received.is_set():  # Otherwise, another ping may be waiting for this event.
            self._received = trio.Event()
        return await self._ping_and_wait(self._received, timeout_s)

    async def measure_rtt(self, timeout_s: float) -> None:
        """Send a ping, and wait until its response has updated `rtt_s`."""
        if self._muxed._ping_event.is_set():
            patch(self._muxed, _ping_event=trio.Event())
        await self._ping_and_wait(self._muxed._ping_event, timeout_s)

    async def _ping_and_wait(self, response: trio.Event, timeout_s: float) -> bool:
        with trio.move_on_after(timeout_s), suppress(IOException):
            await self._write_frame(_PING)
            await response.wait()
            return True
        return False

    async def _measure_rtt_periodically(self) -> None:
        """Replaces py-libp2p's loop, which starts the time after the write, when the response may have been handled."""
        delay_s = RTT_DELAY_S
        while True:
            with trio.move_on_after(delay_s):
                await self._muxed.event_shutting_down.wait()
                return
            with suppress(IOException):
                await self._write_frame(_PING)
            delay_s = RTT_INTERVAL_S

    async def wait_for_frame(self) -> None:
        """Wait until the muxer has handled more input, such as a window update."""
        await self._frame_waiters.park()

    async def _read_header(self, n: int) -> bytes:
        """Return the header of the next frame that the muxer has to handle. It has handled all earlier frames."""
        self._frame_waiters.unpark_all()
        session = self._muxed.secured_conn
        while session.low_watermark == session.high_watermark:  # nothing is left over, so a frame starts the record
            message = await self._receive()
            if not self._deliver_frame(message):
                session._fill(message)
        return await self._read(n)

    def _deliver_frame(self, message: bytes) -> bool:
        """If a member's message is exactly one frame without flags for an open stream, handle it and return True.

        The muxer would do the same, but it takes a lock for each frame. The stream's reader would then wake up for each
        frame, instead of once for all that have arrived.
        """
        if not self._is_unthrottled or self._aborted or len(message) < _HEADER.size:
            return False
        _, kind, flags, stream_id, length = _HEADER.unpack_from(message)
        stream = self._muxed.streams.get(stream_id)
        if flags or stream is None or stream.closed:
            return False
        if kind == yamux.TYPE_WINDOW_UPDATE and len(message) == _HEADER.size:
            stream.send_window += length
            self._frame_waiters.unpark_all()
            return True
        if kind != yamux.TYPE_DATA or length != len(message) - _HEADER.size:
            return False
        self._muxed.stream_buffers[stream_id].extend(memoryview(message)[_HEADER.size :])
        patch(stream, recv_window=max(0, stream.recv_window - length))
        self._muxed.stream_events[stream_id].set()
        return True

    async def _read_body(self, length: int) -> bytes:
        with trio.fail_after(FRAME_BODY_S_MAX):
            return await self._read(length)

    async def _read(self, n: int) -> bytes:
        """Read exactly `n` bytes of a frame."""
        data = await self._read_session(n)
        if not self._is_unthrottled:
            await self._charge(estimate_frame_cost(data))
        return data

    async def _receive(self) -> bytes:
        """Read an encrypted record, which may contain many frames or part of one."""
        data = await self._records.read(READ_AHEAD_BYTES if self._is_unthrottled else 0)
        self.last_received_at = trio.current_time()
        self.received_bytes += len(data)
        self._record_rtt()
        self._received.set()
        self._is_unthrottled = self._throttle.is_exempt(self._peer)
        if not self._is_unthrottled:
            messages = self._websocket.messages - self._charged_messages if self._websocket else 0
            self._charged_messages += messages
            await self._charge(FRAME_S * (1 + messages) + len(data) * BYTE_S)
        return data

    def _record_rtt(self) -> None:
        """Pass on a new round-trip time, but none below the kernel's, because that would stop all growth for good.

        py-libp2p attributes a response to the latest ping, although it may belong to an earlier one.
        """
        if (rtt_s := self.rtt_s) != self._recorded_rtt_s:
            self._recorded_rtt_s = rtt_s
            self._windows.record_rtt(max(rtt_s, read_tcp_rtt_s_min(self._muxed) or 0.0))

    async def _charge(self, cost_s: float) -> None:
        if wait_s := self._throttle.charge(self._peer, cost_s, trio.current_time()):
            await trio.sleep(wait_s)

    async def write_some(self, stream: yamux.YamuxStream, data: memoryview) -> int:
        """Write the start of `data` to a stream, within its window, and return the number of bytes written.

        More than one frame is written only if TCP can send them at once. On a slow link, a heartbeat therefore
        waits for no more than one frame of each other stream before it gets the lock.
        """
        async with self._muxed._write_lock:
            if stream.closed or stream.send_closed:
                raise ConnectionClosedError("the stream is closed")
            count = min(len(data), stream.send_window, WRITE_BYTES_MAX)
            if count > FRAME_DATA_BYTES:
                count = min(count, max(FRAME_DATA_BYTES, read_free_send_bytes(self._muxed)))
            frames = list(_encode_data_frames(stream.stream_id, data[:count]))
            stream.send_window -= count
            with self._shield_write(sum(map(len, frames))):
                await self._records.write(frames)
        await trio.lowlevel.checkpoint_if_cancelled()
        return count

    async def _write_frame(self, data: bytes) -> None:
        async with self._muxed._write_lock:
            if data is _PING:
                patch(self._muxed, _ping_sent_time=trio.current_time())  # py-libp2p measures the RTT from this.
            with self._shield_write(len(data)):
                await self._muxed.secured_conn.write(data)
        await trio.lowlevel.checkpoint_if_cancelled()

    @contextmanager
    def _shield_write(self, size: int) -> Generator[None]:
        """Let a write finish even if the task is cancelled, and abort the connection if it stalls.

        Noise numbers its records, so a partly sent record makes the peer close the connection. A timeout on one stream
        would then break all the others.
        """
        if self._aborted:
            raise ConnectionClosedError(_ABORTED)
        with trio.CancelScope(deadline=trio.current_time() + WRITE_STALL_S, shield=True) as self._write_scope:
            yield
            self.sent_bytes += size
        if self._write_scope.cancelled_caught:
            reason = _ABORTED if self._aborted else "write timed out: the peer is not reading"
            self.abort()
            raise ConnectionClosedError(reason)

    async def _close(self) -> None:
        """Close with a timeout. Closing a circuit writes to the relay's connection, which may also be stalled."""
        with trio.CancelScope(deadline=trio.current_time() + CLOSE_TIMEOUT_S, shield=True):
            await self._close_session()


BufferCheck = Callable[[int, int], bool]


class _Buffer(bytearray):
    """The unread bytes of one stream."""

    __slots__ = ("check", "siblings")

    def __init__(self, check: BufferCheck, siblings: "_Buffers") -> None:
        super().__init__()
        self.check = check
        self.siblings = siblings

    def extend(self, data: Any, /) -> None:
        """Append `data` if the buffer limits allow it."""
        if self.check(len(self) + len(data), sum(map(len, self.siblings.values())) + len(data)):
            super().extend(data)


class _Buffers(dict[int, bytearray]):
    """The buffers by stream ID. Replaces each plain bytearray that py-libp2p inserts with a `_Buffer`."""

    def __init__(self, check: BufferCheck) -> None:
        super().__init__()
        self._check = check

    def __setitem__(self, stream: int, buffer: bytearray, /) -> None:
        super().__setitem__(stream, _Buffer(self._check, self))
