"""Iterative DHT lookups of the nodes closest to a key and of a peer's addresses.

All dials go through `Dialer`, and the connections opened for a lookup are closed when it ends.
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
"""The maximum number of nodes connected per lookup. The oldest connections are released first."""
ADDRESSES_TRIED_MAX: Final = 2
DIAL_TIMEOUT_S: Final = 3.0
"""Kept short because half of the reported nodes are offline, and dials to members take priority."""
ANSWER_TIMEOUT_S: Final = 5.0

AT_ONCE: Final = 6
"""The query concurrency. At two addresses per query, this leaves dialer capacity for other components."""

Hear = Callable[[KadMessage], None]


class Visits:
    """The connections used by one lookup. Create with `open_lookup_connections`."""

    def __init__(self, node: Node, protocol: str) -> None:
        self._node = node
        self._protocol = protocol
        self._visited: dict[PeerId, ExitStack] = {}

    async def ask(self, target: FoundPeer, message: KadMessage) -> KadMessage:
        """Send a query and return the response. Raise StreamBroken or BadMessage on failure."""
        stream = await self._say(target, message)
        try:
            with trio.fail_after(ANSWER_TIMEOUT_S):
                data = await MessageReader(stream, MESSAGE_BYTES_MAX, ANSWER_TIMEOUT_S).frame()
        except trio.TooSlowError:
            raise StreamBroken("no response") from None
        finally:
            await abandon(stream)
        if data is None:
            raise StreamBroken("no response")
        return decode_kad_untrusted(data)

    async def tell(self, target: FoundPeer, message: KadMessage) -> None:
        """Send a message that has no response. Raise StreamBroken on failure."""
        await finish(await self._say(target, message))

    async def _say(self, target: FoundPeer, message: KadMessage) -> "INetStream":
        session = await self._reach(target)
        stream = await open_stream(session.best_links()[0].connection, self._protocol, ANSWER_TIMEOUT_S)
        try:
            await write(stream, encode_kad(message), ANSWER_TIMEOUT_S)
        except BaseException:  # Includes cancellation: the caller does not own the stream yet.
            await abandon(stream)
            raise
        return stream

    async def _reach(self, target: FoundPeer) -> Contact:
        if target.peer not in self._visited:
            if len(self._visited) >= VISITED_MAX:
                self._visited.pop(next(iter(self._visited))).close()
            self._visited[target.peer] = stack = ExitStack()
            stack.enter_context(visit(self._node, target.peer))
        if self._node.connections.contact(target.peer) is None:
            parsed = (dialable_untrusted(text, target.peer) for text in sorted(target.addresses))  # IPv4 first
            with trio.move_on_after(DIAL_TIMEOUT_S):
                await self._node.dialler.dial(
                    target.peer, [candidate for candidate in parsed if candidate][:ADDRESSES_TRIED_MAX], METHOD
                )
        if (session := self._node.connections.contact(target.peer)) is None:
            raise StreamBroken("the node is unreachable")
        return session

    def end(self) -> None:
        """Close the connections that nothing else needs."""
        while self._visited:
            self._visited.popitem()[1].close()


@contextmanager
def visits(node: Node, protocol: str) -> Generator[Visits]:
    """Yield a `LookupConnections` and close it on exit."""
    connections = Visits(node, protocol)
    try:
        yield connections
    finally:
        connections.end()


@contextmanager
def visit(node: Node, peer: PeerId) -> Generator[None]:
    """Keep `peer` as a neighbor during the context, then disconnect if it was connected only for this lookup."""
    was_connected = node.connections.contact(peer) is not None
    with node.neighbours.kept(peer, "DHT"):
        yield
    session = node.connections.contact(peer)
    if session and not was_connected and peer not in node.neighbours and not node.is_member(peer):
        for link in session.links.copy():
            node.connections.cut(link)


class Walks:
    """Runs DHT lookups and adds the responding nodes to the routing table."""

    def __init__(self, node: Node, table: Table, *, local: bool) -> None:
        self._node = node
        self._table = table
        self._local = local
        self._beginnings = _beginnings(node.settings)

    async def nearest(
        self, query: KadMessage, connections: Visits, on_response: Hear = lambda _: None
    ) -> list[FoundPeer]:
        """Return the nodes closest to the query's key, closest first. Call `on_response` for each response."""
        search = NodeSearch(query.key, [*self._table.nearest(query.key), *self._beginnings, *self._strangers_here()])
        changed = trio.Event()
        in_flight = 0

        async def query_node(node: FoundPeer) -> None:
            nonlocal changed, in_flight
            try:
                response = await connections.ask(node, query)
            except (StreamBroken, BadMessage) as error:
                log.debug("DHT query failed", peer=node.peer, reason=str(error))
                search.failed(node.peer)
                self._table.drop(node.peer)
            else:
                search.answered(node.peer)
                search.learn(candidate for candidate in self.sifted(response.closer) if candidate.addresses)
                self._table.add(node)
                on_response(response)
            in_flight -= 1
            changed.set()
            changed = trio.Event()

        async with trio.open_nursery() as nursery:
            while True:
                while in_flight < AT_ONCE and (node := search.next()):
                    in_flight += 1
                    nursery.start_soon(query_node, node)
                if not in_flight:
                    return search.found()
                await changed.wait()

    async def where_is(self, peer: PeerId, connections: Visits) -> FoundPeer:
        """Return `peer` with the addresses reported by the nodes closest to it, if any."""
        result = FoundPeer(peer, ())

        def on_response(response: KadMessage) -> None:
            nonlocal result
            for candidate in self.sifted(response.closer):
                if candidate.peer == peer and candidate.addresses:
                    result = candidate
                    scope.cancel()

        with trio.CancelScope() as scope:
            await self.nearest(KadMessage(KadKind.FIND_NODE, base58.b58decode(peer)), connections, on_response)
        return result

    def sifted(self, peers: Iterable[FoundPeer]) -> list[FoundPeer]:
        """Exclude this peer, and keep only the addresses that are safe to dial."""
        return [
            told_by_strangers(candidate, local=self._local) for candidate in peers if candidate.peer != self._node.own
        ]

    def _strangers_here(self) -> list[FoundPeer]:
        """Return the connected non-members, which are likely to be DHT bootstrap nodes."""
        return [
            FoundPeer(candidate.peer, ())
            for candidate in self._node.connections
            if not self._node.is_member(candidate.peer)
        ]


def is_local(settings: NetworkSettings) -> bool:
    """Return whether all configured bootstrap nodes have non-global addresses."""
    ips = [ip_of(address) for address in settings.ipfs_nodes]
    return bool(ips) and all(ip is not None and not is_global(ip) for ip in ips)


def _beginnings(settings: NetworkSettings) -> tuple[FoundPeer, ...]:
    """Return the bootstrap nodes configured by IP address. Those with DNS names are used once they are connected."""
    parsed = (text.rpartition("/p2p/") for text in settings.ipfs_nodes if ip_of(text) is not None)
    return tuple(FoundPeer(PeerId(peer), (address,)) for address, _, peer in parsed)
