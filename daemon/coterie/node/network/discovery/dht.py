"""Member discovery through the IPFS Kademlia DHT: each member publishes provider records and looks up the others'.

py-libp2p's DHT is not used because it queries nodes indefinitely when a key has few providers, dials any address it is
given, stores everything it receives and prefers its local cache. Only its message types are used; the rest is in
`kademlia` and `kad_lookups`. This peer runs in client mode, because a short-lived, busy node would lose the records
stored on it.
"""

from collections.abc import Iterable
from typing import Final

import structlog
import trio

from coterie.node.network.addresses import PeerInfo, filter_untrusted_addresses
from coterie.node.network.discovery.kad_lookups import (
    METHOD,
    DhtLookups,
    LookupConnections,
    ResponseCallback,
    is_lan_dht,
    list_dht_nodes,
    open_lookup_connections,
)
from coterie.node.network.discovery.kademlia import KadKind, KadMessage, RoutingTable
from coterie.node.network.discovery.membership_handshake import MembershipHandshake
from coterie.node.network.messaging.framing import StreamBroken
from coterie.node.network.node import Node
from coterie.node.network.report import DhtReport
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.encoding import encode_link
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.rendezvous import derive_rendezvous_key, find_nearest_members, get_active_epochs

log = structlog.get_logger(__name__)

PROTOCOL: Final = "/ipfs/kad/1.0.0"
LOCAL_PROTOCOL: Final = "/ipfs/lan/kad/1.0.0"
"""The DHT protocol of nodes without global addresses."""
CID_PREFIX_BYTES: Final = 2
"""The CID's version and codec bytes. DHT keys consist of the multihash that follows them."""
ROUND_TIMEOUT_S: Final = 90.0
ROUND_INTERVAL_S: Final = 3600.0
"""The republish interval. Nodes store provider records for a day or two, but some nodes leave."""
RETRY_BASE_S, RETRY_CAP_S = 10.0, 600.0
"""The backoff bounds after a round in which no node responded."""
CHECK_INTERVAL_S: Final = 15.0
HANDSHAKES_MAX: Final = 8
REMEMBERED_NODES_MAX: Final = 12
REMEMBERED_FRESH_MS: Final = 3 * 24 * 3600 * 1000
"""Nodes that were last seen longer ago do not count toward REMEMBERED_NODES_MAX."""
PAIR_LOOKUPS_MAX: Final = 8
"""The maximum number of members whose pairwise rendezvous keys an isolated peer looks up.

While a peer is absent, three of the online members publish under the pairwise keys that they share with it.
"""


