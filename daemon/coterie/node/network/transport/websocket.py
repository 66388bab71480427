"""The WebSocket transport, for peers behind a reverse proxy and networks that allow only web traffic.

It is built on wsproto because py-libp2p's transport needs two tasks per connection and crashes on some malformed input.
Connections use the same encrypted handshake and muxer as TCP connections, so a proxy cannot read the traffic.
"""

import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio
from libp2p.abc import IListener, ITransport
from libp2p.custom_types import THandler
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.network.connection.raw_connection import RawConnection
from wsproto import ConnectionType, WSConnection
from wsproto.events import (
    AcceptConnection,
    BytesMessage,
    CloseConnection,
    Event,
    Ping,
    RejectConnection,
    Request,
    TextMessage,
)
from wsproto.utilities import ProtocolError, RemoteProtocolError

from coterie.node.network.addresses import Multiaddr, split_multiaddr
from coterie.node.network.host_names import IP_VERSIONS, resolve_host
from coterie.node.network.transport.connection import get_peer_address
from coterie.node.network.transport.listener import ConnectionHandler

READ_BYTES: Final = 16 * 1024
PINGS_MAX: Final = 64
"""The maximum number of consecutive pings without any data."""
MESSAGE_BYTES_MIN: Final = 12
"""The minimum average message size, enforced after `SMALL_MESSAGES_MAX` messages.

Tiny messages waste CPU time, because the overhead of one message equals the cost of several kilobytes of data. Valid
traffic always meets this minimum, because no muxer frame is smaller.
"""
SMALL_MESSAGES_MAX: Final = 64
CLOSE_TIMEOUT_S: Final = 1.0

ListenerFactory = Callable[[ConnectionHandler], IListener]


class WebSocket(ReadWriteCloser):
    """A WebSocket used in place of a socket. Supports one reader task; writes are serialized."""

    def __init__(self, stream: trio.abc.Stream, side: ConnectionType, remote: tuple[str, int] | None = None) -> None:
        self.stream = stream
        self._protocol = WSConnection(side)
        self._write_lock = trio.Lock()
        self._unread = bytearray()
        self._pings = 0
        self.messages = 0
        """The number of messages received. For rate limiting, each message counts as a muxer frame."""
        self._payload_bytes = 0
        self._closed = False
        self._upgraded = False
        self._remote = remote

    async def accept_upgrade(self) -> None:
        """Wait for a client's upgrade request and accept it. Raise ConnectionClosedError on failure."""
        while not self._upgraded:
            await self._receive()

    async def request_upgrade(self, host: str, path: str = "/") -> None:
        """Send an upgrade request and wait for the response. Raise ConnectionClosedError on failure."""
        await self._send(Request(host=host, target=path))
        while not self._upgraded:
            await self._receive()

    async def read(self, n: int | None = None) -> bytes:
        """Read up to `n` bytes. Return empty bytes at EOF."""
        while not self._unread and not self._closed:
            await self._receive()
        data = bytes(self._unread[:n])
        del self._unread[:n]
        return data

    async def write(self, data: bytes) -> None:
        """Send a binary message. Raise ConnectionClosedError on failure."""
        await self._send(BytesMessage(data=data))

    async def close(self) -> None:
        """Send a close frame and close the stream without waiting for a reply."""
        try:
            if not self._closed and self._upgraded:
                self._closed = True
                with trio.move_on_after(CLOSE_TIMEOUT_S), suppress(ConnectionClosedError):
                    await self._send(CloseConnection(code=1000))
        finally:
            await trio.aclose_forcefully(self.stream)

    def get_remote_address(self) -> tuple[str, int] | None:
        """Return the address of the peer or its reverse proxy."""
        return self._remote

    async def _receive(self) -> None:
        try:
            data = await self.stream.receive_some(READ_BYTES)
            self._protocol.receive_data(bytes(data) or None)
            for event in self._protocol.events():
                await self._handle(event)
        except (trio.BrokenResourceError, trio.ClosedResourceError, ProtocolError, UnicodeError) as error:
            self._closed = True  # UnicodeError: wsproto decodes request headers without validating them.
            raise ConnectionClosedError(f"WebSocket: {error}") from error
        if not data:
            self._closed = True
        if self._closed and not self._upgraded:
            raise ConnectionClosedError("the remote host does not support WebSocket at this address")

    async def _handle(self, event: Event) -> None:
        match event:
            case BytesMessage():
                self._unread += event.data
                self._pings = 0
                self._count_message(len(event.data))
            case Request():
                await self._send(AcceptConnection())
                self._upgraded = True
            case AcceptConnection():
                self._upgraded = True
            case Ping():
                self._pings += 1
                if self._pings > PINGS_MAX:
                    raise RemoteProtocolError("too many consecutive pings")
                await self._send(event.response())
            case CloseConnection() | RejectConnection():
                self._closed = True
            case TextMessage():
                raise RemoteProtocolError("unexpected text message")
            case _:
                pass

    def _count_message(self, payload_bytes: int) -> None:
        self.messages += 1
        self._payload_bytes += payload_bytes
        if self.messages > SMALL_MESSAGES_MAX and self._payload_bytes < self.messages * MESSAGE_BYTES_MIN:
            raise RemoteProtocolError("too many small messages")

    async def _send(self, event: Event) -> None:
        async with self._write_lock:
            try:
                await self.stream.send_all(self._protocol.send(event))
            except (trio.BrokenResourceError, trio.ClosedResourceError, ProtocolError) as error:
                raise ConnectionClosedError(f"WebSocket: {error}") from error


