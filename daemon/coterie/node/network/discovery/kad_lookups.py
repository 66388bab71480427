"""Iterative DHT lookups of the nodes closest to a key and of a peer's addresses.

All dials go through `Dialer`, and the connections opened for a lookup are closed when it ends.
"""

from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Final

import base58
import structlog
import trio

from coterie.node.network.addresses import (
    PeerInfo,
    extract_ip,
    filter_untrusted_addresses,
    is_global,
    parse_dialable_untrusted,
)
from coterie.node.network.bootstrap.methods import extract_peer_id
from coterie.node.network.connections.links import PeerSession
from coterie.node.network.discovery.kademlia import (
    MESSAGE_BYTES_MAX,
    KadKind,
    KadMessage,
    NodeLookup,
    RoutingTable,
    decode_kad_untrusted,
    encode_kad,
)
from coterie.node.network.messaging.framing import (
    MessageReader,
    StreamBroken,
    close_stream,
    open_stream,
    reset_stream,
    write,
)
from coterie.node.network.node import Node
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

METHOD: Final = "dht"
CONNECTIONS_MAX: Final = 24
"""The maximum number of nodes connected per lookup. The oldest connections are released first."""
ADDRESSES_TRIED_MAX: Final = 2
DIAL_TIMEOUT_S: Final = 3.0
"""The dial timeout. It is short because half of the reported nodes are offline, and member dials take priority."""
RESPONSE_TIMEOUT_S: Final = 5.0

CONCURRENT_QUERIES_MAX: Final = 6
"""The query concurrency. At two addresses per query, this leaves dialer capacity for other components."""

ResponseCallback = Callable[[KadMessage], None]


class LookupConnections:
    """The connections used by one lookup. Create with `open_lookup_connections`."""

    def __init__(self, node: Node, protocol: str) -> None:
        self._node = node
        self._protocol = protocol
        self._retained: dict[PeerId, ExitStack] = {}

    async def query(self, target: PeerInfo, message: KadMessage) -> KadMessage:
        """Send a query and return the response. Raise StreamBroken or BadMessage on failure."""
        stream = await self._open_and_write(target, message)
        try:
            with trio.fail_after(RESPONSE_TIMEOUT_S):
                data = await MessageReader(stream, MESSAGE_BYTES_MAX, RESPONSE_TIMEOUT_S).read_frame()
        except trio.TooSlowError:
            raise StreamBroken("no response") from None
        finally:
            await reset_stream(stream)
        if data is None:
            raise StreamBroken("no response")
        return decode_kad_untrusted(data)

    async def send(self, target: PeerInfo, message: KadMessage) -> None:
        """Send a message that has no response. Raise StreamBroken on failure."""
        await close_stream(await self._open_and_write(target, message))

    async def _open_and_write(self, target: PeerInfo, message: KadMessage) -> "INetStream":
        session = await self._connect(target)
        stream = await open_stream(session.rank_links()[0].connection, self._protocol, RESPONSE_TIMEOUT_S)
        try:
            await write(stream, encode_kad(message), RESPONSE_TIMEOUT_S)
        except BaseException:  # Includes cancellation: the caller does not own the stream yet.
            await reset_stream(stream)
            raise
        return stream

    async def _connect(self, target: PeerInfo) -> PeerSession:
        if target.peer not in self._retained:
            if len(self._retained) >= CONNECTIONS_MAX:
                self._retained.pop(next(iter(self._retained))).close()
            self._retained[target.peer] = stack = ExitStack()
            stack.enter_context(retain_for_lookup(self._node, target.peer))
        if self._node.connections.get_session(target.peer) is None:
            parsed = (parse_dialable_untrusted(text, target.peer) for text in sorted(target.addresses))  # IPv4 first
            with trio.move_on_after(DIAL_TIMEOUT_S):
                await self._node.dialer.dial(
                    target.peer, [candidate for candidate in parsed if candidate][:ADDRESSES_TRIED_MAX], METHOD
                )
        if (session := self._node.connections.get_session(target.peer)) is None:
            raise StreamBroken("the node is unreachable")
        return session

    def close(self) -> None:
        """Close the connections that nothing else needs."""
        while self._retained:
            self._retained.popitem()[1].close()


@contextmanager
def open_lookup_connections(node: Node, protocol: str) -> Generator[LookupConnections]:
    """Yield a `LookupConnections` and close it on exit."""
    connections = LookupConnections(node, protocol)
    try:
        yield connections
    finally:
        connections.close()


