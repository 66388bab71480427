"""The connection table's records: individual connections and per-peer sessions."""

from dataclasses import dataclass, field
from enum import IntEnum

import trio
from libp2p.network.connection.swarm_connection import SwarmConn

from coterie.network.transport.carriers import Carrier, circuit_of
from coterie_protocols.identity import PeerId


class Way(IntEnum):
    """The kinds of route to a peer, best first. `LIMITED` is a relay with low duration or data limits."""

    DIRECT = 0
    RELAYED = 1
    LIMITED = 2


@dataclass(slots=True, eq=False)
class Link:
    """A live connection. Times use trio's clock."""

    peer: PeerId
    connection: SwarmConn
    carrier: Carrier
    since: float
    way: Way = Way.DIRECT
    leaving: bool = False
    """Whether the connection has been replaced and will close soon. No new streams should use it."""
    fetching: bool = False
    """Whether a fetch response is being received on this connection."""
    frames: int = 0
    frame_bytes: int = 0
    faults: int = 0

    @property
    def takes_answer(self) -> bool:
        """Whether a fetch may start. A limited circuit allows one at a time, and none once it needs renewal."""
        circuit = circuit_of(self.connection.muxed_conn) if self.way is Way.LIMITED else None
        return circuit is None or not (self.fetching or circuit.is_worn)

    @property
    def host(self) -> str:
        """The IP address of the peer or its NAT gateway. Empty for a relayed connection."""
        return self.carrier.host


@dataclass(slots=True, eq=False)
class Contact:
    """The period during which a peer has at least one connection. Reconnecting starts a new session."""

    peer: PeerId
    outbox: trio.MemorySendChannel[bytes]
    queued: trio.MemoryReceiveChannel[bytes]
    before: "Contact | None"
    links: list[Link] = field(default_factory=list[Link])
    announced: trio.Event = field(default_factory=trio.Event)
    heard: trio.Event = field(default_factory=trio.Event)
    """Set when the first frame arrives. Members send a greeting to peers that they know."""
    gone: trio.Event = field(default_factory=trio.Event)
    told: trio.Event = field(default_factory=trio.Event)

    def best_links(self) -> list[Link]:
        """Return the connections, best route first and newest first among equals."""
        return sorted(self.links, key=lambda link: (rank(link), -link.since))


def rank(link: Link) -> tuple[bool, Way]:
    """Return a sort key in which lower is better."""
    return link.leaving, link.way


def way_of(connection: SwarmConn) -> Way:
    circuit = circuit_of(connection.muxed_conn)
    if circuit is None:
        return Way.DIRECT
    return Way.LIMITED if circuit.limit.is_short else Way.RELAYED
