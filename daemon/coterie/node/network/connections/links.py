"""The connection table's records: individual connections and per-peer sessions."""

from dataclasses import dataclass, field
from enum import IntEnum

import trio
from libp2p.network.connection.swarm_connection import SwarmConn

from coterie.node.network.messaging.stream_pool import StreamPool
from coterie.node.network.transport.connection import TransportConnection, find_circuit
from coterie_protocols.identity import PeerId


class Route(IntEnum):
    """The kinds of route to a peer, best first. `LIMITED` is a relay with low duration or data limits."""

    DIRECT = 0
    RELAYED = 1
    LIMITED = 2


@dataclass(slots=True, eq=False)
class Link:
    """A live connection. Times use trio's clock."""

    peer: PeerId
    connection: SwarmConn
    coterie_transport: TransportConnection
    since: float
    route: Route = Route.DIRECT
    draining: bool = False
    """Whether the connection has been replaced and will close soon. No new streams should use it."""
    fetching: bool = False
    """Whether a fetch response is being received on this connection."""
    fetch_streams: StreamPool = field(default_factory=StreamPool)
    protocols: set[str] = field(default_factory=set[str])
    """The protocols that the peer has accepted on this connection."""
    frames: int = 0
    frame_bytes: int = 0
    faults: int = 0

    @property
    def accepts_fetch(self) -> bool:
        """Whether a fetch may start. A limited circuit allows one at a time, and none once it needs renewal."""
        circuit = find_circuit(self.connection.muxed_conn) if self.route is Route.LIMITED else None
        return circuit is None or not (self.fetching or circuit.needs_renewal)

    @property
    def host(self) -> str:
        """The IP address of the peer or its NAT gateway. Empty for a connection through a relay or an HTTP proxy."""
        return self.coterie_transport.host

    @property
    def is_proxied(self) -> bool:
        """Whether this peer opened the connection through an HTTP proxy."""
        return self.route is Route.DIRECT and not self.host

    @property
    def relay_limit(self) -> str:
        """The relay's limit, such as "128 KiB or 2 min". Empty if there is no relay, or if its limit is generous."""
        circuit = find_circuit(self.connection.muxed_conn) if self.route is Route.LIMITED else None
        return str(circuit.limit) if circuit else ""

    def describe_limit(self) -> str:
        """Return the relay's limit as a suffix for the error of a broken stream."""
        return f" (the relay ends each connection after {self.relay_limit})" if self.relay_limit else ""


@dataclass(slots=True, eq=False)
class PeerSession:
    """The period during which a peer has at least one connection. Reconnecting starts a new session."""

    peer: PeerId
    outbox: trio.MemorySendChannel[bytes]
    queued: trio.MemoryReceiveChannel[bytes]
    previous: "PeerSession | None"
    links: list[Link] = field(default_factory=list[Link])
    connect_delivered: trio.Event = field(default_factory=trio.Event)
    frame_received: trio.Event = field(default_factory=trio.Event)
    """Set when the first frame arrives. Members send a greeting to peers that they know."""
    closed: trio.Event = field(default_factory=trio.Event)
    events_delivered: trio.Event = field(default_factory=trio.Event)
    received_bytes: int = 0
    sent_bytes: int = 0
    """The traffic of the connections that have closed."""

    def rank_links(self) -> list[Link]:
        """Return the connections, best route first and newest first among equals."""
        return sorted(self.links, key=lambda link: (rank_link(link), -link.since))


def rank_link(link: Link) -> tuple[bool, Route]:
    """Return a sort key in which lower is better."""
    return link.draining, link.route


def get_route(connection: SwarmConn) -> Route:
    circuit = find_circuit(connection.muxed_conn)
    if circuit is None:
        return Route.DIRECT
    return Route.LIMITED if circuit.limit.is_short else Route.RELAYED