@contextmanager
def retain_for_lookup(node: Node, peer: PeerId) -> Generator[None]:
    """Keep `peer` as a neighbor during the context, then disconnect if it was connected only for this lookup."""
    was_connected = node.connections.get_session(peer) is not None
    with node.neighbors.retain(peer):
        yield
    session = node.connections.get_session(peer)
    if session and not was_connected and peer not in node.neighbors and not node.is_member(peer):
        for link in session.links.copy():
            node.connections.abort(link)


class DhtLookups:
    """Runs DHT lookups and adds the responding nodes to the routing table."""

    def __init__(self, node: Node, table: RoutingTable, *, local: bool) -> None:
        self._node = node
        self._table = table
        self._local = local
        self._seed_nodes = _get_seed_nodes(node.settings)

    async def find_closest(
        self, query: KadMessage, connections: LookupConnections, on_response: ResponseCallback = lambda _: None
    ) -> list[PeerInfo]:
        """Return the nodes closest to the query's key, closest first. Call `on_response` for each response."""
        search = NodeLookup(
            query.key, [*self._table.get_closest(query.key), *self._seed_nodes, *self._get_connected_non_members()]
        )
        changed = trio.Event()
        in_flight = 0

        async def query_node(node: PeerInfo) -> None:
            nonlocal changed, in_flight
            try:
                response = await connections.query(node, query)
            except (StreamBroken, BadMessage) as error:
                log.debug("DHT query failed", peer=node.peer, reason=str(error))
                search.mark_failed(node.peer)
                self._table.drop(node.peer)
            else:
                search.mark_responded(node.peer)
                if self._node.settings.public:  # a team's own node would refer this peer to public nodes
                    search.add_candidates(
                        candidate for candidate in self.filter_peers(response.closer) if candidate.addresses
                    )
                self._table.add(node)
                on_response(response)
            in_flight -= 1
            changed.set()
            changed = trio.Event()

        async with trio.open_nursery() as nursery:
            while True:
                while in_flight < CONCURRENT_QUERIES_MAX and (node := search.next_candidate()):
                    in_flight += 1
                    nursery.start_soon(query_node, node)
                if not in_flight:
                    return search.get_results()
                await changed.wait()

    async def find_peer(self, peer: PeerId, connections: LookupConnections) -> PeerInfo:
        """Return `peer` with the addresses reported by the nodes closest to it, if any."""
        result = PeerInfo(peer, ())

        def on_response(response: KadMessage) -> None:
            nonlocal result
            for candidate in self.filter_peers(response.closer):
                if candidate.peer == peer and candidate.addresses:
                    result = candidate
                    scope.cancel()

        with trio.CancelScope() as scope:
            await self.find_closest(KadMessage(KadKind.FIND_NODE, base58.b58decode(peer)), connections, on_response)
        return result

    def filter_peers(self, peers: Iterable[PeerInfo]) -> list[PeerInfo]:
        """Exclude this peer, and keep only the addresses that are safe to dial."""
        return [
            filter_untrusted_addresses(candidate, local=self._local)
            for candidate in peers
            if candidate.peer != self._node.peer_id
        ]

    def _get_connected_non_members(self) -> list[PeerInfo]:
        """Return the non-members that this peer has dialed, which are likely to be DHT bootstrap nodes.

        A query reveals the rendezvous key, and so the addresses of all members. A stranger must not get it by dialing.
        A joining peer treats its configured nodes as members, although they may be such nodes too.
        """
        configured = set(map(extract_peer_id, list_dht_nodes(self._node)))
        return [
            PeerInfo(candidate.peer, ())
            for candidate in self._node.connections
            if (candidate.peer in configured or not self._node.is_member(candidate.peer)) and _was_dialed(candidate)
        ]


def _was_dialed(session: PeerSession) -> bool:
    return any(link.connection.muxed_conn.is_initiator for link in session.links)


def list_dht_nodes(node: Node) -> list[str]:
    """Return the configured addresses that may be DHT servers. No member is one."""
    members = {node.peer_id, *node.members()}
    others = (address for address in node.settings.bootstrap if extract_peer_id(address) not in members)
    return [*node.settings.ipfs_nodes, *others]


def is_lan_dht(node: Node) -> bool:
    """Return whether all configured bootstrap nodes have non-global addresses."""
    ips = [extract_ip(address) for address in node.settings.ipfs_nodes or list_dht_nodes(node)]
    return bool(ips) and all(ip is not None and not is_global(ip) for ip in ips)


def _get_seed_nodes(settings: NetworkSettings) -> tuple[PeerInfo, ...]:
    """Return the bootstrap nodes configured by IP address.

    Nodes configured by DNS name are used in lookups only after they have connected.
    """
    parsed = (text.rpartition("/p2p/") for text in settings.ipfs_nodes if extract_ip(text) is not None)
    return tuple(PeerInfo(PeerId(peer), (address,)) for address, _, peer in parsed)
