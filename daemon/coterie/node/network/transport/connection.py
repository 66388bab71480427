"""A uniform interface to yamux connections over TCP, WebSocket or a relay circuit.

py-libp2p's classes neither track when data was last received nor can abort a connection to an unresponsive peer. TCP
keepalive is also enabled, so that the kernel detects a dead link while both daemons are idle. In a relayed connection,
`Circuit` replaces the socket. The handshake and muxer run on top of it, so the relay can neither read nor modify the
data.
"""

import socket
import struct
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

import trio
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.io.trio import TrioTCPStream

from coterie.formats.humanize import format_binary_size, format_duration
from coterie.node.network.messaging.framing import reset_stream
from coterie.system.patches import patch
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import IMuxedConn, INetStream

    from coterie.node.network.addresses import Multiaddr

KEEPALIVE_IDLE_S: Final = 5
"""The idle time before the kernel sends a keepalive probe. Three probes fit into the user timeout."""
KEEPALIVE_INTERVAL_S: Final = 1
USER_TIMEOUT_MS: Final = 8_000
"""The TCP user timeout. It tolerates a few consecutive lost packets on a slow link."""
_TCP_MIN_RTT: Final = slice(148, 152)
"""The position of `tcpi_min_rtt` in `struct tcp_info` (linux/tcp.h). It is in microseconds."""
_TCP_SEND_STATE: Final = struct.Struct("=16x I 4x I 52x I 60x I 80x I")
"""The fields `snd_mss`, `unacked`, `snd_cwnd`, `notsent_bytes` and `snd_wnd` of that structure."""

READ_BYTES: Final = 64 * 1024
RENEWAL_FRACTION: Final = 0.35
"""The fraction of a circuit's limit at which the circuit is renewed."""


class TransportConnection(Protocol):
    """The view of a connection that `ConnectionTable` needs."""

    received_bytes: int
    sent_bytes: int

    @property
    def rtt_s(self) -> float:
        """The smoothed round-trip time of pings, or 0 before the first response."""
        ...

    @property
    def rtt_s_min(self) -> float | None:
        """The shortest round-trip time, which queues and busy daemons do not inflate. None if it is unknown."""
        ...

    @property
    def host(self) -> str:
        """The remote IP address. Empty for a connection through a relay or an HTTP proxy."""
        ...

    @property
    def last_received_at(self) -> float:
        """When data was last received for any protocol, on trio's clock."""
        ...

    def abort(self) -> None:
        """Close the connection immediately, without waiting for the peer. py-libp2p then cleans up."""
        ...

    async def ping(self, timeout_s: float) -> bool:
        """Send a ping and return whether any data arrives within `timeout_s`."""
        ...

    async def measure_rtt(self, timeout_s: float) -> None:
        """Update `rtt_s`, unless the peer takes longer than `timeout_s` to respond."""
        ...


def get_transport(muxed: "IMuxedConn") -> TransportConnection:
    """Return the transport set by `attach_transport`. Every connection in the swarm has one."""
    return cast("_HasTransport", muxed).coterie_transport


def attach_transport(muxed: "IMuxedConn", transport: TransportConnection) -> None:
    """Store `transport` on `muxed` for `get_transport`."""
    cast("_HasTransport", muxed).coterie_transport = transport


def iter_layers(muxed: "IMuxedConn") -> Iterator[object]:
    """Yield the layers below the muxer, top first: secure session, cipher, raw connection and underlying stream."""
    layer: object = getattr(muxed, "secured_conn", None)
    while layer is not None:
        yield layer
        layer = getattr(layer, "conn", None) or getattr(layer, "stream", None) or _unwrap_tls(layer)


def _unwrap_tls(layer: object) -> object:
    return layer.transport_stream if isinstance(layer, trio.SSLStream) else None


def get_peer_address(stream: trio.SocketStream) -> tuple[str, int] | None:
    """Return the remote host and port, or None if the socket is disconnected."""
    try:
        host, port, *_ = stream.socket.getpeername()
    except OSError:
        return None
    return host.partition("%")[0], port


def read_tcp_rtt_s_min(muxed: "IMuxedConn") -> float | None:
    """Return the shortest round-trip time that the kernel has seen on a connection's socket, if it has an open one."""
    for layer in iter_layers(muxed):
        if isinstance(layer, trio.SocketStream) and layer.socket.fileno() >= 0:
            info = layer.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_MIN_RTT.stop)
            return int.from_bytes(info[_TCP_MIN_RTT], sys.byteorder) / 1e6 or None
    return None


