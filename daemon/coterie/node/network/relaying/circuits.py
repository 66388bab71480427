"""Circuit relay v2 messages, and the dialing and accepting of relayed connections.

https://github.com/libp2p/specs/blob/master/relay/circuit-v2.md
"""

from math import inf, isinf
from typing import TYPE_CHECKING, Any, Final, cast
from weakref import WeakValueDictionary

import trio
from libp2p.connection_types import ConnectionType
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.peer.id import ID
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, Limit, Status, StopMessage
from libp2p.relay.circuit_v2.pb.circuit_pb2 import PeerId as WirePeer

from coterie.node.network.addresses import CIRCUIT, Multiaddr, extract_relay_id
from coterie.node.network.connections.links import Link, Route
from coterie.node.network.messaging.framing import (
    StreamBroken,
    close_stream,
    open_stream,
    read_message,
    reset_stream,
    write_message,
)
from coterie.node.network.node import Node
from coterie.node.network.transport.connection import Circuit, CircuitLimit
from coterie.system.rate_limiter import RateLimiter
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

HOP_PROTOCOL: Final = "/libp2p/circuit/relay/0.2.0/hop"
"""The protocol for requesting a reservation or a circuit from a relay."""
STOP_PROTOCOL: Final = "/libp2p/circuit/relay/0.2.0/stop"
"""The protocol that a relay uses to connect to the destination peer."""
RELAY_FAULT: Final = "broken relay message"
"""The reason under which violations of either protocol are counted."""
_ID_BYTES_MAX: Final = 64

RESPONSE_S_MAX: Final = 10.0
INBOUND_PER_S_MAX: Final = 2.0
"""The rate limit for inbound circuits per relay.

Each circuit costs a handshake, and the per-IP handshake limits do not apply to circuits.
"""
INBOUND_BURST_MAX: Final = 32.0


def build_hop_status(status: Status.ValueType, limit: CircuitLimit | None = None) -> HopMessage:
    """Build a relay's status response."""
    return HopMessage(type=HopMessage.STATUS, status=status, limit=_encode_limit(limit) if limit else None)


def build_hop_connect(peer: PeerId) -> HopMessage:
    """Build a request for a circuit to `peer`."""
    return HopMessage(type=HopMessage.CONNECT, peer=_encode_peer(peer))


def build_stop_connect(peer: PeerId, limit: CircuitLimit) -> StopMessage:
    """Build the message that announces a circuit from `peer` to its destination."""
    return StopMessage(type=StopMessage.CONNECT, peer=_encode_peer(peer), limit=_encode_limit(limit))


def decode_peer_untrusted(peer: WirePeer) -> PeerId:
    """Return the peer ID in a relay message. Raise BadMessage if it is invalid."""
    if not 0 < len(peer.id) <= _ID_BYTES_MAX:
        raise BadMessage(f"invalid peer ID length: {len(peer.id)} bytes")
    return PeerId(ID(peer.id).to_base58())


def decode_limit(message: HopMessage | StopMessage) -> CircuitLimit:
    """Return the relay's duration and data limits. A zero or missing value means unlimited."""
    return CircuitLimit(message.limit.duration or inf, message.limit.data or inf)


def get_status_name(status: int) -> str:
    """Return the name that the specification gives `status`."""
    return Status.Name(cast(Status.ValueType, status)) if status in Status.values() else str(status)


def _encode_peer(peer: PeerId) -> WirePeer:
    return WirePeer(id=ID.from_base58(peer).to_bytes())


def _encode_limit(limit: CircuitLimit) -> Limit:
    limits = (0 if isinf(value) else int(value) for value in (limit.seconds, limit.size_bytes))
    return Limit(duration=next(limits), data=next(limits))


