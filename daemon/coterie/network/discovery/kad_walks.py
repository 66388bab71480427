"""Ways through the DHT: from the nodes that we know to those nearest to a key, or to where a peer is.

All that is dialled goes through our `Dialler`, and a visit to a node ends when its search does.
"""

from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Final

import base58
import structlog
import trio

from coterie.network.addresses import FoundPeer, dialable_untrusted, ip_of, is_global, told_by_strangers
from coterie.network.connections.links import Contact
from coterie.network.discovery.kademlia import (
    MESSAGE_BYTES_MAX,
    KadKind,
    KadMessage,
    NodeSearch,
    Table,
    decode_kad_untrusted,
    encode_kad,
)
from coterie.network.messaging.framing import MessageReader, StreamBroken, abandon, finish, open_stream, write
from coterie.network.node import Node
from coterie.network.settings import NetworkSettings
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

METHOD: Final = "dht"
VISITED_MAX: Final = 24
"""Nodes connected at once for one search; the first ones have to go when more are needed."""
ADDRESSES_TRIED_MAX: Final = 2
DIAL_TIMEOUT_S: Final = 3.0
"""Half of the nodes that one is told of are gone, and there are others. Members that are to be dialled come first."""
ANSWER_TIMEOUT_S: Final = 5.0

AT_ONCE: Final = 6
"""Questions under way. With two addresses each they leave the dialler room for others."""

Hear = Callable[[KadMessage], None]


class Visits:
    """The connections to nodes that one search needs. Use it as made by `visits`."""

    def __init__(self, node: Node, protocol: str) -> None:
        self._node = node
        self._protocol = protocol
        self._visited: dict[PeerId, ExitStack] = {}

    async def ask(self, whom: FoundPeer, message: KadMessage) -> KadMessage:
        """The answer of one node. Raises StreamBroken, and BadMessage."""
        stream = await self._say(whom, message)
        try:
            with trio.fail_after(ANSWER_TIMEOUT_S):
                data = await MessageReader(stream, MESSAGE_BYTES_MAX, ANSWER_TIMEOUT_S).frame()
        except trio.TooSlowError:
            raise StreamBroken("no answer") from None
        finally:
            await abandon(stream)
        if data is None:
            raise StreamBroken("no answer")
        return decode_kad_untrusted(data)

    async def tell(self, whom: FoundPeer, message: KadMessage) -> None:
        """Sends a message that has no answer. Raises StreamBroken."""
        await finish(await self._say(whom, message))

    async def _say(self, whom: FoundPeer, message: KadMessage) -> "INetStream":
        contact = await self._reach(whom)
        stream = await open_stream(contact.best_links()[0].connection, self._protocol, ANSWER_TIMEOUT_S)
        try:
            await write(stream, encode_kad(message), ANSWER_TIMEOUT_S)
        except BaseException:  # also when cancelled: the stream is nobody's yet
            await abandon(stream)
            raise
        return stream

    async def _reach(self, whom: FoundPeer) -> Contact:
        if whom.peer not in self._visited:
            if len(self._visited) >= VISITED_MAX:
                self._visited.pop(next(iter(self._visited))).close()
            self._visited[whom.peer] = stack = ExitStack()
            stack.enter_context(visit(self._node, whom.peer))
        if self._node.connections.contact(whom.peer) is None:
            told = (dialable_untrusted(text, whom.peer) for text in sorted(whom.addresses))  # IPv4 first
            with trio.move_on_after(DIAL_TIMEOUT_S):
                await self._node.dialler.dial(whom.peer, [each for each in told if each][:ADDRESSES_TRIED_MAX], METHOD)
        if (contact := self._node.connections.contact(whom.peer)) is None:
            raise StreamBroken("it cannot be reached")
        return contact

    def end(self) -> None:
        """Hangs up where nobody else wants the connection."""
        while self._visited:
            self._visited.popitem()[1].close()


