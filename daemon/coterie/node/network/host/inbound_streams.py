"""Protocol negotiation, dispatch and error isolation for inbound streams.

Replaces py-libp2p's handler, which does not limit line lengths and lists all protocols to any peer.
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

from coterie.node.network.connections.links import Link
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.host.gating import Trust, TrustLookup, is_allowed, require_listed
from coterie.node.network.messaging.framing import StreamBroken, close_stream, read_delimited, reset_stream, write
from coterie.node.network.messaging.multistream import LINE_BYTES_MAX
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.custom_types import TProtocol

log = structlog.get_logger(__name__)

MULTISTREAM: Final = b"/multistream/1.0.0\n"
NOT_AVAILABLE: Final = b"na\n"
PROPOSALS_MAX: Final = 16
NEGOTIATION_TIMEOUT_S: Final = 5.0

FaultCallback = Callable[["INetStream", str], None]
"""Called with the stream and the reason when a stream is reset for a protocol violation."""
Handler = Callable[["INetStream"], Awaitable[None]]

ProtocolHandler = Callable[[Link, "INetStream"], Awaitable[None]]
"""Handles an inbound stream until it ends.

It may raise StreamBroken or BadMessage. Any other exception is a bug and stops the daemon.
"""


def get_remote_peer(stream: "INetStream") -> PeerId:
    """Return the authenticated ID of the remote peer."""
    return PeerId(stream.muxed_conn.peer_id.to_base58())


class InboundStreams:
    """Negotiates each stream's protocol (https://github.com/multiformats/multistream-select) and runs its handler."""

    def __init__(
        self, host: BasicHost, settings: NetworkSettings, get_trust: TrustLookup, on_fault: FaultCallback
    ) -> None:
        self._handlers = host.multiselect.handlers
        self._get_trust = get_trust
        self._on_fault = on_fault
        self._streams_max = {
            Trust.MEMBER: settings.streams_per_peer_max,
            Trust.NEIGHBOR: settings.streams_per_peer_max,
            Trust.UNTRUSTED: settings.streams_per_untrusted_peer_max,
        }
        self._streams = Counter[PeerId]()

    def register(self, protocol: "TProtocol", handler: Handler) -> None:
        """Replace the host's `set_stream_handler`. Raise KeyError if the protocol is not in the access table."""
        require_listed(protocol)
        self._handlers[protocol] = handler

    async def handle(self, stream: "INetStream") -> None:
        """Handle a stream until it ends."""
        peer = get_remote_peer(stream)
        trust = self._get_trust(peer)
        if self._streams[peer] >= self._streams_max[trust]:
            self._on_fault(stream, "too many streams")
            await stream.reset()
            return
        self._streams[peer] += 1
        try:
            handler = await self._negotiate(stream, trust)
            await handler(stream)
            await close_stream(stream)  # Some py-libp2p handlers leave the stream half-open.
        except Exception as error:  # noqa: BLE001 - a peer can make py-libp2p raise any exception
            if not isinstance(error, IOException | RawConnError | SwarmException | StreamBroken):
                log.debug("stream handler failed", peer=peer, reason=repr(error))
                self._on_fault(stream, "broken stream")
            await stream.reset()
        finally:
            self._streams[peer] -= 1
            if not self._streams[peer]:
                del self._streams[peer]

    async def _negotiate(self, stream: "INetStream", trust: Trust) -> Handler:
        """Return the handler of the negotiated protocol. Raise StreamBroken or BadMessage on failure."""
        with trio.move_on_after(NEGOTIATION_TIMEOUT_S):
            await _write_line(stream, MULTISTREAM)
            if await _read_line(stream) != MULTISTREAM:
                raise BadMessage("invalid multistream header")
            for _ in range(PROPOSALS_MAX):
                line = await _read_line(stream)
                protocol = cast("TProtocol", line.decode(errors="replace").removesuffix("\n"))
                handler = self._handlers.get(protocol)
                if handler is not None and is_allowed(protocol, trust):
                    await _write_line(stream, line)
                    stream.set_protocol(protocol)
                    return handler
                await _write_line(stream, NOT_AVAILABLE)
            raise BadMessage("too many protocol proposals")
        raise StreamBroken("protocol negotiation timed out")


async def _write_line(stream: "INetStream", line: bytes) -> None:
    await write(stream, bytes([len(line)]) + line, NEGOTIATION_TIMEOUT_S)


async def _read_line(stream: "INetStream") -> bytes:
    return await read_delimited(stream, LINE_BYTES_MAX)


class StreamDispatcher:
    """Runs stream handlers in the adapter's own nursery, because py-libp2p would swallow their exceptions."""

    def __init__(self, nursery: trio.Nursery, host: BasicHost, connections: ConnectionTable) -> None:
        self._nursery = nursery
        self._host = host
        self._connections = connections

    def register(self, protocol: str, handler: ProtocolHandler, fault: str) -> None:
        """Register `handler` for `protocol`. Protocol violations are counted under the reason `fault`."""

        async def accept(stream: "INetStream") -> None:
            link, done = self._connections.get_link(stream), trio.Event()
            if link is None:
                await stream.reset()
                return
            self._nursery.start_soon(self._run_handler, handler, fault, link, stream, done)
            await done.wait()

        self._host.set_stream_handler(cast(Any, protocol), accept)

    async def _run_handler(
        self, handler: ProtocolHandler, fault: str, link: Link, stream: "INetStream", done: trio.Event
    ) -> None:
        try:
            await handler(link, stream)
        except StreamBroken as error:
            log.debug("stream ended", peer=link.peer, reason=str(error))
            await reset_stream(stream)
        except BadMessage as error:
            log.debug("invalid message", fault=fault, peer=link.peer, reason=str(error))
            self._connections.record_fault(link, fault)
            await reset_stream(stream)
        except Exception:  # a bug that one peer's request triggers must not stop the daemon
            log.exception("a stream handler failed with an internal error", peer=link.peer)
            await reset_stream(stream)
        finally:
            done.set()
