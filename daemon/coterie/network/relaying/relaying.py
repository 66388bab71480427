"""Relays as a part of the adapter, and how we get away from them again.

`RelayedConnections` replaces relayed connections: by a direct one, or by a new relayed one before the relay ends it.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain, repeat
from typing import Final

import structlog
import trio
from libp2p.peer.id import ID
from libp2p.rcmgr import Direction

from coterie.network.addresses import CIRCUIT, Multiaddr
from coterie.network.connections.dialling import innermost
from coterie.network.connections.links import Link, Way
from coterie.network.messaging.fetches import FETCH_PROTOCOL
from coterie.network.node import Node
from coterie.network.reachability.own_reachability import Reachability
from coterie.network.relaying.circuits import Circuits
from coterie.network.relaying.punching import Punching
from coterie.network.relaying.reserving import Reserving
from coterie.network.relaying.serving import RelayServing
from coterie.network.report import RelayReport
from coterie.network.transport.carriers import Circuit, circuit_of
from coterie_protocols.identity import PeerId

log = structlog.get_logger(__name__)

SETTLE_S: Final = 1.0
"""The age of a connection at which the peers have told each other their addresses."""
RETRIES_S: Final = (5.0, 10.0, 30.0, 120.0, 600.0)
"""The pauses between attempts at a direct way; the last one repeats."""
DIRECT_S_MAX: Final = 3.0
LOOK_INTERVAL_S: Final = 1.0
GRACE_S: Final = 5.0
FETCH_S_MAX: Final = 600.0
"""The time for which a fetch may keep a connection that something better has replaced."""


class Relaying:
    """The part of the adapter that knows of relays."""

    def __init__(self, node: Node, reachability: Reachability) -> None:
        self._node = node
        self._reachability = reachability
        self._circuits = Circuits(node)
        self._punching = Punching(node, reachability)
        self._reserving = Reserving(node, reachability, self._circuits.relays)
        self._serving = (
            None if node.settings.relay_for == "nobody" else RelayServing(node, lambda: reachability.reachable == "no")
        )
        node.reporters.relay = self._report

    async def run(self) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            RelayedConnections(self._node, self._circuits, self._punching, nursery)
            nursery.start_soon(self._circuits.run)
            nursery.start_soon(self._reserving.run)

    def _report(self) -> RelayReport:
        relayed = (contact for contact in self._node.connections if contact.best_links()[0].way is not Way.DIRECT)
        reserved = self._serving.slots.reserved(trio.current_time()) if self._serving else None
        return RelayReport(
            relays=tuple(self._reserving.holding()),
            peers=tuple(contact.peer for contact in relayed),
            serving=None if reserved is None else len(reserved & self._node.connections.peers()),
            reason=self._reserving.reason(),
        )


@dataclass(slots=True)
class _Search:
    """The attempts at a direct way to one peer. `next_at` is of trio's clock."""

    turn: trio.Lock = field(default_factory=trio.Lock)
    next_at: float = 0.0
    pauses_s: Iterator[float] = field(default_factory=lambda: chain(RETRIES_S, repeat(RETRIES_S[-1])))


class RelayedConnections:
    """Looks after each relayed connection, from its beginning to its end."""

    def __init__(self, node: Node, circuits: Circuits, punching: Punching, nursery: trio.Nursery) -> None:
        self._node = node
        self._circuits = circuits
        self._punching = punching
        self._nursery = nursery
        self._searches = defaultdict[PeerId, _Search](_Search)
        node.connections.link_watchers.append(self._look_after)

    def _look_after(self, link: Link) -> None:
        if circuit := circuit_of(link.connection.muxed_conn):
            self._replace_older(link)
            self._nursery.start_soon(self._improve, link, circuit)

    def _replace_older(self, link: Link) -> None:
        """Marks older relayed connections of the same side as leaving. Both sides see the same order of these alone."""
        contact = self._node.connections.contact(link.peer)
        for other in contact.links if contact else ():
            same_side = other.connection.direction is link.connection.direction
            other.leaving |= other is not link and same_side and other.way is not Way.DIRECT

    async def _improve(self, link: Link, circuit: Circuit) -> None:
        called = link.connection.direction is Direction.INBOUND
        async with trio.open_nursery() as nursery:
            if called and self._node.is_member(link.peer):
                nursery.start_soon(self._seek_direct_way, link)
            while not self._is_replaced(link):
                with trio.move_on_after(LOOK_INTERVAL_S):
                    await link.connection.event_closed.wait()
                    break
                if not called and circuit.is_worn:
                    await self._renew(link.peer, circuit)
            nursery.cancel_scope.cancel()
        if not link.leaving:
            self._searches.pop(link.peer, None)
        await self._retire(link)
        log.debug("relayed connection ended", peer=link.peer, circuit=str(circuit))

    async def _seek_direct_way(self, link: Link) -> None:
        """Tries again and again, until cancelled. A peer's search goes on where the last connection left it."""
        search = self._searches[link.peer]
        async with search.turn:
            while True:
                await trio.sleep_until(max(search.next_at, link.since + SETTLE_S))
                search.next_at = trio.current_time() + next(search.pauses_s)
                await self._dial_directly(link.peer)
                if not self._is_replaced(link):
                    await self._punching.begin(link)

    async def _dial_directly(self, peer: PeerId) -> None:
        """Dials the peer: it may be that we alone are behind a gateway."""
        there = ID.from_base58(peer)
        with trio.move_on_after(DIRECT_S_MAX):
            async with trio.open_nursery() as nursery:
                for address in self._node.targets.of(peer):
                    if CIRCUIT not in str(address):
                        nursery.start_soon(self._try, address, there, nursery.cancel_scope)

    async def _try(self, address: Multiaddr, peer: ID, done: trio.CancelScope) -> None:
        try:
            await self._node.dialler.direct(address, peer)
        except Exception as error:  # noqa: BLE001 - the library raises a dozen unrelated types, and all mean the same
            log.debug("direct dial failed", peer=peer, address=str(address), reason=repr(innermost(error)))
        else:
            done.cancel()

    async def _renew(self, peer: PeerId, circuit: Circuit) -> None:
        """Makes a new circuit through the same relay; frames move over to it in order, and nobody is told of an end."""
        try:
            with trio.fail_after(self._node.settings.relayed_dial_timeout_s):
                await self._circuits.dial(circuit.address, ID.from_base58(peer))
        except Exception as error:  # noqa: BLE001 - as above
            log.debug("cannot renew the circuit", peer=peer, reason=repr(error))

    def _is_replaced(self, link: Link) -> bool:
        """Does a direct connection to the peer stand, or a newer one than this?"""
        contact = self._node.connections.contact(link.peer)
        return link.leaving or contact is None or any(other.way is Way.DIRECT for other in contact.links)

    async def _retire(self, link: Link) -> None:
        """Ends it when nobody uses it any more."""
        link.leaving = True
        with trio.move_on_after(GRACE_S):
            await link.connection.event_closed.wait()
        for _ in range(int(FETCH_S_MAX / LOOK_INTERVAL_S)):
            if not any(stream.get_protocol() == FETCH_PROTOCOL for stream in link.connection.get_streams()):
                break
            await trio.sleep(LOOK_INTERVAL_S)
        self._node.connections.cut(link)