class RelayClient:
    """Dials and accepts relayed connections, which higher layers treat like any other connection."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._nursery: trio.Nursery
        self._dial_locks = WeakValueDictionary[PeerId, trio.Lock]()
        self.relays: set[PeerId] = set()
        """The relays on which this peer has a reservation. Circuits from other relays are rejected."""
        self._inbound_limiter = RateLimiter(INBOUND_PER_S_MAX, INBOUND_BURST_MAX)
        node.register_handler(STOP_PROTOCOL, self._accept, RELAY_FAULT)

    async def run(self) -> None:
        """Enable dialing of relayed addresses until cancelled."""
        async with trio.open_nursery() as self._nursery:
            self._node.dialer.dial_relayed = self.dial
            await trio.sleep_forever()

    async def dial(self, address: Multiaddr, peer: ID) -> object:
        """Connect to `peer` at `<relay>/p2p/<relay id>/p2p-circuit`. Raise ConnectionError on failure."""
        relay = extract_relay_id(str(address))
        link = await self._connect_to_relay(relay, Multiaddr(str(address).removesuffix(f"/p2p/{relay}{CIRCUIT}")))
        stream: INetStream | None = None
        try:
            stream = await open_stream(link.connection, HOP_PROTOCOL, RESPONSE_S_MAX)
            await write_message(stream, build_hop_connect(PeerId(peer.to_base58())), RESPONSE_S_MAX)
            response = await read_message(stream, HopMessage, RESPONSE_S_MAX)
            if response.status == Status.NO_RESERVATION:
                raise ConnectionError("the peer has no reservation on this relay")
            if response.status != Status.OK:
                raise ConnectionError(f"the relay returned {get_status_name(response.status)}")
            circuit = Circuit(stream, link.peer, decode_limit(response), address)
            raw = RawConnection(circuit, True, ConnectionType.RELAYED, [address])
            connection = await self._node.swarm.upgrade_outbound_raw_conn(raw, peer)
        except BaseException as error:  # Includes cancellation, or the relay would keep the circuit open.
            await reset_stream(stream)
            if isinstance(error, StreamBroken | BadMessage):
                raise ConnectionError(str(error)) from error
            raise
        self._nursery.start_soon(self._retain_relay, circuit)
        return connection

    async def _connect_to_relay(self, relay: PeerId, address: Multiaddr) -> Link:
        """Return a direct connection to the relay, dialing it if necessary."""
        async with self._dial_locks.setdefault(relay, trio.Lock()):
            if (link := self._find_direct_link(relay)) is None:
                await self._node.dialer.dial_direct(address, ID.from_base58(relay))
                link = self._find_direct_link(relay)
        if link is None:
            raise ConnectionError("no connection to the relay")
        return link

    def _find_direct_link(self, peer: PeerId) -> Link | None:
        session = self._node.connections.get_session(peer)
        link = session.rank_links()[0] if session else None
        return link if link and link.route is Route.DIRECT else None

    async def _retain_relay(self, circuit: Circuit) -> None:
        """Keep a non-member relay as a neighbor while the circuit is open."""
        if not self._node.is_member(circuit.relay):
            with self._node.neighbors.retain(circuit.relay):
                await circuit.closed.wait()

    async def _accept(self, link: Link, stream: "INetStream") -> None:
        """Handle an inbound circuit. The security handshake authenticates the source peer."""
        request = await read_message(stream, StopMessage, RESPONSE_S_MAX)
        if request.type != StopMessage.CONNECT:
            raise BadMessage("expected a CONNECT message")
        is_allowed = link.peer in self.relays and self._inbound_limiter.allow(link.peer, trio.current_time())
        status = Status.OK if is_allowed else Status.PERMISSION_DENIED
        await write_message(stream, StopMessage(type=StopMessage.STATUS, status=status), RESPONSE_S_MAX)
        if is_allowed:
            address = Multiaddr(f"/p2p/{link.peer}{CIRCUIT}")
            await self._upgrade_inbound(Circuit(stream, link.peer, decode_limit(request), address))
        await close_stream(stream)

    async def _upgrade_inbound(self, circuit: Circuit) -> None:
        """Upgrade an inbound circuit to a connection and wait until it closes."""
        raw = RawConnection(circuit, False, ConnectionType.RELAYED, [circuit.address])
        try:
            muxed = await self._node.swarm.upgrade_inbound_raw_conn(raw, circuit.address)
        except Exception as error:  # py-libp2p raises many unrelated types.
            raise StreamBroken(str(error)) from error
        await cast(Any, muxed).event_closed.wait()
