"""Builds the host and its components and wires them together.

`make_components` creates the components other than frames, gossip and fetches, according to the settings.
"""

import hmac
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import TYPE_CHECKING, cast

import trio
from libp2p.network.swarm import Swarm

from coterie.network.addresses import Multiaddr, expand_wildcards
from coterie.network.bitswap.exchange import Bitswap
from coterie.network.bootstrap.bootstrapper import Bootstrapper, BootstrapSettings
from coterie.network.bootstrap.methods import (
    CustomPeers,
    DiscoveryMethod,
    IpfsNodes,
    KnownPeers,
    Method,
    MethodPriority,
    ThroughRelays,
)
from coterie.network.connections.dialling import Dialler
from coterie.network.connections.keepers import Keepers
from coterie.network.connections.links import Contact, Link
from coterie.network.connections.neighbours import Neighbours
from coterie.network.connections.network_changes import NetworkChanges
from coterie.network.connections.peer_book import BookKeeping, PeerBook
from coterie.network.connections.table import Connections
from coterie.network.connections.targets import Targets
from coterie.network.discovery.acquaintance import Acquaintances
from coterie.network.discovery.dht import Dht
from coterie.network.discovery.kad_walks import METHOD as DHT
from coterie.network.discovery.mdns import METHOD as MDNS
from coterie.network.discovery.mdns import Mdns
from coterie.network.host.gating import Trust
from coterie.network.host.hardening import HostPolicy, make_host
from coterie.network.host.inbound_streams import Answering
from coterie.network.messaging.fetches import FETCH_PROTOCOL, Fetches
from coterie.network.messaging.frames import FRAMES_PROTOCOL, Frames
from coterie.network.messaging.gossip import Gossip
from coterie.network.node import NetworkPart, Node
from coterie.network.own_addresses import OwnAddresses, OwnAliases
from coterie.network.reachability.own_reachability import Reachability
from coterie.network.reachability.port_mapping.forwarding import port_forwarding
from coterie.network.reachability.public_ip import public_ip
from coterie.network.relaying.relaying import Relaying
from coterie.network.report import Reporters, Tally
from coterie.network.settings import NetworkSettings
from coterie.network.transport.admission import HostAdmission
from coterie.ports.blobs import Blocks
from coterie.ports.network import Deliver, PeerStore, Serve
from coterie.system.wall_clock import unix_ms
from coterie_protocols.effects import Aliases
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.rendezvous import pair_alias

if TYPE_CHECKING:
    from libp2p.abc import INetStream

IsMember = Callable[[PeerId], bool]


@dataclass(frozen=True, slots=True)
class NetworkCallbacks:
    """The callbacks that the network invokes. See `open_network`."""

    deliver: Deliver
    serve: Serve
    is_member: IsMember
    members: Callable[[], Collection[PeerId]]
    peer_store: PeerStore
    blocks: Blocks
    awaited: Callable[[], Collection[PeerId]]