async def accept(stream: trio.SocketStream) -> WebSocket:
    """Run the server side of the WebSocket handshake. Raise ConnectionClosedError on failure."""
    socket = WebSocket(stream, ConnectionType.SERVER, get_peer_address(stream))
    await socket.accept_upgrade()
    return socket


async def open_websocket(stream: trio.abc.Stream, address: Multiaddr, remote: tuple[str, int] | None) -> WebSocket:
    """Run the client side of the handshake, with TLS if `address` has it. Raise ConnectionClosedError on failure."""
    _, host, _, port, protocol, *_ = split_multiaddr(str(address))
    secured = await _start_tls(stream, host) if protocol in ("wss", "tls") else stream
    socket = WebSocket(secured, ConnectionType.CLIENT, remote)
    await socket.request_upgrade(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
    return socket


async def _start_tls(stream: trio.abc.Stream, host: str) -> trio.abc.Stream:
    secured = trio.SSLStream(stream, ssl.create_default_context(), server_hostname=host)
    try:
        await secured.do_handshake()
    except trio.BrokenResourceError as error:
        raise ConnectionClosedError(f"TLS: {error.__cause__ or error}") from error
    return secured


class WebSocketTransport(ITransport):
    """The transport for WebSocket addresses such as `/ip4/192.0.2.7/tcp/80/ws`.

    Addresses with TLS have the form `/dns4/ci.example.com/tcp/443/wss` or `.../tls/ws`.
    """

    def __init__(self, listener: ListenerFactory, dns_server: str | None = None) -> None:
        self._listener = listener
        self._dns_server = dns_server

    async def dial(self, maddr: Multiaddr) -> RawConnection:
        """Connect to `maddr`. Raise ConnectionClosedError or OSError on failure."""
        protocol, host, _, port, *_ = split_multiaddr(str(maddr))
        target = host
        if self._dns_server is not None and protocol in IP_VERSIONS:
            target = (await resolve_host(protocol, host, self._dns_server))[0]
        stream = await trio.open_tcp_stream(target, int(port))
        try:
            socket = await open_websocket(stream, maddr, get_peer_address(stream))
        except BaseException:  # Includes cancellation: the caller does not own the socket yet.
            await trio.aclose_forcefully(stream)
            raise
        return RawConnection(socket, initiator=True, addresses=[Multiaddr(str(maddr).partition("/p2p/")[0])])

    def create_listener(self, handler_function: THandler) -> IListener:
        """Create a listener that calls `accept` for each connection."""
        return self._listener(handler_function)

    def protocols(self) -> list[str]:
        """Return the multiaddr protocols that this transport handles."""
        return ["ws", "wss"]

    def can_dial(self, maddr: Multiaddr) -> bool:
        return bool({"ws", "wss"} & {protocol.name for protocol in maddr.protocols()})

    can_listen = can_dial
