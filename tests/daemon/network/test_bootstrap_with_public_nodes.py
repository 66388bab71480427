"""Tests an hour beside public nodes that hang up, as they do with peers that are of no use to them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from types import SimpleNamespace
from typing import Any, Final, cast

import trio
from trio.testing import MockClock

from contracts.libp2p_node import SETTINGS, make_node_key
from coterie.network.bootstrap.bootstrapper import Bootstrapper, BootstrapSettings
from coterie.network.bootstrap.methods import IpfsNodes, KnownPeers
from coterie.network.connections.address_book import AddressBook
from coterie.network.connections.dialer import DialAttempt
from coterie.network.connections.neighbors import Neighbors
from coterie.network.report import DhtReport, NatReport, RelayReport, Reporters
from coterie_protocols.identity import PeerId

PRUNED_S: Final = 45.0
HOUR_S: Final = 3600.0
NODES: Final = tuple(f"/ip4/192.0.2.{number}/tcp/4001/p2p/{make_node_key(number).peer_id}" for number in range(1, 6))


@dataclass
class Internet:
    """`NODES`, and a daemon's connections to them. Each node hangs up after `PRUNED_S`, unless it relays for us."""

    nursery: trio.Nursery
    known_nodes: int = 0
    reachable: Any = "unknown"
    relay: PeerId | None = None
    here: dict[PeerId, Any] = field(default_factory=dict[PeerId, Any])
    dials: list[PeerId] = field(default_factory=list[PeerId])
    watchers: list[Callable[[DialAttempt], None]] = field(default_factory=list[Callable[[DialAttempt], None]])

    def get_session(self, peer: PeerId) -> Any:
        return self.here.get(peer)

    def peers(self) -> frozenset[PeerId]:
        return frozenset(self.here)

    async def dial(self, peer: PeerId, addresses: Sequence[object], method: str) -> bool:
        began = trio.current_time()
        await trio.sleep(0.1)
        self.dials.append(peer)
        self.here[peer] = SimpleNamespace(gone=trio.Event())
        for watcher in self.watchers:
            watcher(DialAttempt(peer, str(addresses[0]), method, "connected", "", began, 0.1))
        self.nursery.start_soon(self._prune, peer)
        return True

    async def _prune(self, peer: PeerId) -> None:
        await trio.sleep(PRUNED_S)
        self.hang_up(peer)

    def hang_up(self, peer: PeerId) -> None:
        self.here.pop(peer).gone.set()


def bootstrapper(internet: Internet) -> tuple[Bootstrapper, Neighbors]:
    """Makes the bootstrapper of a daemon that has no members to look for."""
    neighbours, book, rng = Neighbors(), AddressBook(), Random(1)

    async def meet(*_: object) -> bool:
        return False

    node = SimpleNamespace(
        own=make_node_key(99).peer_id,
        settings=replace(SETTINGS, public=True),
        connections=internet,
        dialer=internet,
        neighbours=neighbours,
        addresses=SimpleNamespace(changed=trio.Event()),
        is_member=lambda _: False,
        members=tuple,
        book=book,
        reporters=Reporters(
            dht=lambda: DhtReport("client", internet.known_nodes, None, 0),
            nat=lambda: NatReport(internet.reachable, "unknown", 0, ()),
            relay=lambda: RelayReport(() if internet.relay is None else (internet.relay,), (), None),
        ),
        rng=rng,
        wall_ms=lambda: round(1000 * trio.current_time()),
    )
    methods = (KnownPeers(book, tuple, internet.peers), IpfsNodes(NODES, rng))
    acquaintances = cast(Any, SimpleNamespace(meet=meet))
    return Bootstrapper(cast(Any, node), acquaintances, methods, BootstrapSettings(), None), neighbours


async def dials_in_an_hour(**state: Any) -> int:
    """Counts how often the nodes were dialled."""
    async with trio.open_nursery() as nursery:
        internet = Internet(nursery, **state)
        nursery.start_soon(bootstrapper(internet)[0].run)
        await trio.sleep(HOUR_S)
        nursery.cancel_scope.cancel()
    return len(internet.dials)


async def test_who_knows_the_dht_and_itself_needs_no_strangers(autojump_clock: MockClock) -> None:
    assert await dials_in_an_hour(known_nodes=40, reachable="yes") == 0


async def test_who_hung_up_is_left_alone_for_ten_minutes(autojump_clock: MockClock) -> None:
    assert 0 < await dials_in_an_hour() <= len(NODES) * 6


async def test_a_relay_that_is_lost_is_dialled_again_at_once(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        internet = Internet(nursery, known_nodes=40, reachable="no")
        looking, neighbours = bootstrapper(internet)
        nursery.start_soon(looking.run)
        await trio.sleep(PRUNED_S / 2)
        relay = internet.dials[0]
        neighbours.relays.add(relay)
        internet.dials.clear()
        await trio.sleep(PRUNED_S)
        assert relay in internet.dials
        assert len(internet.dials) < len(NODES)
        nursery.cancel_scope.cancel()


async def test_all_are_dialled_anew_after_a_move(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        internet = Internet(nursery)
        looking, neighbours = bootstrapper(internet)
        nursery.start_soon(looking.run)
        await trio.sleep(300.0)
        assert not internet.here
        neighbours.reset()
        await trio.sleep(100.0)
        assert internet.here
        nursery.cancel_scope.cancel()
