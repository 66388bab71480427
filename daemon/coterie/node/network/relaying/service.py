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

from coterie.node.network.addresses import CIRCUIT, Multiaddr
from coterie.node.network.connections.dialer import find_root_cause
from coterie.node.network.connections.links import Link, Route
from coterie.node.network.messaging.fetches import FETCH_PROTOCOLS
from coterie.node.network.messaging.member_streams import STREAM_PROTOCOL
from coterie.node.network.node import Node
from coterie.node.network.reachability.monitor import ReachabilityMonitor
from coterie.node.network.relaying.circuits import RelayClient
from coterie.node.network.relaying.dcutr import HolePuncher
from coterie.node.network.relaying.reservations import RelayReservations
from coterie.node.network.relaying.server import RelayServer
from coterie.node.network.report import RelayReport
from coterie.node.network.transport.connection import Circuit, find_circuit
from coterie_protocols.identity import PeerId

log = structlog.get_logger(__name__)

SETTLE_S: Final = 1.0
"""The minimum connection age before an upgrade, so that the peers have exchanged their addresses."""
RETRIES_S: Final = (5.0, 10.0, 30.0, 120.0, 600.0)
"""The delays between attempts to connect directly. The last delay repeats."""
DIRECT_S_MAX: Final = 3.0
POLL_INTERVAL_S: Final = 1.0
GRACE_S: Final = 5.0
FETCH_S_MAX: Final = 600.0
"""How long a fetch may keep a replaced connection open."""


class RelayService:
    """The network component that combines the relay client, relay server and hole punching."""

    def __init__(self, node: Node, reachability: ReachabilityMonitor) -> None:
        self._node = node
        self._reachability = reachability
        self._client = RelayClient(node)
        self._hole_puncher = HolePuncher(node, reachability)
        self._reservations = RelayReservations(node, reachability, self._client.relays)
        self._server = (
            None if node.settings.relay_for == "nobody" else RelayServer(node, lambda: reachability.reachable == "no")
        )
        node.reporters.relay = self._report

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            RelayedConnections(self._node, self._client, self._hole_puncher, nursery)
            nursery.start_soon(self._client.run)
            nursery.start_soon(self._reservations.run)

    def _report(self) -> RelayReport:
        relayed = (session for session in self._node.connections if session.rank_links()[0].route is not Route.DIRECT)
        reserved = self._server.slots.get_reserved(trio.current_time()) if self._server else None
        return RelayReport(
            relays=tuple(self._reservations.get_active()),
            peers=tuple(session.peer for session in relayed),
            serving=None if reserved is None else len(reserved & self._node.connections.peers()),
            reason=self._reservations.explain_no_relay(),
        )


