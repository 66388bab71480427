"""The interface of the network components and the state that they share."""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from random import Random
from typing import Protocol

from libp2p.host.basic_host import BasicHost
from libp2p.network.swarm import Swarm

from coterie.node.network.connections.address_book import AddressBook
from coterie.node.network.connections.dialer import Dialer
from coterie.node.network.connections.neighbors import Neighbors
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.connections.targets import DialTargets
from coterie.node.network.host.inbound_streams import ProtocolHandler
from coterie.node.network.own_addresses import OwnAddresses, OwnAliases
from coterie.node.network.report import LiveCounters, Reporters
from coterie.node.network.settings import NetworkSettings
from coterie.node.ports.network import Deliver
from coterie_protocols.identity import PeerId


@dataclass(frozen=True, slots=True)
class Node:
    """The libp2p host and the state shared by all network components."""

    peer_id: PeerId
    """This peer's ID."""
    secret: bytes
    """A secret for deriving unguessable identifiers. It is stable across restarts."""
    settings: NetworkSettings
    aliases: OwnAliases
    """The names that represent the coterie wherever non-members can observe them."""
    host: BasicHost
    swarm: Swarm
    connections: ConnectionTable
    dialer: Dialer
    neighbors: Neighbors
    addresses: OwnAddresses
    is_member: Callable[[PeerId], bool]
    may_read_all: Callable[[PeerId], bool]
    """Returns whether a peer is a member that may fetch any block."""
    members: Callable[[], Collection[PeerId]]
    awaited: Callable[[], Collection[PeerId]]
    """Returns the absent members for which this peer publishes under pairwise rendezvous keys."""
    pair_alias: Callable[[PeerId], str]
    """Returns the alias shared only with the given member."""
    address_book: AddressBook
    """The known peers. Changes are saved automatically; record discoveries with `add_addresses`."""
    targets: DialTargets
    """Selects the addresses at which to dial a peer."""
    missing: Callable[[], frozenset[PeerId]]
    """Returns the members that should be connected but are not."""
    deliver: Deliver
    register_handler: Callable[[str, ProtocolHandler, str], None]
    """See `StreamDispatcher.register`."""
    counters: LiveCounters
    reporters: Reporters
    """Collects the components' reports for `coterie network status`."""
    rng: Random
    wall_ms: Callable[[], int]
    """Returns Unix time in milliseconds."""


class NetworkComponent(Protocol):
    """A background service of the adapter other than frames, gossip and fetches. Each runs in its own task.

    Its constructor takes the `Node` and may register stream handlers. The host is not running at that point.
    """

    async def run(self) -> None:
        """Run until cancelled, while the host is running. An exception is a bug and stops the daemon."""
        ...