def read_free_send_bytes(muxed: "IMuxedConn") -> int:
    """Return how much TCP can send now, within its congestion window and the peer's receive window.

    The size of the send buffer is irrelevant: trio sets TCP_NOTSENT_LOWAT. Return 0 for a WebSocket or a circuit.
    """
    tcp = next((layer for layer in iter_layers(muxed) if isinstance(layer, TrioTCPStream)), None)
    if tcp is None or not isinstance(tcp.stream, trio.SocketStream) or tcp.stream.socket.fileno() < 0:
        return 0
    info = tcp.stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_SEND_STATE.size)
    if len(info) < _TCP_SEND_STATE.size:  # before Linux 5.4
        return 0
    segment_bytes, unacked_segments, congestion_segments, unsent_bytes, receive_bytes = _TCP_SEND_STATE.unpack(info)
    window_bytes: int = min(congestion_segments * segment_bytes, receive_bytes)
    queued_bytes: int = unacked_segments * segment_bytes + unsent_bytes
    return max(0, window_bytes - queued_bytes)


def patch_remote_addresses() -> None:
    """Patch py-libp2p's TCP streams to handle IPv6 socket addresses, which have four elements instead of two."""

    def get_remote_address(tcp: Any) -> tuple[str, int] | None:
        address: tuple[str, int] | None = tcp._cached_remote_address or get_peer_address(tcp.stream)
        patch(tcp, _cached_remote_address=address)
        return address

    patch(TrioTCPStream, get_remote_address=get_remote_address)


class _HasTransport(Protocol):
    coterie_transport: TransportConnection


def enable_tcp_keepalive(muxed: "IMuxedConn") -> None:
    """Have the kernel close a dead TCP connection within `USER_TIMEOUT_MS`. Relayed connections are not affected."""
    for layer in iter_layers(muxed):
        if isinstance(layer, trio.SocketStream):
            layer.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            layer.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S)
            layer.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_INTERVAL_S)
            layer.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, USER_TIMEOUT_MS)


@dataclass(frozen=True, slots=True)
class CircuitLimit:
    """The duration and per-direction data limits at which a relay closes a circuit."""

    seconds: float = inf
    size_bytes: float = inf

    @property
    def is_short(self) -> bool:
        """Whether the limit is like a public relay's (2 minutes, 128 KiB), which is meant only for hole punching."""
        return self.seconds < 600 or self.size_bytes < 16 * 1024**2

    def __str__(self) -> str:
        size = format_binary_size(int(self.size_bytes)) if self.size_bytes < inf else ""
        return " or ".join(filter(None, (size, format_duration(self.seconds) if self.seconds < inf else "")))


class Circuit(ReadWriteCloser):
    """A relay stream used in place of a socket. The muxer guarantees a single reader and serialized writes."""

    def __init__(self, stream: "INetStream", relay: PeerId, limit: CircuitLimit, address: "Multiaddr") -> None:
        """`address` is the circuit address. For an outbound circuit, it leads to the remote peer."""
        self.address = address
        self.relay = relay
        self.limit = limit
        self.closed = trio.Event()
        self._stream = stream
        self._started_at = trio.current_time()
        self._read_bytes = self._written_bytes = 0
        self._unread = bytearray()

    @property
    def needs_renewal(self) -> bool:
        """Whether the circuit should be replaced. The threshold leaves headroom for one large response in flight."""
        age_s = trio.current_time() - self._started_at
        transferred_bytes = max(self._read_bytes, self._written_bytes)
        return max(age_s / self.limit.seconds, transferred_bytes / self.limit.size_bytes) >= RENEWAL_FRACTION

    def __str__(self) -> str:
        """Describe the circuit for logging."""
        transferred_bytes = self._read_bytes + self._written_bytes
        return f"{transferred_bytes} bytes in {trio.current_time() - self._started_at:.0f} s through {self.relay}"

    async def read(self, n: int | None = None) -> bytes:
        """Read up to `n` bytes. Return empty bytes at EOF."""
        if not self._unread and not self.closed.is_set():
            try:
                self._unread += await self._stream.read(READ_BYTES)
            except Exception:  # noqa: BLE001 - py-libp2p signals EOF with many unrelated types
                self.closed.set()
            self._read_bytes += len(self._unread)
        data = bytes(self._unread[:n])
        del self._unread[:n]
        return data

    async def write(self, data: bytes) -> None:
        """Write `data`. Raise ConnectionClosedError if the circuit is closed."""
        try:
            await self._stream.write(data)
        except Exception as error:  # py-libp2p raises many unrelated types.
            raise ConnectionClosedError(f"the relay circuit is closed: {error}") from error
        self._written_bytes += len(data)

    async def close(self) -> None:
        """Reset the stream to the relay."""
        self.closed.set()
        await reset_stream(self._stream)

    def get_remote_address(self) -> None:
        """Return None, because the remote peer's IP address is unknown."""
        return


def find_circuit(muxed: "IMuxedConn") -> Circuit | None:
    """Return the circuit of a relayed connection, or None for a direct one."""
    return next((layer for layer in iter_layers(muxed) if isinstance(layer, Circuit)), None)
