"""Members find each other through the Kademlia DHT of IPFS: each leaves word of itself there, and looks for the others.

py-libp2p has a DHT of its own. Searching for few providers it asks every node it hears of, without end; it dials
whatever strangers tell it, keeps all that it is sent, and answers from its own memory first. So the messages are the
library's, and the rest is in `kademlia` and the files called `kad_…`. We ask and serve nobody: a node that is up for
hours, and busy with other things, would lose what others entrust to it.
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
"""The protocol of nodes that have no global addresses."""
CID_HEAD_BYTES: Final = 2
"""Version and codec; the DHT knows what stands behind them, the multihash."""
ROUND_TIMEOUT_S: Final = 90.0
ROUND_INTERVAL_S: Final = 3600.0
"""Nodes keep our word for a day or two, but some of them leave."""
FIRST_PAUSE_S, LONGEST_PAUSE_S = 10.0, 600.0
"""After a round in which no node answered; doubled each time."""
CHECK_INTERVAL_S: Final = 15.0
MEETINGS_MAX: Final = 8
WAITING_TRIED: Final = 8
"""The number of members that a lonely one looks for, each at the place that the two share. Three of those that are up
wait there (`WAITING` in the core)."""


class Dht:
    """Looks for members and leaves word of us: every hour, when we have moved, and whenever somebody asks."""

    def __init__(self, node: Node, acquaintances: Acquaintances) -> None:
        self._node = node
        self._acquaintances = acquaintances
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
        """Finds others in the DHT; returns as soon as one of them has turned out to be a member, or the round is over.

        They are dialled already. The round goes on when this is cancelled. While a member stays away, new rounds become
        rare and the answer is nobody: whoever comes back looks for us.
        """
        if not self._looking and not self._afresh.is_set() and trio.current_time() < self._rests_until:
            return []
        if not self._looking:
            self._wish.set()
        await self._news.wait()
        return list(self._found.values())

    def _rest(self) -> None:
        """After a round that somebody asked for; twice as long as last time, if that was not long ago."""
        now = trio.current_time()
        is_long_ago = self._afresh.is_set() or now > self._rests_until + ROUND_INTERVAL_S
        self._rest_s = increase_backoff(0.0 if is_long_ago else self._rest_s, FIRST_PAUSE_S, ROUND_INTERVAL_S)
        self._rests_until, self._afresh = now + self._rest_s, self._node.neighbours.afresh

    async def run(self) -> None:
        """Runs until cancelled."""
        pause_s, due, word = FIRST_PAUSE_S, trio.current_time(), self._shown()
        while True:
            if self._wish.is_set() or trio.current_time() >= due or word != self._shown():
                wished = self._wish.is_set()
                self._wish, self._looking, word = trio.Event(), True, self._shown()
                reached = await self._look_round()
                self._looking = False
                if wished and reached:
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
        """Dials at once who else left word of itself, and leaves word of us where the others will look.

        False if there were no nodes to do it with.
        """
        self._found.clear()
        reached = False
        with trio.move_on_after(ROUND_TIMEOUT_S), visits(self._node, self._protocol) as nodes:
            async with trio.open_nursery() as nursery:
                meetings = trio.CapacityLimiter(MEETINGS_MAX)

                def hear(answer: KadMessage) -> None:
                    self._meet(answer.providers, nodes, nursery, meetings)

                def hear_of_members(answer: KadMessage) -> None:
                    known = [each for each in answer.providers if self._node.is_member(each.peer)]
                    self._meet(known, nodes, nursery, meetings)

                for key in self._places(self._node.aliases.now.spoken):
                    nearest = await self._walks.nearest(KadMessage(KadKind.GET_PROVIDERS, key), nodes, hear)
                    await self._provide(key, nearest, nodes)
                    reached = reached or bool(nearest)
                await self._wait_for_absent(nodes, hear_of_members)
                await self._look_where_others_wait(nodes, hear)
        return reached

    def _places(self, aliases: Iterable[str]) -> list[bytes]:
        """The keys in the DHT at which those meet today who know these names."""
        epochs = epochs_at(self._node.wall_ms())
        return [link(rendezvous_key(alias, epoch))[CID_HEAD_BYTES:] for alias in aliases for epoch in epochs]

    async def _wait_for_absent(self, nodes: Visits, hear: Hear) -> None:
        """Leaves word of us where an absent member looks that knows neither our aliases nor our addresses.

        One of an older release looks for us under the coterie's id alone. There we only look for it: former members
        know that place, too.
        """
        awaited, by_id = self._node.awaited(), self._node.settings.coterie
        for key in self._places(map(self._node.pair_alias, awaited)):
            await self._provide(key, await self._walks.nearest(KadMessage(KadKind.GET_PROVIDERS, key), nodes), nodes)
        if awaited and by_id not in self._node.aliases.now.spoken:
            for key in self._places((by_id,)):
                await self._walks.nearest(KadMessage(KadKind.GET_PROVIDERS, key), nodes, hear)

    async def _look_where_others_wait(self, nodes: Visits, hear: Hear) -> None:
        """Looks there while no member is connected: this peer may have slept while the aliases changed."""
        node = self._node
        for key in self._places(map(node.pair_alias, nearest_to(node.own, node.members(), WAITING_TRIED))):
            if any(node.is_member(peer) for peer in node.connections.peers()):
                return
            await self._walks.nearest(KadMessage(KadKind.GET_PROVIDERS, key), nodes, hear)

    def _meet(
        self, found: Iterable[FoundPeer], nodes: Visits, nursery: trio.Nursery, meetings: trio.CapacityLimiter
    ) -> None:
        """Records outlive their makers: whoever does not answer is forgotten again."""

        async def meet(one: FoundPeer) -> None:
            async with meetings:
                if not one.addresses:  # old, or led through relays, which public nodes do not pass on
                    one = self._found[one.peer] = await self._walks.where_is(one.peer, nodes)
                if await self._acquaintances.meet(one, METHOD):
                    self._tell_news()

        for each in self._walks.sifted(found):
            known = self._found.get(each.peer)
            if known is None or (each.addresses and not known.addresses):
                self._found[each.peer] = each
                if self._node.connections.contact(each.peer) is None:
                    nursery.start_soon(meet, each)

    async def _provide(self, key: bytes, nodes: list[FoundPeer], visits: Visits) -> None:
        """Leaves word of us at these nodes, if we can be reached at an address that they would pass on."""
        own = self._own_word()
        if not own.addresses:
            return

        async def tell(node: FoundPeer) -> None:
            try:
                await visits.tell(node, KadMessage(KadKind.ADD_PROVIDER, key, providers=(own,)))
            except StreamBroken as error:
                log.debug("cannot publish the provider record", peer=node.peer, reason=str(error))
            else:
                self._provided_at = trio.current_time()

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(tell, node)

    def _shown(self) -> tuple[FoundPeer, tuple[str, ...]]:
        """The addresses that others find of us, and the names under which they find them."""
        return self._own_word(), self._node.aliases.now.spoken

    def _own_word(self) -> FoundPeer:
        return told_by_strangers(FoundPeer(self._node.own, self._node.addresses.texts()), local=self._local)
