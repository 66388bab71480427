"""Tests for bootstrapping against public nodes that prune idle connections, over one simulated hour."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from types import SimpleNamespace
from typing import Any, Final, cast

import trio
from trio.testing import MockClock

from contracts.libp2p_node import SETTINGS, make_node_key
from coterie.node.network.bootstrap.bootstrapper import Bootstrapper, BootstrapSettings
from coterie.node.network.bootstrap.methods import IpfsNodes, KnownPeers
from coterie.node.network.connections.address_book import AddressBook
from coterie.node.network.connections.dialer import DialAttempt
from coterie.node.network.connections.neighbors import Neighbors
from coterie.node.network.report import DhtReport, LiveCounters, NatReport, RelayReport, Reporters
from coterie_protocols.identity import PeerId

PRUNED_S: Final = 45.0
HOUR_S: Final = 3600.0
NODES: Final = tuple(f"/ip4/192.0.2.{number}/tcp/4001/p2p/{make_node_key(number).peer_id}" for number in range(1, 6))


@dataclass
class FakeInternet:
    """Fake connections to `NODES`. Each node disconnects after `PRUNED_S`."""

    nursery: trio.Nursery
    known_nodes: int = 0
    reachable: Any = "unknown"
    relay: PeerId | None = None
    sessions: dict[PeerId, Any] = field(default_factory=dict[PeerId, Any])
    dials: list[PeerId] = field(default_factory=list[PeerId])
    watchers: list[Callable[[DialAttempt], None]] = field(default_factory=list[Callable[[DialAttempt], None]])

    def get_session(self, peer: PeerId) -> Any:
        return self.sessions.get(peer)

    def peers(self) -> frozenset[PeerId]:
        return frozenset(self.sessions)

    async def dial(self, peer: PeerId, addresses: Sequence[object], method: str) -> bool:
        started_at = trio.current_time()
        await trio.sleep(0.1)
        self.dials.append(peer)
        self.sessions[peer] = SimpleNamespace(closed=trio.Event())
        for watcher in self.watchers:
            watcher(DialAttempt(peer, str(addresses[0]), method, "connected", "", started_at, 0.1))
        self.nursery.start_soon(self._prune, peer)
        return True

    async def _prune(self, peer: PeerId) -> None:
        await trio.sleep(PRUNED_S)
        self.disconnect(peer)

    def disconnect(self, peer: PeerId) -> None:
        self.sessions.pop(peer).closed.set()


def make_bootstrapper(internet: FakeInternet) -> tuple[Bootstrapper, Neighbors]:
    """Return the bootstrapper and neighbors of a daemon that has no members to find."""
    neighbors, book, rng = Neighbors(), AddressBook(), Random(1)

    async def connect_and_verify(*_: object) -> bool:
        return False

    node = SimpleNamespace(
        peer_id=make_node_key(99).peer_id,
        settings=replace(SETTINGS, public=True),
        connections=internet,
        dialer=internet,
        neighbors=neighbors,
        addresses=SimpleNamespace(changed=trio.Event()),
        is_member=lambda _: False,
        members=tuple,
        address_book=book,
        reporters=Reporters(
            dht=lambda: DhtReport("client", internet.known_nodes, None, 0),
            nat=lambda: NatReport(internet.reachable, "unknown", 0, ()),
            relay=lambda: RelayReport(() if internet.relay is None else (internet.relay,), (), None),
        ),
        counters=LiveCounters(),
        rng=rng,
        wall_ms=lambda: round(1000 * trio.current_time()),
    )
    methods = (KnownPeers(book, tuple, internet.peers), IpfsNodes(NODES, rng))
    handshake = cast(Any, SimpleNamespace(connect_and_verify=connect_and_verify))
    return Bootstrapper(cast(Any, node), handshake, methods, BootstrapSettings(), None), neighbors


async def count_dials_per_hour(**state: Any) -> int:
    """Return the number of dials to public nodes in one hour."""
    async with trio.open_nursery() as nursery:
        internet = FakeInternet(nursery, **state)
        nursery.start_soon(make_bootstrapper(internet)[0].run)
        await trio.sleep(HOUR_S)
        nursery.cancel_scope.cancel()
    return len(internet.dials)


async def test_reachable_node_with_a_routing_table_dials_no_public_nodes(autojump_clock: MockClock) -> None:
    assert await count_dials_per_hour(known_nodes=40, reachable="yes") == 0


async def test_node_that_disconnected_is_not_redialed_for_ten_minutes(autojump_clock: MockClock) -> None:
    assert 0 < await count_dials_per_hour() <= len(NODES) * 6


async def test_lost_relay_is_redialed_immediately(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        internet = FakeInternet(nursery, known_nodes=40, reachable="no")
        service, neighbors = make_bootstrapper(internet)
        nursery.start_soon(service.run)
        await trio.sleep(PRUNED_S / 2)
        relay = internet.dials[0]
        neighbors.relays.add(relay)
        internet.dials.clear()
        await trio.sleep(PRUNED_S)
        assert relay in internet.dials
        assert len(internet.dials) < len(NODES)
        nursery.cancel_scope.cancel()


async def test_nodes_are_redialed_after_a_network_change(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        internet = FakeInternet(nursery)
        service, neighbors = make_bootstrapper(internet)
        nursery.start_soon(service.run)
        await trio.sleep(300.0)
        assert not internet.sessions
        neighbors.reset()
        await trio.sleep(100.0)
        assert internet.sessions
        nursery.cancel_scope.cancel()
