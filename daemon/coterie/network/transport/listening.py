"""Taking TCP connections. What is refused costs a system call or two, and no flood takes all our time.

In place of the library's listener, which makes three tasks of each connection before anybody can look at it.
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

from coterie.network.addresses import Multiaddr, parts_of
from coterie.network.report import Tally
from coterie.network.transport.admission import HostAdmission

if TYPE_CHECKING:
    from libp2p.io.abc import ReadWriteCloser

log = structlog.get_logger(__name__)

BACKLOG: Final = 128
HANDSHAKE_S_MAX: Final = 15.0
HANDSHAKES_MAX: Final = 64
"""Under way at once. One more makes the oldest give way: who means it is done within two or three round trips."""
REFUSAL_PAUSE_S: Final = 0.002
"""After each refusal: all of them together take a few hundredths of one processor, and the kernel drops the rest."""
SCARCITY_PAUSE_S: Final = 0.1
_SCARCE: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

Greet = Callable[["ReadWriteCloser"], Awaitable[None]]
Wrap = Callable[[trio.SocketStream], Awaitable["ReadWriteCloser"]]


class TcpListener(IListener):
    """Listens at one address."""

    def __init__(
        self, greet: Greet, wrap: Wrap, nursery: trio.Nursery, admission: HostAdmission, tally: Tally, suffix: str = ""
    ) -> None:
        """`greet` shakes hands, and returns when that is done; what it raises is our own fault, and ends `nursery`.

        `wrap` makes of a TCP connection what it carries; raises ConnectionClosedError. `suffix` ends our addresses.
        """
        self._greet = greet
        self._wrap = wrap
        self._suffix = suffix
        self._nursery = nursery
        self._admission = admission
        self._tally = tally
        self._sockets: list[trio.socket.SocketType] = []
        self._handshakes: dict[trio.CancelScope, None] = {}
        self._open = trio.CancelScope()

    async def listen(self, maddr: Multiaddr) -> None:
        """Returns once it does. Raises OSError."""
        _, host, _, port, *_ = parts_of(str(maddr))
        listening = trio.socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
        self._sockets.append(listening)
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # connections are made from this port, too
        if listening.family == socket.AF_INET6:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        await listening.bind((host, int(port)))
        listening.listen(BACKLOG)
        self._nursery.start_soon(self._take_all, listening)

    def get_addrs(self) -> tuple[Multiaddr, ...]:
        """The addresses with the real ports."""
        return tuple(Multiaddr(f"{_address_of(listening)}{self._suffix}") for listening in self._sockets)

    async def close(self) -> None:
        """Takes nobody any more, and ends the handshakes that are under way."""
        self._open.cancel()
        for listening in self._sockets:
            listening.close()
        self._sockets.clear()
        await trio.lowlevel.checkpoint()

    async def _take_all(self, listening: trio.socket.SocketType) -> None:
        with self._open:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        connection, (host, *_) = await listening.accept()
                    except OSError as error:
                        if self._open.cancel_called:
                            return  # somebody came in the very turn in which the socket was closed
                        log.warning("cannot accept a connection", reason=str(error))
                        await trio.sleep(SCARCITY_PAUSE_S if error.errno in _SCARCE else 0)
                        continue
                    if objection := self._admission.objection(host, trio.current_time()):
                        self._tally.dropped[objection] += 1
                        connection.close()
                        await trio.sleep(REFUSAL_PAUSE_S)
                    else:
                        nursery.start_soon(self._shake_hands, connection)

    async def _shake_hands(self, connection: trio.socket.SocketType) -> None:
        with trio.move_on_after(HANDSHAKE_S_MAX) as patience:
            if len(self._handshakes) >= HANDSHAKES_MAX:
                next(iter(self._handshakes)).cancel()
                self._tally.dropped["slow handshake"] += 1
            self._handshakes[patience] = None
            try:
                await self._greet(await self._wrapped(connection))
            except ConnectionClosedError as error:
                log.debug("connection closed before the handshake", reason=str(error))
            finally:
                self._handshakes.pop(patience, None)

    async def _wrapped(self, connection: trio.socket.SocketType) -> "ReadWriteCloser":
        try:
            return await self._wrap(trio.SocketStream(connection))
        except BaseException:  # also when cancelled: the socket is nobody's yet
            connection.close()
            raise


async def plain(stream: trio.SocketStream) -> "ReadWriteCloser":
    """TCP and nothing else."""
    return TrioTCPStream(stream)


def _address_of(listening: trio.socket.SocketType) -> str:
    host, port, *_ = listening.getsockname()
    return f"/{'ip6' if ':' in host else 'ip4'}/{host}/tcp/{port}"
