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

from coterie.node.network.addresses import Multiaddr, expand_wildcards
from coterie.node.network.bitswap.exchange import Bitswap
from coterie.node.network.bootstrap.bootstrapper import Bootstrapper, BootstrapSettings
from coterie.node.network.bootstrap.methods import (
    BootstrapMethod,
    CustomPeers,
    DiscoveryMethod,
    IpfsNodes,
    KnownPeers,
    MethodPriority,
    RelayedPeers,
    extract_peer_id,
)
from coterie.node.network.connections.address_book import AddressBook, AddressBookWriter
from coterie.node.network.connections.dialer import Dialer
from coterie.node.network.connections.links import Link, PeerSession
from coterie.node.network.connections.neighbors import Neighbors
from coterie.node.network.connections.network_changes import NetworkChangeMonitor
from coterie.node.network.connections.paths import PathReporter
from coterie.node.network.connections.proxy_dialer import ProxyDialer
from coterie.node.network.connections.reconnect import Reconnector
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.connections.targets import DialTargets
from coterie.node.network.discovery.dht import DhtDiscovery
from coterie.node.network.discovery.kad_lookups import METHOD as DHT
from coterie.node.network.discovery.kad_lookups import list_dht_nodes
from coterie.node.network.discovery.mdns import METHOD as MDNS
from coterie.node.network.discovery.mdns import MdnsDiscovery
from coterie.node.network.discovery.membership_handshake import MembershipHandshake
from coterie.node.network.host.gating import Trust
from coterie.node.network.host.hardening import HostPolicy, make_host
from coterie.node.network.host.inbound_streams import StreamDispatcher
from coterie.node.network.messaging.fetches import FETCH_PROTOCOLS, FetchProtocol
from coterie.node.network.messaging.frames import FRAMES_PROTOCOL, FrameProtocol
from coterie.node.network.messaging.gossip import Gossip
from coterie.node.network.messaging.member_streams import STREAM_PROTOCOL, StreamProtocol
from coterie.node.network.node import NetworkComponent, Node
from coterie.node.network.own_addresses import OwnAddresses, OwnAliases
from coterie.node.network.reachability.monitor import ReachabilityMonitor
from coterie.node.network.reachability.port_mapping.forwarding import create_port_mapping_service
from coterie.node.network.reachability.public_ip import create_public_ip_monitor
from coterie.node.network.relaying.service import RelayService
from coterie.node.network.report import LiveCounters, Reporters
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.admission import HostAdmission
from coterie.node.ports.blobs import Blocks
from coterie.node.ports.network import Deliver, PeerStore, Serve
from coterie.system.wall_clock import unix_ms
from coterie_protocols.effects import Aliases
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.rendezvous import derive_pairwise_alias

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
    may_read_all: IsMember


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
        self.peer_id = key.peer_id
        self._key = key
        self.secret = hmac.digest(key.seed, b"coterie network", "sha256")
        self.bound: Sequence[Multiaddr] = ()
        self.counters = LiveCounters()
        self.neighbors = Neighbors()
        self.reporters = Reporters()
        self.addresses = OwnAddresses(self._get_listen_addresses, settings.announce)
        self.aliases = OwnAliases(settings.aliases or Aliases((settings.coterie,), (settings.coterie,)))
        admission = HostAdmission(settings)
        self.connections = ConnectionTable(
            self.peer_id, settings, nursery, callbacks.deliver, self._get_trust, admission, self.counters
        )
        policy = HostPolicy(nursery, self._get_trust, admission, self._record_fault, self.counters)
        self.host = make_host(key, settings, self._get_announced_addresses, policy)
        self.swarm = cast(Swarm, self.host.get_network())
        self._dispatcher = StreamDispatcher(nursery, self.host, self.connections)
        self._compose_dialing(rng)
        self._compose_messaging()
        self.services = make_components(self._build_node(rng), callbacks.blocks)

    def _compose_dialing(self, rng: Random) -> None:
        settings, counters, peer_store = self.settings, self.counters, self.callbacks.peer_store
        self.dialer = Dialer(settings, self.swarm, self.connections, counters)
        self.address_book = AddressBook(peer_store.load_peers())
        self.address_book_writer = AddressBookWriter(self.address_book, peer_store, self.connections)
        self.dialer.watchers.append(self.address_book_writer.record_attempt)
        self.paths = PathReporter(self.connections, self.address_book, self.is_member)
        self.dialer.watchers.append(self.paths.record_attempt)
        if settings.proxy is not None:
            self.dialer.proxy = ProxyDialer(settings.proxy, self.swarm, self._may_use_proxy)
        self.targets = DialTargets(self.address_book, self._get_listen_addresses, counters)
        self.reconnector = Reconnector(
            settings,
            self.nursery,
            self.dialer,
            self.connections,
            self.address_book,
            self.targets,
            self.peer_id,
            self.is_member,
            rng,
            counters,
        )
        self.network_changes = NetworkChangeMonitor(self.addresses, self.connections, self.reconnector, self.neighbors)

    def _compose_messaging(self) -> None:
        settings, callbacks, counters = self.settings, self.callbacks, self.counters
        self.frames = FrameProtocol(settings, self.connections, callbacks.deliver, self.is_member, counters)
        self.fetches = FetchProtocol(settings, self.connections, callbacks.serve, self.is_member, counters)
        self.streams = StreamProtocol(settings, self.connections, self.reconnector, self.is_member)
        self.gossip = Gossip(settings, self.aliases, self.host, self.is_member, counters)
        self.connections.on_session = self._start_session
        self.swarm.register_notifee(self.connections)
        self._dispatcher.register(FRAMES_PROTOCOL, self._read_frames, "broken frame")
        for protocol in FETCH_PROTOCOLS:
            self._dispatcher.register(protocol, self.fetches.handle_stream, "broken request")
        self._dispatcher.register(STREAM_PROTOCOL, self.streams.handle_stream, "broken stream")

    def _build_node(self, rng: Random) -> Node:
        return Node(
            peer_id=self.peer_id,
            secret=self.secret,
            settings=self.settings,
            aliases=self.aliases,
            host=self.host,
            swarm=self.swarm,
            connections=self.connections,
            dialer=self.dialer,
            neighbors=self.neighbors,
            addresses=self.addresses,
            address_book=self.address_book,
            targets=self.targets,
            is_member=self.is_member,
            may_read_all=self.callbacks.may_read_all,
            members=self.callbacks.members,
            awaited=self.callbacks.awaited,
            pair_alias=partial(derive_pairwise_alias, self._key),
            missing=lambda: self.reconnector.get_selected() - self.connections.peers(),
            deliver=self.callbacks.deliver,
            register_handler=self._dispatcher.register,
            counters=self.counters,
            reporters=self.reporters,
            rng=rng,
            wall_ms=unix_ms,
        )

    def _get_trust(self, peer: PeerId) -> Trust:
        if self.is_member(peer):
            return Trust.MEMBER
        return Trust.NEIGHBOR if peer in self.neighbors else Trust.UNTRUSTED

    def _may_use_proxy(self, peer: PeerId) -> bool:
        return self.is_member(peer) or peer in map(extract_peer_id, self.settings.bootstrap)

    def _get_listen_addresses(self) -> Sequence[str]:
        return [str(address) for address in expand_wildcards(self.bound)]

    def _get_announced_addresses(self, _: Sequence[Multiaddr]) -> list[Multiaddr]:
        """Return the addresses to advertise through identify."""
        return [Multiaddr(text) for text in self.addresses.get_multiaddrs()]

    def _start_session(self, session: PeerSession) -> None:
        self.nursery.start_soon(self.frames.write_all, session)
        self.reconnector.on_connected(session.peer)

    async def _read_frames(self, link: Link, stream: "INetStream") -> None:
        if session := self.connections.get_session(link.peer):
            await self.frames.read_all(link, session, stream)

    def _record_fault(self, stream: "INetStream", reason: str) -> None:
        """Record a protocol violation reported by `InboundStreams`."""
        if link := self.connections.get_link(stream):
            self.connections.record_fault(link, reason)


