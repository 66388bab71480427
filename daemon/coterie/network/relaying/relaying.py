"""The relay component of the network adapter.

`RelayedConnections` replaces each relayed connection with a direct one, or with a new circuit before the relay closes
the old one.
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
"""The connection age by which the peers have exchanged their addresses."""
RETRIES_S: Final = (5.0, 10.0, 30.0, 120.0, 600.0)
"""The delays between attempts at a direct connection. The last one repeats."""
DIRECT_S_MAX: Final = 3.0
LOOK_INTERVAL_S: Final = 1.0
GRACE_S: Final = 5.0
FETCH_S_MAX: Final = 600.0
"""How long a fetch may keep a replaced connection open."""


class Relaying:
    """The network component that combines the relay client, relay server and hole punching."""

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
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            RelayedConnections(self._node, self._circuits, self._punching, nursery)
            nursery.start_soon(self._circuits.run)
            nursery.start_soon(self._reserving.run)

    def _report(self) -> RelayReport:
        relayed = (session for session in self._node.connections if session.best_links()[0].way is not Way.DIRECT)
        reserved = self._serving.slots.reserved(trio.current_time()) if self._serving else None
        return RelayReport(
            relays=tuple(self._reserving.holding()),
            peers=tuple(session.peer for session in relayed),
            serving=None if reserved is None else len(reserved & self._node.connections.peers()),
            reason=self._reserving.reason(),
        )


@dataclass(slots=True)
class _Search:
    """The retry state for upgrading a peer to a direct connection. `next_at` uses trio's clock."""

    turn: trio.Lock = field(default_factory=trio.Lock)
    next_at: float = 0.0
    pauses_s: Iterator[float] = field(default_factory=lambda: chain(RETRIES_S, repeat(RETRIES_S[-1])))


class RelayedConnections:
    """Upgrades, renews and closes relayed connections."""

    def __init__(self, node: Node, client: Circuits, hole_puncher: Punching, nursery: trio.Nursery) -> None:
        self._node = node
        self._circuits = client
        self._punching = hole_puncher
        self._nursery = nursery
        self._searches = defaultdict[PeerId, _Search](_Search)
        node.connections.link_watchers.append(self._look_after)

    def _look_after(self, link: Link) -> None:
        if circuit := circuit_of(link.connection.muxed_conn):
            self._replace_older(link)
            self._nursery.start_soon(self._improve, link, circuit)

    def _replace_older(self, link: Link) -> None:
        """Mark older relayed connections in the same direction as draining. Both peers agree only on their order."""
        session = self._node.connections.contact(link.peer)
        for other in session.links if session else ():
            same_direction = other.connection.direction is link.connection.direction
            other.leaving |= other is not link and same_direction and other.way is not Way.DIRECT

    async def _improve(self, link: Link, circuit: Circuit) -> None:
        is_inbound = link.connection.direction is Direction.INBOUND
        async with trio.open_nursery() as nursery:
            if is_inbound and self._node.is_member(link.peer):
                nursery.start_soon(self._seek_direct_way, link)
            while not self._is_replaced(link):
                with trio.move_on_after(LOOK_INTERVAL_S):
                    await link.connection.event_closed.wait()
                    break
                if not is_inbound and circuit.is_worn:
                    await self._renew(link.peer, circuit)
            nursery.cancel_scope.cancel()
        if not link.leaving:
            self._searches.pop(link.peer, None)
        await self._retire(link)
        log.debug("relayed connection ended", peer=link.peer, circuit=str(circuit))

    async def _seek_direct_way(self, link: Link) -> None:
        """Retry until cancelled. The peer's backoff carries over from its previous circuit."""
        upgrade = self._searches[link.peer]
        async with upgrade.turn:
            while True:
                await trio.sleep_until(max(upgrade.next_at, link.since + SETTLE_S))
                upgrade.next_at = trio.current_time() + next(upgrade.pauses_s)
                await self._dial_directly(link.peer)
                if not self._is_replaced(link):
                    await self._punching.begin(link)

    async def _dial_directly(self, peer: PeerId) -> None:
        """Try a plain dial first, since only this peer may be behind a NAT."""
        target = ID.from_base58(peer)
        with trio.move_on_after(DIRECT_S_MAX):
            async with trio.open_nursery() as nursery:
                for address in self._node.targets.of(peer):
                    if CIRCUIT not in str(address):
                        nursery.start_soon(self._try, address, target, nursery.cancel_scope)

    async def _try(self, address: Multiaddr, peer: ID, done: trio.CancelScope) -> None:
        try:
            await self._node.dialler.direct(address, peer)
        except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
            log.debug("direct dial failed", peer=peer, address=str(address), reason=repr(innermost(error)))
        else:
            done.cancel()

    async def _renew(self, peer: PeerId, circuit: Circuit) -> None:
        """Open a new circuit through the same relay. Frames migrate in order, and no disconnect is reported."""
        try:
            with trio.fail_after(self._node.settings.relayed_dial_timeout_s):
                await self._circuits.dial(circuit.address, ID.from_base58(peer))
        except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
            log.debug("cannot renew the circuit", peer=peer, reason=repr(error))

    def _is_replaced(self, link: Link) -> bool:
        """Return whether a direct or newer connection has replaced `link`, or the peer has disconnected."""
        session = self._node.connections.contact(link.peer)
        return link.leaving or session is None or any(other.way is Way.DIRECT for other in session.links)

    async def _retire(self, link: Link) -> None:
        """Close the connection after a grace period, once its fetches have finished."""
        link.leaving = True
        with trio.move_on_after(GRACE_S):
            await link.connection.event_closed.wait()
        for _ in range(int(FETCH_S_MAX / LOOK_INTERVAL_S)):
            if not any(stream.get_protocol() == FETCH_PROTOCOL for stream in link.connection.get_streams()):
                break
            await trio.sleep(LOOK_INTERVAL_S)
        self._node.connections.cut(link)