class Composition:
    """The fully wired network adapter, not yet running."""

    def __init__(
        self,
        nursery: trio.Nursery,
        key: SigningKey,
        settings: NetworkSettings,
        callbacks: NetworkCallbacks,
        rng: Random,
    ) -> None:
        self.nursery = nursery
        self.settings = settings
        self.callbacks = callbacks
        self.is_member = callbacks.is_member
        self.own = key.peer_id
        self._key = key
        self.secret = hmac.digest(key.seed, b"coterie network", "sha256")
        self.bound: Sequence[Multiaddr] = ()
        self.tally = Tally()
        self.neighbours = Neighbours()
        self.reporters = Reporters()
        self.addresses = OwnAddresses(self._listened, settings.announce)
        self.aliases = OwnAliases(settings.aliases or Aliases((settings.coterie,), (settings.coterie,)))
        admission = HostAdmission(settings)
        self.connections = Connections(settings, nursery, callbacks.deliver, self._trust_of, admission, self.tally)
        policy = HostPolicy(nursery, self._trust_of, admission, self._fault, self.tally)
        self.host = make_host(key, settings, self._announced, policy)
        self.swarm = cast(Swarm, self.host.get_network())
        self._answering = Answering(nursery, self.host, self.connections)
        self._compose_dialling(rng)
        self._compose_messaging()
        self.parts = make_parts(self._node(rng), callbacks.blocks)

    def _compose_dialling(self, rng: Random) -> None:
        settings, counters, peer_store = self.settings, self.tally, self.callbacks.peer_store
        self.dialler = Dialler(settings, self.swarm, self.connections, counters)
        self.book = PeerBook(peer_store.known_peers())
        self.book_keeping = BookKeeping(self.book, peer_store, self.connections)
        self.dialler.watchers.append(self.book_keeping.note)
        self.targets = Targets(self.book, self._listened, counters)
        self.keepers = Keepers(
            settings,
            self.nursery,
            self.dialler,
            self.connections,
            self.book,
            self.targets,
            self.own,
            self.is_member,
            rng,
            counters,
        )
        self.network_changes = NetworkChanges(self.addresses, self.connections, self.keepers, self.neighbours)

    def _compose_messaging(self) -> None:
        settings, callbacks, counters = self.settings, self.callbacks, self.tally
        self.frames = Frames(settings, self.connections, callbacks.deliver, self.is_member, counters)
        self.fetches = Fetches(settings, self.connections, callbacks.serve, self.is_member, counters)
        self.gossip = Gossip(settings, self.aliases, self.host, self.is_member, counters)
        self.connections.on_contact = self._greet
        self.swarm.register_notifee(self.connections)
        self._answering.register(FRAMES_PROTOCOL, self._read_frames, "broken frame")
        self._answering.register(FETCH_PROTOCOL, self.fetches.answer, "broken request")

    def _node(self, rng: Random) -> Node:
        return Node(
            own=self.own,
            secret=self.secret,
            settings=self.settings,
            aliases=self.aliases,
            host=self.host,
            swarm=self.swarm,
            connections=self.connections,
            dialler=self.dialler,
            neighbours=self.neighbours,
            addresses=self.addresses,
            book=self.book,
            targets=self.targets,
            is_member=self.is_member,
            members=self.callbacks.members,
            awaited=self.callbacks.awaited,
            pair_alias=partial(pair_alias, self._key),
            missing=lambda: self.keepers.wanted() - self.connections.peers(),
            deliver=self.callbacks.deliver,
            answer=self._answering.register,
            tally=self.tally,
            reporters=self.reporters,
            rng=rng,
            wall_ms=unix_ms,
        )

    def _trust_of(self, peer: PeerId) -> Trust:
        if self.is_member(peer):
            return Trust.MEMBER
        return Trust.NEIGHBOUR if peer in self.neighbours else Trust.STRANGER

    def _listened(self) -> Sequence[str]:
        return [str(address) for address in expand_wildcards(self.bound)]

    def _announced(self, _: Sequence[Multiaddr]) -> list[Multiaddr]:
        """Return the addresses to advertise through identify."""
        return [Multiaddr(text) for text in self.addresses.texts()]

    def _greet(self, session: Contact) -> None:
        self.nursery.start_soon(self.frames.write_all, session)
        self.keepers.nudge(session.peer)

    async def _read_frames(self, link: Link, stream: "INetStream") -> None:
        if session := self.connections.contact(link.peer):
            await self.frames.read_all(link, session, stream)

    def _fault(self, stream: "INetStream", reason: str) -> None:
        """Record a protocol violation reported by `InboundStreams`."""
        if link := self.connections.link_of(stream):
            self.connections.fault(link, reason)


@dataclass(frozen=True, slots=True)
class Parts:
    """All enabled components, plus the two that are accessed by name."""

    bootstrapper: Bootstrapper
    exchange: Bitswap
    all: tuple[NetworkPart, ...]


def make_parts(node: Node, blocks: Blocks) -> Parts:
    """Create the components enabled by the settings."""
    settings = node.settings
    handshake = Acquaintances(node)
    reachability = Reachability(node)
    components: list[NetworkPart] = [reachability, Relaying(node, reachability)]
    methods: list[Method] = []
    if settings.bootstrap:
        methods.append(CustomPeers(settings.bootstrap))
    methods.append(KnownPeers(node.book, node.members, node.connections.peers))
    if settings.mdns != "off":
        mdns = Mdns(node, handshake)
        components.append(mdns)
        methods.append(DiscoveryMethod(MDNS, MethodPriority.MDNS, mdns.look))
    if settings.public and settings.ipfs_nodes:
        methods.append(IpfsNodes(settings.ipfs_nodes, node.rng))
    if settings.public:
        dht = Dht(node, handshake)
        components.append(dht)
        methods.append(DiscoveryMethod(DHT, MethodPriority.DHT, dht.look))
    methods.append(ThroughRelays(node.book, node.missing, node.connections.peers))
    if settings.map_port:
        components.append(port_forwarding(node))
    if settings.public and settings.ip_services:
        components.append(public_ip(node))
    bootstrapper = Bootstrapper(node, handshake, methods, BootstrapSettings(), settings.history_file)
    exchange = Bitswap(node, blocks)
    return Parts(bootstrapper, exchange, (*components, bootstrapper, exchange))
