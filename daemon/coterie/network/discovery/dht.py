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

from coterie.network.addresses import FoundPeer, told_by_strangers
from coterie.network.discovery.acquaintance import Acquaintances
from coterie.network.discovery.kad_walks import METHOD, Hear, Visits, Walks, is_local, visits
from coterie.network.discovery.kademlia import KadKind, KadMessage, Table
from coterie.network.messaging.framing import StreamBroken
from coterie.network.node import Node
from coterie.network.report import DhtReport
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.encoding import link
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.rendezvous import epochs_at, nearest_to, rendezvous_key

log = structlog.get_logger(__name__)

PROTOCOL: Final = "/ipfs/kad/1.0.0"
LOCAL_PROTOCOL: Final = "/ipfs/lan/kad/1.0.0"
"""The DHT protocol of nodes without global addresses."""
CID_HEAD_BYTES: Final = 2
"""The CID's version and codec bytes. DHT keys consist of the multihash that follows them."""
ROUND_TIMEOUT_S: Final = 90.0
ROUND_INTERVAL_S: Final = 3600.0
"""The republish interval. Nodes store provider records for a day or two, but some nodes leave."""
FIRST_PAUSE_S, LONGEST_PAUSE_S = 10.0, 600.0
"""The backoff bounds after a round in which no node responded."""
CHECK_INTERVAL_S: Final = 15.0
MEETINGS_MAX: Final = 8
WAITING_TRIED: Final = 8
"""How many members an isolated peer looks up under their pairwise rendezvous keys. Three of the online members publish
under those keys (`WAITING` in the core).
"""


