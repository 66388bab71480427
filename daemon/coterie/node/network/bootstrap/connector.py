"""Connects a search to the running node: reports which peers are needed, dials them and records the results."""

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING

import trio

from coterie.node.network.addresses import PeerInfo, parse_dialable_untrusted
from coterie.node.network.bootstrap.methods import (
    BootstrapMethod,
    DiscoveryError,
    DnsaddrResolver,
    Need,
    extract_peer_id,
)
from coterie.node.network.bootstrap.search import BootstrapAttempt
from coterie.node.network.discovery.kademlia import BUCKET_SIZE
from coterie.node.network.discovery.membership_handshake import MembershipHandshake
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from coterie.node.network.addresses import Multiaddr
    from coterie.node.network.connections.dialer import DialAttempt
    from coterie.node.network.node import Node

"""The reason recorded for keeping a non-member as a neighbor when it was found by bootstrapping."""


class NodeConnector:
    """The `PeerConnector` implementation for a running node."""

    def __init__(
        self,
        node: "Node",
        resolver: DnsaddrResolver,
        handshake: MembershipHandshake,
        nursery: trio.Nursery,
        members_min: int,
        neighbors_min: int,
        record: Callable[[BootstrapAttempt], None],
    ) -> None:
        self._node = node
        self._resolver = resolver
        self._handshake = handshake
        self._nursery = nursery
        self._members_min = members_min
        self._neighbors_min = neighbors_min
        self._record = record
        self._configured_peers = frozenset(map(extract_peer_id, node.settings.bootstrap))

    def get_needs(self) -> frozenset[Need]:
        """Return the kinds of peers that need more connections."""
        node = self._node
        connected = node.connections.peers()
        others = _exclude_self(node.members(), node.peer_id)
        neighbor_count = sum(peer in node.neighbors for peer in connected)
        needs: set[Need] = set()
        if not self._configured_peers <= connected | {node.peer_id}:
            needs.add("named")
        if len(others & connected) < min(self._members_min, len(others)):
            needs.add("members")
        available = self._neighbors_min if node.settings.public else len(node.settings.ipfs_nodes)
        if neighbor_count < min(self._neighbors_min, available) and self._needs_neighbors():
            needs.add("neighbours")
        return frozenset(needs)

    def _needs_neighbors(self) -> bool:
        """Return whether neighbors are needed to join the DHT, determine reachability or act as relays."""
        dht, nat, relay = self._node.reporters.dht, self._node.reporters.nat, self._node.reporters.relay
        if dht is None or nat is None or relay is None or dht().peers < BUCKET_SIZE:
            return True
        return nat().reachable != "yes" and not relay().relays

    def is_connected(self, peer: PeerId) -> bool:
        return self._node.connections.get_session(peer) is not None

    async def dial(self, peer: PeerId, address: str, method: BootstrapMethod) -> bool:
        """Dial one address, resolving it first if it is a /dnsaddr name.

        Run the membership handshake with potential members. Keep a non-member as a neighbor if the method searches for
        configured peers or neighbors.
        """
        started_at, at_ms = trio.current_time(), self._node.wall_ms()
        if self._node.neighbors.is_cooling_down(peer, started_at):
            return False
        try:
            addresses = await self._resolve_addresses(address, peer)
        except DiscoveryError as error:
            duration_s = trio.current_time() - started_at
            self._record(BootstrapAttempt(at_ms, method.name, peer, address, "failed", str(error), duration_s))
            return False
        if not await self._node.dialer.dial(peer, addresses, method.name):
            return False
        entry = self._node.address_book.find(peer)
        is_non_member = method.satisfies <= {"neighbours"} or (entry is not None and entry.kind == "neighbour")
        is_member = not is_non_member and await self._handshake.connect_and_verify(PeerInfo(peer, ()), method.name)
        if not is_member and method.satisfies & {"named", "neighbours"}:
            self._node.address_book.add_addresses(peer, map(str, addresses), "found", "neighbour")
            self._nursery.start_soon(self._retain_neighbor, peer)
        return True

    async def _resolve_addresses(self, address: str, peer: PeerId) -> "Sequence[Multiaddr]":
        parsed = (parse_dialable_untrusted(text, peer) for text in await self._resolver.resolve(address))
        dialable = [address for address in parsed if address]
        if not dialable:
            raise DiscoveryError("unsupported address type")
        return dialable

    async def _retain_neighbor(self, peer: PeerId) -> None:
        """Keep `peer` as a neighbor until the connection ends."""
        session = self._node.connections.get_session(peer)
        if session is not None:
            with self._node.neighbors.retain(peer):
                await session.closed.wait()
            if peer not in self._configured_peers:
                self._node.neighbors.record_disconnect(peer, trio.current_time())


def _exclude_self(members: Collection[PeerId], local_peer: PeerId) -> frozenset[PeerId]:
    return frozenset(members) - {local_peer}


def to_bootstrap_attempt(attempt: "DialAttempt", at_ms: int) -> BootstrapAttempt:
    """Convert a dial attempt to a history entry."""
    return BootstrapAttempt(
        at_ms, attempt.method, attempt.peer, attempt.address, attempt.outcome, attempt.reason, attempt.duration_s
    )
