"""The streams that others open: they agree with us on a protocol, are answered, and harm nothing but themselves.

In place of the library's handler, whose lines have no limit, and which tells everybody all that we speak.
"""

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, cast

import structlog
import trio
from libp2p.host.basic_host import BasicHost
from libp2p.io.exceptions import IOException
from libp2p.network.connection.exceptions import RawConnError
from libp2p.network.exceptions import SwarmException

from coterie.network.connections.links import Link
from coterie.network.connections.table import Connections
from coterie.network.host.gating import Trust, TrustOf, is_open, require_listed
from coterie.network.messaging.framing import StreamBroken, abandon, finish, read_delimited, write
from coterie.network.settings import NetworkSettings
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.custom_types import TProtocol

log = structlog.get_logger(__name__)

MULTISTREAM: Final = b"/multistream/1.0.0\n"
NOT_KNOWN: Final = b"na\n"
LINE_BYTES_MAX: Final = 255
PROPOSALS_MAX: Final = 16
NEGOTIATION_TIMEOUT_S: Final = 5.0

Fault = Callable[["INetStream", str], None]
"""Is told of each stream that was reset because the peer broke the protocol, and why."""
Handler = Callable[["INetStream"], Awaitable[None]]

Answerer = Callable[[Link, "INetStream"], Awaitable[None]]
"""Speaks a protocol on an inbound stream, until it ends.

It may raise StreamBroken and BadMessage. Anything else is our own fault and ends the daemon.
"""


def peer_of(stream: "INetStream") -> PeerId:
    """The peer at the other end, as the handshake proved."""
    return PeerId(stream.muxed_conn.peer_id.to_base58())


class InboundStreams:
    """Agrees on a protocol with each stream (https://github.com/multiformats/multistream-select) and handles it."""

    def __init__(self, host: BasicHost, settings: NetworkSettings, trust_of: TrustOf, fault: Fault) -> None:
        self._handlers = host.multiselect.handlers
        self._trust_of = trust_of
        self._fault = fault
        self._streams_max = {
            Trust.MEMBER: settings.streams_per_peer_max,
            Trust.NEIGHBOUR: settings.streams_per_peer_max,
            Trust.STRANGER: settings.streams_per_stranger_max,
        }
        self._streams = Counter[PeerId]()

    def register(self, protocol: "TProtocol", handler: Handler) -> None:
        """Replaces the host's `set_stream_handler`. Raises KeyError if the table does not have the protocol."""
        require_listed(protocol)
        self._handlers[protocol] = handler

    async def handle(self, stream: "INetStream") -> None:
        """Handles a stream until it is over."""
        peer = peer_of(stream)
        trust = self._trust_of(peer)
        if self._streams[peer] >= self._streams_max[trust]:
            self._fault(stream, "too many streams")
            await stream.reset()
            return
        self._streams[peer] += 1
        try:
            handler = await self._agree(stream, trust)
            await handler(stream)
            await finish(stream)  # some of the library's handlers leave it half open
        except Exception as error:  # noqa: BLE001 - a peer can make the library raise anything
            if not isinstance(error, IOException | RawConnError | SwarmException | StreamBroken):
                log.debug("stream handler failed", peer=peer, reason=repr(error))
                self._fault(stream, "broken stream")
            await stream.reset()
        finally:
            self._streams[peer] -= 1
            if not self._streams[peer]:
                del self._streams[peer]

    async def _agree(self, stream: "INetStream", trust: Trust) -> Handler:
        """The handler of the protocol that the peer wants. Raises StreamBroken and BadMessage."""
        with trio.move_on_after(NEGOTIATION_TIMEOUT_S):
            await _say(stream, MULTISTREAM)
            if await _hear(stream) != MULTISTREAM:
                raise BadMessage("no negotiation")
            for _ in range(PROPOSALS_MAX):
                line = await _hear(stream)
                protocol = cast("TProtocol", line.decode(errors="replace").removesuffix("\n"))
                handler = self._handlers.get(protocol)
                if handler is not None and is_open(protocol, trust):
                    await _say(stream, line)
                    stream.set_protocol(protocol)
                    return handler
                await _say(stream, NOT_KNOWN)
            raise BadMessage("endless proposals")
        raise StreamBroken("no proposal in time")


async def _say(stream: "INetStream", line: bytes) -> None:
    await write(stream, bytes([len(line)]) + line, NEGOTIATION_TIMEOUT_S)


async def _hear(stream: "INetStream") -> bytes:
    return await read_delimited(stream, LINE_BYTES_MAX)


class Answering:
    """Has each stream answered in a task of ours: the library would swallow what our own bugs raise."""

    def __init__(self, nursery: trio.Nursery, host: BasicHost, connections: Connections) -> None:
        self._nursery = nursery
        self._host = host
        self._connections = connections

    def register(self, protocol: str, answerer: Answerer, fault: str) -> None:
        """Lets `answerer` speak this protocol from now on. Faults of others are counted under `fault`."""

        async def accept(stream: "INetStream") -> None:
            link, done = self._connections.link_of(stream), trio.Event()
            if link is None:
                await stream.reset()
                return
            self._nursery.start_soon(self._answer, answerer, fault, link, stream, done)
            await done.wait()

        self._host.set_stream_handler(cast(Any, protocol), accept)

    async def _answer(self, answerer: Answerer, fault: str, link: Link, stream: "INetStream", done: trio.Event) -> None:
        try:
            await answerer(link, stream)
        except StreamBroken as error:
            log.debug("stream ended", peer=link.peer, reason=str(error))
            await abandon(stream)
        except BadMessage as error:
            log.debug("invalid message", fault=fault, peer=link.peer, reason=str(error))
            self._connections.fault(link, fault)
            await abandon(stream)
        finally:
            done.set()