class Dht:
    """Looks up members and publishes provider records hourly, after address changes and on request."""

    def __init__(self, node: Node, handshake: Acquaintances) -> None:
        self._node = node
        self._acquaintances = handshake
        self._local = is_local(node.settings)
        self._protocol = LOCAL_PROTOCOL if self._local else PROTOCOL
        self._table = Table(node.own)
        self._walks = Walks(node, self._table, local=self._local)
        self._wish, self._news = trio.Event(), trio.Event()
        self._looking = False
        self._rest_s, self._rests_until = FIRST_PAUSE_S, float("-inf")
        self._afresh = node.neighbours.afresh
        self._provided_at: float | None = None
        self._found: dict[PeerId, FoundPeer] = {}
        node.reporters.dht = self._report

    def _report(self) -> DhtReport:
        age_s = None if self._provided_at is None else trio.current_time() - self._provided_at
        return DhtReport("client", len(self._table), age_s, len(self._found))

    async def look(self) -> list[FoundPeer]:
        """Look up providers, returning as soon as one is verified as a member or the round ends.

        The returned peers are already being dialed. Cancelling this call does not stop the round. While a member stays
        offline, rounds back off and the result is empty, because a returning member does its own lookup.
        """
        if not self._looking and not self._afresh.is_set() and trio.current_time() < self._rests_until:
            return []
        if not self._looking:
            self._wish.set()
        await self._news.wait()
        return list(self._found.values())

    def _rest(self) -> None:
        """Start the cooldown after a requested round, doubling it if the previous cooldown was recent."""
        now = trio.current_time()
        is_long_ago = self._afresh.is_set() or now > self._rests_until + ROUND_INTERVAL_S
        self._rest_s = increase_backoff(0.0 if is_long_ago else self._rest_s, FIRST_PAUSE_S, ROUND_INTERVAL_S)
        self._rests_until, self._afresh = now + self._rest_s, self._node.neighbours.afresh

    async def run(self) -> None:
        """Run until cancelled."""
        pause_s, due, advertised = FIRST_PAUSE_S, trio.current_time(), self._shown()
        while True:
            if self._wish.is_set() or trio.current_time() >= due or advertised != self._shown():
                requested = self._wish.is_set()
                self._wish, self._looking, advertised = trio.Event(), True, self._shown()
                reached = await self._look_round()
                self._looking = False
                if requested and reached:
                    self._rest()
                self._tell_news()
                pause_s = ROUND_INTERVAL_S if reached else increase_backoff(pause_s, FIRST_PAUSE_S, LONGEST_PAUSE_S)
                due = trio.current_time() + pause_s * self._node.rng.uniform(0.75, 1.0)
            with trio.move_on_after(min(CHECK_INTERVAL_S, max(0.0, due - trio.current_time()))):
                await self._wish.wait()

    def _tell_news(self) -> None:
        self._news.set()
        self._news = trio.Event()

    async def _look_round(self) -> bool:
        """Look up and dial the providers of the rendezvous keys, and publish our own provider records.

        Return False if no DHT node responded.
        """
        self._found.clear()
        reached = False
        with trio.move_on_after(ROUND_TIMEOUT_S), visits(self._node, self._protocol) as nodes:
            async with trio.open_nursery() as nursery:
                handshakes = trio.CapacityLimiter(MEETINGS_MAX)

                def on_response(response: KadMessage) -> None:
                    self._meet(response.providers, nodes, nursery, handshakes)

                def on_member_response(response: KadMessage) -> None:
                    members = [provider for provider in response.providers if self._node.is_member(provider.peer)]
                    self._meet(members, nodes, nursery, handshakes)

                for key in self._places(self._node.aliases.now.spoken):
                    closest = await self._walks.nearest(KadMessage(KadKind.GET_PROVIDERS, key), nodes, on_response)
                    await self._provide(key, closest, nodes)
                    reached = reached or bool(closest)
                await self._wait_for_absent(nodes, on_member_response)
                await self._look_where_others_wait(nodes, on_response)
        return reached

    def _places(self, aliases: Iterable[str]) -> list[bytes]:
        """Return the DHT keys for `aliases` in the current epochs."""
        epochs = epochs_at(self._node.wall_ms())
        return [link(rendezvous_key(alias, epoch))[CID_HEAD_BYTES:] for alias in aliases for epoch in epochs]

    async def _wait_for_absent(self, nodes: Visits, on_response: Hear) -> None:
        """Publish under pairwise keys for absent members that know neither our aliases nor our addresses.

        Members on an older release use only the coterie ID. That key is looked up but not published under, because
        former members know it too.
        """
        awaited, coterie_id = self._node.awaited(), self._node.settings.coterie
        for key in self._places(map(self._node.pair_alias, awaited)):
            await self._provide(key, await self._walks.nearest(KadMessage(KadKind.GET_PROVIDERS, key), nodes), nodes)
        if awaited and coterie_id not in self._node.aliases.now.spoken:
            for key in self._places((coterie_id,)):
                await self._walks.nearest(KadMessage(KadKind.GET_PROVIDERS, key), nodes, on_response)

    async def _look_where_others_wait(self, nodes: Visits, on_response: Hear) -> None:
        """Look up the pairwise keys until a member connects. The aliases may have rotated while this peer was
        offline.
        """
        node = self._node
        for key in self._places(map(node.pair_alias, nearest_to(node.own, node.members(), WAITING_TRIED))):
            if any(node.is_member(peer) for peer in node.connections.peers()):
                return
            await self._walks.nearest(KadMessage(KadKind.GET_PROVIDERS, key), nodes, on_response)

    def _meet(
        self, providers: Iterable[FoundPeer], nodes: Visits, nursery: trio.Nursery, handshakes: trio.CapacityLimiter
    ) -> None:
        """Dial new providers. Records outlive their publishers, so some will not respond."""

        async def connect(info: FoundPeer) -> None:
            async with handshakes:
                if not info.addresses:  # Expired, or relay addresses, which public nodes do not forward.
                    info = self._found[info.peer] = await self._walks.where_is(info.peer, nodes)
                if await self._acquaintances.meet(info, METHOD):
                    self._tell_news()

        for provider in self._walks.sifted(providers):
            existing = self._found.get(provider.peer)
            if existing is None or (provider.addresses and not existing.addresses):
                self._found[provider.peer] = provider
                if self._node.connections.contact(provider.peer) is None:
                    nursery.start_soon(connect, provider)

    async def _provide(self, key: bytes, nodes: list[FoundPeer], connections: Visits) -> None:
        """Publish a provider record on `nodes`, if this peer has an address that they would forward."""
        local_info = self._own_word()
        if not local_info.addresses:
            return

        async def publish(node: FoundPeer) -> None:
            try:
                await connections.tell(node, KadMessage(KadKind.ADD_PROVIDER, key, providers=(local_info,)))
            except StreamBroken as error:
                log.debug("cannot publish the provider record", peer=node.peer, reason=str(error))
            else:
                self._provided_at = trio.current_time()

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(publish, node)

    def _shown(self) -> tuple[FoundPeer, tuple[str, ...]]:
        """Return the addresses and aliases that this peer advertises."""
        return self._own_word(), self._node.aliases.now.spoken

    def _own_word(self) -> FoundPeer:
        return told_by_strangers(FoundPeer(self._node.own, self._node.addresses.texts()), local=self._local)