class DhtDiscovery:
    """Looks up members and publishes provider records hourly, after address changes and on request."""

    def __init__(self, node: Node, handshake: MembershipHandshake) -> None:
        self._node = node
        self._handshake = handshake
        self._local = is_lan_dht(node)
        self._protocol = LOCAL_PROTOCOL if self._local else PROTOCOL
        self._table = RoutingTable(node.peer_id)
        self._lookups = DhtLookups(node, self._table, local=self._local)
        self._requested, self._progress = trio.Event(), trio.Event()
        self._searching = False
        self._cooldown_s, self._cooldown_until = RETRY_BASE_S, float("-inf")
        self._reset_event = node.neighbors.reset_event
        self._provided_at: float | None = None
        self._providers: dict[PeerId, PeerInfo] = {}
        node.reporters.dht = self._report

    def _report(self) -> DhtReport:
        age_s = None if self._provided_at is None else trio.current_time() - self._provided_at
        return DhtReport("client", len(self._table), age_s, len(self._providers))

    async def find_peers(self) -> list[PeerInfo]:
        """Look up providers, returning as soon as one is verified as a member or the round ends.

        The returned peers are already being dialed. Cancelling this call does not stop the round. Repeated calls start
        rounds less and less often, and return an empty list in between. This is safe because an offline member does its
        own lookup when it returns.
        """
        if not self._searching and not self._reset_event.is_set() and trio.current_time() < self._cooldown_until:
            return []
        if not self._searching:
            self._requested.set()
        await self._progress.wait()
        return list(self._providers.values())

    def _start_cooldown(self) -> None:
        """Start the cooldown after a requested round, doubling it if the previous cooldown was recent."""
        now = trio.current_time()
        is_long_ago = self._reset_event.is_set() or now > self._cooldown_until + ROUND_INTERVAL_S
        self._cooldown_s = increase_backoff(0.0 if is_long_ago else self._cooldown_s, RETRY_BASE_S, ROUND_INTERVAL_S)
        self._cooldown_until, self._reset_event = now + self._cooldown_s, self._node.neighbors.reset_event

    async def run(self) -> None:
        """Run until cancelled, or until every configured node has turned out to be a member."""
        await self._repeat_rounds()
        self._node.reporters.dht = None
        self._progress.set()  # for good, so that `find_peers` no longer waits

    async def _repeat_rounds(self) -> None:
        backoff_s, due, advertised = 0.0, trio.current_time(), self._get_advertised_state()
        while self._node.settings.public or list_dht_nodes(self._node):
            if self._requested.is_set() or trio.current_time() >= due or advertised != self._get_advertised_state():
                requested = self._requested.is_set()
                self._requested, self._searching, advertised = trio.Event(), True, self._get_advertised_state()
                reached = await self._run_round()
                self._searching = False
                if requested and reached:
                    self._start_cooldown()
                self._notify_progress()
                backoff_s = 0.0 if reached else increase_backoff(backoff_s, RETRY_BASE_S, RETRY_CAP_S)
                pause_s = ROUND_INTERVAL_S if reached else backoff_s
                due = trio.current_time() + pause_s * self._node.rng.uniform(0.75, 1.0)
            with trio.move_on_after(min(CHECK_INTERVAL_S, max(0.0, due - trio.current_time()))):
                await self._requested.wait()

    def _notify_progress(self) -> None:
        self._progress.set()
        self._progress = trio.Event()

    async def _run_round(self) -> bool:
        """Look up and dial the providers of the rendezvous keys, and publish our own provider records.

        Return False if no DHT node responded.
        """
        self._providers.clear()
        reached = False
        with trio.move_on_after(ROUND_TIMEOUT_S), open_lookup_connections(self._node, self._protocol) as nodes:
            async with trio.open_nursery() as nursery:
                handshakes = trio.CapacityLimiter(HANDSHAKES_MAX)

                def on_response(response: KadMessage) -> None:
                    self._connect_to_providers(response.providers, nodes, nursery, handshakes)

                def on_member_response(response: KadMessage) -> None:
                    members = [provider for provider in response.providers if self._node.is_member(provider.peer)]
                    self._connect_to_providers(members, nodes, nursery, handshakes)

                for key in self._get_rendezvous_keys(self._node.aliases.current.published):
                    closest = await self._lookups.find_closest(
                        KadMessage(KadKind.GET_PROVIDERS, key), nodes, on_response
                    )
                    await self._provide(key, closest, nodes)
                    self._remember_nodes(closest)
                    reached = reached or bool(closest)
                await self._publish_for_absent_members(nodes, on_member_response)
                await self._look_up_pair_keys(nodes, on_response)
        return reached

    def _remember_nodes(self, nodes: Iterable[PeerInfo]) -> None:
        """Store nodes that responded, so that a restarted daemon can join the DHT without the bootstrap nodes."""
        book, now_ms = self._node.address_book, self._node.wall_ms()
        recent = {entry.peer for entry in book.list_peers("neighbour") if now_ms - entry.seen_ms < REMEMBERED_FRESH_MS}
        for node in nodes:
            if node.addresses and not self._node.is_member(node.peer) and len(recent) < REMEMBERED_NODES_MAX:
                book.add_addresses(node.peer, node.addresses, "found", "neighbour")
                book.record_seen(node.peer, now_ms)
                recent.add(node.peer)

    def _get_rendezvous_keys(self, aliases: Iterable[str]) -> list[bytes]:
        """Return the DHT keys for `aliases` in the current epochs."""
        epochs = get_active_epochs(self._node.wall_ms())
        return [
            encode_link(derive_rendezvous_key(alias, epoch))[CID_PREFIX_BYTES:] for alias in aliases for epoch in epochs
        ]

    async def _publish_for_absent_members(self, nodes: LookupConnections, on_response: ResponseCallback) -> None:
        """Publish under pairwise keys for absent members that know neither our aliases nor our addresses.

        Members on an older release use only the key derived from the coterie ID. This peer looks up that key but does
        not publish under it, because former members also know it.
        """
        awaited, coterie_id = self._node.awaited(), self._node.settings.coterie
        for key in self._get_rendezvous_keys(map(self._node.pair_alias, awaited)):
            await self._provide(
                key, await self._lookups.find_closest(KadMessage(KadKind.GET_PROVIDERS, key), nodes), nodes
            )
        if awaited and coterie_id not in self._node.aliases.current.published:
            for key in self._get_rendezvous_keys((coterie_id,)):
                await self._lookups.find_closest(KadMessage(KadKind.GET_PROVIDERS, key), nodes, on_response)

    async def _look_up_pair_keys(self, nodes: LookupConnections, on_response: ResponseCallback) -> None:
        """Look up the pairwise keys until a member connects.

        These keys work even if the aliases rotated while this peer was offline.
        """
        node = self._node
        for key in self._get_rendezvous_keys(
            map(node.pair_alias, find_nearest_members(node.peer_id, node.members(), PAIR_LOOKUPS_MAX))
        ):
            if any(node.is_member(peer) for peer in node.connections.peers()):
                return
            await self._lookups.find_closest(KadMessage(KadKind.GET_PROVIDERS, key), nodes, on_response)

    def _connect_to_providers(
        self,
        providers: Iterable[PeerInfo],
        nodes: LookupConnections,
        nursery: trio.Nursery,
        handshakes: trio.CapacityLimiter,
    ) -> None:
        """Dial new providers. Some will not respond, because provider records outlive their publishers."""

        async def connect(info: PeerInfo) -> None:
            async with handshakes:
                if not info.addresses:  # The addresses expired, or were relay addresses, which public nodes omit.
                    info = self._providers[info.peer] = await self._lookups.find_peer(info.peer, nodes)
                if await self._handshake.connect_and_verify(info, METHOD):
                    self._notify_progress()

        for provider in self._lookups.filter_peers(providers):
            existing = self._providers.get(provider.peer)
            if existing is None or (provider.addresses and not existing.addresses):
                self._providers[provider.peer] = provider
                if self._node.connections.get_session(provider.peer) is None:
                    nursery.start_soon(connect, provider)

    async def _provide(self, key: bytes, nodes: list[PeerInfo], connections: LookupConnections) -> None:
        """Publish a provider record on `nodes`, if this peer has an address that they would forward."""
        local_info = self._get_local_info()
        if not local_info.addresses:
            return

        async def publish(node: PeerInfo) -> None:
            try:
                await connections.send(node, KadMessage(KadKind.ADD_PROVIDER, key, providers=(local_info,)))
            except StreamBroken as error:
                log.debug("cannot publish the provider record", peer=node.peer, reason=str(error))
            else:
                self._provided_at = trio.current_time()

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(publish, node)

    def _get_advertised_state(self) -> tuple[PeerInfo, tuple[str, ...]]:
        """Return the addresses and aliases that this peer advertises."""
        return self._get_local_info(), self._node.aliases.current.published

    def _get_local_info(self) -> PeerInfo:
        return filter_untrusted_addresses(
            PeerInfo(self._node.peer_id, self._node.addresses.get_multiaddrs()), local=self._local
        )
