"""Connects a search to the running node: reports which peers are needed, dials them and records the results."""

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

import trio

from coterie.network.addresses import FoundPeer, dialable_untrusted
from coterie.network.bootstrap.methods import LookFailed, Method, Names, Need, peer_of
from coterie.network.bootstrap.search import Try
from coterie.network.discovery.acquaintance import Acquaintances
from coterie.network.discovery.kademlia import WIDTH
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from coterie.network.addresses import Multiaddr
    from coterie.network.connections.dialling import Attempt
    from coterie.network.node import Node

USE: Final = "bootstrap"
"""The purpose under which non-members reached by bootstrapping are kept as neighbors."""


class NodeConnector:
    """The `PeerConnector` implementation for a running node."""

    def __init__(
        self,
        node: "Node",
        resolver: Names,
        handshake: Acquaintances,
        nursery: trio.Nursery,
        members_min: int,
        neighbors_min: int,
        record: Callable[[Try], None],
    ) -> None:
        self._node = node
        self._names = resolver
        self._acquaintances = handshake
        self._nursery = nursery
        self._members_wanted = members_min
        self._neighbours_wanted = neighbors_min
        self._note = record
        self._named = frozenset(map(peer_of, node.settings.bootstrap))

    def lacking(self) -> frozenset[Need]:
        """Return the kinds of peers of which too few are connected."""
        node = self._node
        connected = node.connections.peers()
        others = _others(node.members(), node.own)
        neighbor_count = sum(peer in node.neighbours for peer in connected)
        needs: set[Need] = set()
        if not self._named <= connected | {node.own}:
            needs.add("named")
        if len(others & connected) < min(self._members_wanted, len(others)):
            needs.add("members")
        if node.settings.public and neighbor_count < self._neighbours_wanted and self._needs_neighbours():
            needs.add("neighbours")
        return frozenset(needs)

    def _needs_neighbours(self) -> bool:
        """Return whether neighbors are needed to join the DHT, determine reachability or act as relays."""
        dht, nat, relay = self._node.reporters.dht, self._node.reporters.nat, self._node.reporters.relay
        if dht is None or nat is None or relay is None or dht().peers < WIDTH:
            return True
        return nat().reachable != "yes" and not relay().relays

    def connected(self, peer: PeerId) -> bool:
        return self._node.connections.contact(peer) is not None

    async def dial(self, peer: PeerId, address: str, method: Method) -> bool:
        """Dial one address, resolving it first if it is a /dnsaddr name.

        Run the membership handshake with potential members. Keep a non-member as a neighbor if the method searches for
        configured peers or neighbors.
        """
        started_at, at_ms = trio.current_time(), self._node.wall_ms()
        if self._node.neighbours.rests(peer, started_at):
            return False
        try:
            addresses = await self._addresses(address, peer)
        except LookFailed as error:
            duration_s = trio.current_time() - started_at
            self._note(Try(at_ms, method.name, peer, address, "failed", str(error), duration_s))
            return False
        if not await self._node.dialler.dial(peer, addresses, method.name):
            return False
        entry = self._node.book.find(peer)
        is_non_member = method.finds <= {"neighbours"} or (entry is not None and entry.kind == "neighbour")
        is_member = not is_non_member and await self._acquaintances.meet(FoundPeer(peer, ()), method.name)
        if not is_member and method.finds & {"named", "neighbours"}:
            self._node.book.learn(peer, map(str, addresses), "found", "neighbour")
            self._nursery.start_soon(self._keep, peer)
        return True

    async def _addresses(self, address: str, peer: PeerId) -> "Sequence[Multiaddr]":
        parsed = (dialable_untrusted(text, peer) for text in await self._names.resolve(address))
        dialable = [address for address in parsed if address]
        if not dialable:
            raise LookFailed("unsupported address type")
        return dialable

    async def _keep(self, peer: PeerId) -> None:
        """Keep `peer` as a neighbor until the connection ends."""
        session = self._node.connections.contact(peer)
        if session is not None:
            with self._node.neighbours.kept(peer, USE):
                await session.gone.wait()
            if peer not in self._named:
                self._node.neighbours.note_end(peer, trio.current_time())


def _others(members: Collection[PeerId], local_peer: PeerId) -> frozenset[PeerId]:
    return frozenset(members) - {local_peer}


def try_of(attempt: "Attempt", at_ms: int) -> Try:
    """Convert a dial attempt to a history entry."""
    return Try(
        at_ms, attempt.method, attempt.peer, attempt.address, attempt.outcome, attempt.reason, attempt.duration_s
    )