@dataclass(frozen=True, slots=True)
class NetworkServices:
    """All enabled components. The named ones are also in `all`."""

    reachability: ReachabilityMonitor
    bootstrapper: Bootstrapper
    exchange: Bitswap
    all: tuple[NetworkComponent, ...]


def make_components(node: Node, blocks: Blocks) -> NetworkServices:
    """Create the components enabled by the settings."""
    settings = node.settings
    handshake = MembershipHandshake(node)
    reachability = ReachabilityMonitor(node)
    components: list[NetworkComponent] = [reachability, RelayService(node, reachability)]
    methods: list[BootstrapMethod] = []
    if settings.bootstrap:
        methods.append(CustomPeers(settings.bootstrap))
    methods.append(KnownPeers(node.address_book, node.members, node.connections.peers, settings.public))
    if settings.mdns != "off":
        mdns = MdnsDiscovery(node, handshake)
        components.append(mdns)
        methods.append(DiscoveryMethod(MDNS, MethodPriority.MDNS, mdns.find_peers))
    if settings.ipfs_nodes:
        methods.append(IpfsNodes(settings.ipfs_nodes, node.rng))
    if settings.public or list_dht_nodes(node):
        dht = DhtDiscovery(node, handshake)
        components.append(dht)
        methods.append(DiscoveryMethod(DHT, MethodPriority.DHT, dht.find_peers))
    methods.append(RelayedPeers(node.address_book, node.missing, node.connections.peers))
    if settings.map_port:
        components.append(create_port_mapping_service(node))
    if settings.public and settings.ip_services:
        components.append(create_public_ip_monitor(node))
    bootstrapper = Bootstrapper(node, handshake, methods, BootstrapSettings(), settings.history_file)
    exchange = Bitswap(node, blocks)
    return NetworkServices(reachability, bootstrapper, exchange, (*components, bootstrapper, exchange))