@dataclass(slots=True)
class _UpgradeState:
    """The retry state for upgrading a peer to a direct connection. `next_at` uses trio's clock."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    next_at: float = 0.0
    delays_s: Iterator[float] = field(default_factory=lambda: chain(RETRIES_S, repeat(RETRIES_S[-1])))


class RelayedConnections:
    """Upgrades, renews and closes relayed connections."""

    def __init__(self, node: Node, client: RelayClient, hole_puncher: HolePuncher, nursery: trio.Nursery) -> None:
        self._node = node
        self._client = client
        self._hole_puncher = hole_puncher
        self._nursery = nursery
        self._upgrades = defaultdict[PeerId, _UpgradeState](_UpgradeState)
        node.connections.link_watchers.append(self._on_link)

    def _on_link(self, link: Link) -> None:
        if circuit := find_circuit(link.connection.muxed_conn):
            self._drain_older(link)
            self._nursery.start_soon(self._manage, link, circuit)

    def _drain_older(self, link: Link) -> None:
        """Mark older relayed connections in the same direction as draining.

        The two peers agree on the order of connections only within one direction.
        """
        session = self._node.connections.get_session(link.peer)
        for other in session.links if session else ():
            same_direction = other.connection.direction is link.connection.direction
            other.draining |= other is not link and same_direction and other.route is not Route.DIRECT

    async def _manage(self, link: Link, circuit: Circuit) -> None:
        is_inbound = link.connection.direction is Direction.INBOUND
        dialing = trio.Lock()
        async with trio.open_nursery() as nursery:
            if is_inbound and self._node.is_member(link.peer):
                nursery.start_soon(self._upgrade_to_direct, link, dialing)
            while not self._is_replaced(link):
                with trio.move_on_after(POLL_INTERVAL_S):
                    await link.connection.event_closed.wait()
                    break
                if not is_inbound and circuit.needs_renewal:
                    await self._renew(link.peer, circuit)
            if self._has_direct_link(link.peer):
                # A connection is visible before its dial returns, and py-libp2p closes it if the dial is cancelled.
                await dialing.acquire()
            nursery.cancel_scope.cancel()
        if not link.draining:
            self._upgrades.pop(link.peer, None)
        await self._drain_and_close(link)
        log.debug("relayed connection ended", peer=link.peer, circuit=str(circuit))

    async def _upgrade_to_direct(self, link: Link, dialing: trio.Lock) -> None:
        """Retry until cancelled, holding `dialing` in each attempt. The backoff carries over to the next circuit."""
        upgrade = self._upgrades[link.peer]
        async with upgrade.lock:
            while True:
                await trio.sleep_until(max(upgrade.next_at, link.since + SETTLE_S))
                upgrade.next_at = trio.current_time() + next(upgrade.delays_s)
                async with dialing:
                    await self._dial_directly(link.peer)
                    if not self._is_replaced(link):
                        await self._hole_puncher.initiate(link)

    async def _dial_directly(self, peer: PeerId) -> None:
        """Try a plain dial first, since the remote peer may be reachable even if this peer is behind a NAT."""
        target = ID.from_base58(peer)
        with trio.move_on_after(DIRECT_S_MAX):
            async with trio.open_nursery() as nursery:
                for address in self._node.targets.get_addresses(peer):
                    if CIRCUIT not in str(address):
                        nursery.start_soon(self._try_dial, address, target, nursery.cancel_scope)

    async def _try_dial(self, address: Multiaddr, peer: ID, done: trio.CancelScope) -> None:
        try:
            await self._node.dialer.dial_direct(address, peer)
        except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
            log.debug("direct dial failed", peer=peer, address=str(address), reason=repr(find_root_cause(error)))
        else:
            done.cancel()

    async def _renew(self, peer: PeerId, circuit: Circuit) -> None:
        """Open a new circuit through the same relay. Frames move to it in order, and no disconnect is reported."""
        try:
            with trio.fail_after(self._node.settings.relayed_dial_timeout_s):
                await self._client.dial(circuit.address, ID.from_base58(peer))
        except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
            log.debug("cannot renew the circuit", peer=peer, reason=repr(error))

    def _is_replaced(self, link: Link) -> bool:
        """Return whether a direct or newer connection has replaced `link`, or the peer has disconnected."""
        is_connected = self._node.connections.get_session(link.peer) is not None
        return link.draining or not is_connected or self._has_direct_link(link.peer)

    def _has_direct_link(self, peer: PeerId) -> bool:
        session = self._node.connections.get_session(peer)
        return session is not None and any(link.route is Route.DIRECT for link in session.links)

    async def _drain_and_close(self, link: Link) -> None:
        """Close the connection after a grace period, once its fetches and byte streams have finished.

        A byte stream, such as a shell, cannot move to another connection. It may stay until the relay ends the circuit.
        """
        link.draining = True
        with trio.move_on_after(GRACE_S):
            await link.connection.event_closed.wait()
        for _ in range(int(FETCH_S_MAX / POLL_INTERVAL_S)):
            if not _has_stream(link, *FETCH_PROTOCOLS):
                break
            await trio.sleep(POLL_INTERVAL_S)
        while _has_stream(link, STREAM_PROTOCOL) and not link.connection.is_closed:
            with trio.move_on_after(POLL_INTERVAL_S):
                await link.connection.event_closed.wait()
        self._node.connections.abort(link)


def _has_stream(link: Link, *protocols: str) -> bool:
    return any(stream.get_protocol() in protocols for stream in link.connection.get_streams())