@contextmanager
def visits(node: Node, protocol: str) -> Generator[Visits]:
    """Visits that are over when the context is left."""
    made = Visits(node, protocol)
    try:
        yield made
    finally:
        made.end()


@contextmanager
def visit(node: Node, peer: PeerId) -> Generator[None]:
    """While it stands `peer` may stay. Afterwards it goes, if it came for this alone."""
    was_here = node.connections.contact(peer) is not None
    with node.neighbours.kept(peer, "DHT"):
        yield
    contact = node.connections.contact(peer)
    if contact and not was_here and peer not in node.neighbours and not node.is_member(peer):
        for link in contact.links.copy():
            node.connections.cut(link)


class Walks:
    """Walks through the DHT. Nodes that are met on the way stay in the table."""

    def __init__(self, node: Node, table: Table, *, local: bool) -> None:
        self._node = node
        self._table = table
        self._local = local
        self._beginnings = _beginnings(node.settings)

    async def nearest(self, question: KadMessage, visits: Visits, hear: Hear = lambda _: None) -> list[FoundPeer]:
        """The nodes nearest to the question's key, the nearest first. `hear` gets each answer as soon as it comes."""
        search = NodeSearch(
            question.key, [*self._table.nearest(question.key), *self._beginnings, *self._strangers_here()]
        )
        changed = trio.Event()
        asking = 0

        async def ask(node: FoundPeer) -> None:
            nonlocal changed, asking
            try:
                answer = await visits.ask(node, question)
            except (StreamBroken, BadMessage) as error:
                log.debug("DHT query failed", peer=node.peer, reason=str(error))
                search.failed(node.peer)
                self._table.drop(node.peer)
            else:
                search.answered(node.peer)
                search.learn(each for each in self.sifted(answer.closer) if each.addresses)
                self._table.add(node)
                hear(answer)
            asking -= 1
            changed.set()
            changed = trio.Event()

        async with trio.open_nursery() as nursery:
            while True:
                while asking < AT_ONCE and (node := search.next()):
                    asking += 1
                    nursery.start_soon(ask, node)
                if not asking:
                    return search.found()
                await changed.wait()

    async def where_is(self, peer: PeerId, visits: Visits) -> FoundPeer:
        """A peer, with the addresses that nodes near to it have; with none if they know nothing of it."""
        found = FoundPeer(peer, ())

        def hear(answer: KadMessage) -> None:
            nonlocal found
            for each in self.sifted(answer.closer):
                if each.peer == peer and each.addresses:
                    found = each
                    way.cancel()

        with trio.CancelScope() as way:
            await self.nearest(KadMessage(KadKind.FIND_NODE, base58.b58decode(peer)), visits, hear)
        return found

    def sifted(self, found: Iterable[FoundPeer]) -> list[FoundPeer]:
        """Others than us, with the addresses alone that a stranger may make us dial."""
        return [told_by_strangers(each, local=self._local) for each in found if each.peer != self._node.own]

    def _strangers_here(self) -> list[FoundPeer]:
        """The connected strangers: each may well be a node that somebody dialled to get into the DHT."""
        return [FoundPeer(each.peer, ()) for each in self._node.connections if not self._node.is_member(each.peer)]


def is_local(settings: NetworkSettings) -> bool:
    """Is the DHT one of a local network, since all the nodes to begin with are?"""
    ips = [ip_of(address) for address in settings.ipfs_nodes]
    return bool(ips) and all(ip is not None and not is_global(ip) for ip in ips)


def _beginnings(settings: NetworkSettings) -> tuple[FoundPeer, ...]:
    """The nodes of the settings whose addresses need no name server; the others we see once somebody dialled them."""
    spelt = (text.rpartition("/p2p/") for text in settings.ipfs_nodes if ip_of(text) is not None)
    return tuple(FoundPeer(PeerId(peer), (address,)) for address, _, peer in spelt)
