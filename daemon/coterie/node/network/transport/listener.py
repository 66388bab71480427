"""A TCP listener that rejects connections with a system call or two, so that a flood cannot exhaust the CPU.

Replaces py-libp2p's listener, which spawns three tasks per connection before any check can run.
"""

import errno
import socket
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import structlog
import trio
from libp2p.abc import IListener
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.io.trio import TrioTCPStream

from coterie.node.network.addresses import Multiaddr, split_multiaddr
from coterie.node.network.report import LiveCounters
from coterie.node.network.transport.admission import HostAdmission

if TYPE_CHECKING:
    from libp2p.io.abc import ReadWriteCloser

log = structlog.get_logger(__name__)

BACKLOG: Final = 128
HANDSHAKE_S_MAX: Final = 15.0
HANDSHAKES_MAX: Final = 64
"""The limit on concurrent handshakes.

Beyond the limit, the oldest is cancelled. A legitimate handshake takes only 2-3 round trips.
"""
REJECTION_DELAY_S: Final = 0.002
"""The delay after each rejection. It limits rejections to a few percent of one CPU; the kernel drops the excess."""
EXHAUSTION_DELAY_S: Final = 0.1
_EXHAUSTION_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

ConnectionHandler = Callable[["ReadWriteCloser"], Awaitable[None]]
StreamWrapper = Callable[[trio.SocketStream], Awaitable["ReadWriteCloser"]]


class TcpListener(IListener):
    """A listener for one address."""

    def __init__(
        self,
        handler: ConnectionHandler,
        wrap: StreamWrapper,
        nursery: trio.Nursery,
        admission: HostAdmission,
        counters: LiveCounters,
        suffix: str = "",
    ) -> None:
        """Create a listener.

        `handler` runs the handshake and returns when the handshake is done. An exception from `handler` is a bug and
        ends `nursery`. `wrap` layers the transport over a TCP connection and may raise ConnectionClosedError. `suffix`
        is appended to the listen addresses.
        """
        self._handler = handler
        self._wrap = wrap
        self._suffix = suffix
        self._nursery = nursery
        self._admission = admission
        self._counters = counters
        self._sockets: list[trio.socket.SocketType] = []
        self._handshakes: dict[trio.CancelScope, None] = {}
        self._accept_scope = trio.CancelScope()

    async def listen(self, maddr: Multiaddr) -> None:
        """Bind and start accepting connections. Raise OSError on failure."""
        _, host, _, port, *_ = split_multiaddr(str(maddr))
        listener = trio.socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
        self._sockets.append(listener)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # Outbound dials reuse this port.
        if listener.family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        await listener.bind((host, int(port)))
        listener.listen(BACKLOG)
        self._nursery.start_soon(self._accept_loop, listener)

    def get_addrs(self) -> tuple[Multiaddr, ...]:
        """Return the listen addresses with the actual ports."""
        return tuple(Multiaddr(f"{_format_listen_address(listener)}{self._suffix}") for listener in self._sockets)

    async def close(self) -> None:
        """Stop accepting connections and cancel the handshakes in progress."""
        self._accept_scope.cancel()
        for listener in self._sockets:
            listener.close()
        self._sockets.clear()
        await trio.lowlevel.checkpoint()

    async def _accept_loop(self, listener: trio.socket.SocketType) -> None:
        with self._accept_scope:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        connection, (host, *_) = await listener.accept()
                    except OSError as error:
                        if self._accept_scope.cancel_called:
                            return  # A connection arrived just as the socket was closed.
                        log.warning("cannot accept a connection", reason=str(error))
                        await trio.sleep(EXHAUSTION_DELAY_S if error.errno in _EXHAUSTION_ERRNOS else 0)
                        continue
                    if reason := self._admission.get_rejection_reason(host, trio.current_time()):
                        self._counters.dropped[reason] += 1
                        connection.close()
                        await trio.sleep(REJECTION_DELAY_S)
                    else:
                        nursery.start_soon(self._run_handshake, connection)

    async def _run_handshake(self, connection: trio.socket.SocketType) -> None:
        with trio.move_on_after(HANDSHAKE_S_MAX) as scope:
            if len(self._handshakes) >= HANDSHAKES_MAX:
                next(iter(self._handshakes)).cancel()
                self._counters.dropped["slow handshake"] += 1
            self._handshakes[scope] = None
            try:
                await self._handler(await self._wrap_socket(connection))
            except ConnectionClosedError as error:
                log.debug("connection closed before the handshake", reason=str(error))
            finally:
                self._handshakes.pop(scope, None)

    async def _wrap_socket(self, connection: trio.socket.SocketType) -> "ReadWriteCloser":
        try:
            return await self._wrap(trio.SocketStream(connection))
        except BaseException:  # Includes cancellation: the caller does not own the socket yet.
            connection.close()
            raise


async def wrap_plain_tcp(stream: trio.SocketStream) -> "ReadWriteCloser":
    return TrioTCPStream(stream)


def _format_listen_address(listener: trio.socket.SocketType) -> str:
    host, port, *_ = listener.getsockname()
    return f"/{'ip6' if ':' in host else 'ip4'}/{host}/tcp/{port}"
