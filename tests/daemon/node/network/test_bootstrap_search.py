"""Tests for one peer search round, with a mock clock and fake methods and peers."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

import pytest
import trio
import trio.testing

from coterie.node.network.addresses import PeerInfo
from coterie.node.network.bootstrap.methods import BootstrapMethod, DiscoveryError, MethodPriority, Need
from coterie.node.network.bootstrap.search import BootstrapAttempt, PeerSearch, SearchSettings
from coterie_protocols.identity import PeerId

ROUND_S: Final = 30.0
SETTINGS: Final = SearchSettings(attempts_max=3, round_timeout_s=ROUND_S, lookup_timeout_s=10.0, stagger_s=2.0)


@dataclass(slots=True)
class FakeMethod:
    """A bootstrap method that returns fixed peers, or fails, after a delay."""

    name: str
    priority: MethodPriority
    peers: Sequence[str] = ()
    delay_s: float = 0.0
    error: str = ""
    satisfies: frozenset[Need] = frozenset({"members"})

    async def find_peers(self) -> Sequence[PeerInfo]:
        await trio.sleep(self.delay_s)
        if self.error:
            raise DiscoveryError(self.error)
        return [PeerInfo(PeerId(peer), (f"/at/{peer}",)) for peer in self.peers]


@dataclass(slots=True)
class FakeConnector:
    """Peers that respond after a fixed latency or never. The search needs `wanted` connections."""

    latencies_s: dict[str, float]
    wanted: int = 1
    connected: list[str] = field(default_factory=list[str])
    dials: list[tuple[float, str, str]] = field(default_factory=list[tuple[float, str, str]])
    concurrent: int = 0
    concurrent_max: int = 0

    def get_needs(self) -> frozenset[Need]:
        return frozenset({"members"} if len(self.connected) < self.wanted else ())

    def is_connected(self, peer: PeerId) -> bool:
        return peer in self.connected

    async def dial(self, peer: PeerId, address: str, method: BootstrapMethod) -> bool:
        """Wait for the peer's latency, or for the dialer's five-second timeout."""
        self.dials.append((trio.current_time(), method.name, address.removeprefix("/at/")))
        self.concurrent += 1
        self.concurrent_max = max(self.concurrent_max, self.concurrent)
        latency_s = self.latencies_s.get(peer)
        await trio.sleep(5.0 if latency_s is None else latency_s)
        self.concurrent -= 1
        if latency_s is not None:
            self.connected.append(peer)
        return latency_s is not None


async def search(connector: FakeConnector, *methods: FakeMethod) -> tuple[int, list[BootstrapAttempt]]:
    """Run one search round."""
    attempts: list[BootstrapAttempt] = []
    reached = await PeerSearch(SETTINGS, methods, connector, attempts.append, lambda: 1000).run()
    return reached, attempts


async def test_highest_priority_method_runs_first_and_others_are_skipped(
    autojump_clock: trio.testing.MockClock,
) -> None:
    connector = FakeConnector({"a": 0.1, "b": 0.1})
    reached, _ = await search(
        connector, FakeMethod("ipfs", MethodPriority.IPFS, ["b"]), FakeMethod("custom", MethodPriority.CUSTOM, ["a"])
    )
    assert reached == 1
    assert [(method, peer) for _, method, peer in connector.dials] == [("custom", "a")]


async def test_unresponsive_peer_delays_the_next_method_by_the_stagger_interval(
    autojump_clock: trio.testing.MockClock,
) -> None:
    connector = FakeConnector({"b": 0.1})
    started_at = trio.current_time()
    reached, _ = await search(
        connector, FakeMethod("custom", MethodPriority.CUSTOM, ["a"]), FakeMethod("mdns", MethodPriority.MDNS, ["b"])
    )
    assert reached == 1
    assert [(at - started_at, peer) for at, _, peer in connector.dials] == [(0.0, "a"), (SETTINGS.stagger_s, "b")]


async def test_concurrent_dials_are_limited(autojump_clock: trio.testing.MockClock) -> None:
    connector = FakeConnector({}, wanted=9)
    await search(
        connector,
        FakeMethod("custom", MethodPriority.CUSTOM, list("abcdefg")),
        FakeMethod("mdns", MethodPriority.MDNS, list("hij")),
    )
    assert connector.concurrent_max == SETTINGS.attempts_max
    assert sorted(peer for _, _, peer in connector.dials) == list("abcdefghij")
    assert [peer for _, _, peer in sorted(connector.dials)][:3] == list("abc")


async def test_round_times_out(autojump_clock: trio.testing.MockClock) -> None:
    connector, started_at = FakeConnector({"a": 0.1}, wanted=100), trio.current_time()
    reached, _ = await search(
        connector, FakeMethod("custom", MethodPriority.CUSTOM, ["a", *(f"x{n}" for n in range(90))])
    )
    assert reached == 1
    assert trio.current_time() - started_at == pytest.approx(ROUND_S)


async def test_failure_reason_is_recorded_for_each_method(autojump_clock: trio.testing.MockClock) -> None:
    methods = (
        FakeMethod("custom", MethodPriority.CUSTOM, error="DNS lookup of example.org timed out"),
        FakeMethod("mdns", MethodPriority.MDNS, delay_s=100.0),
        FakeMethod("dht", MethodPriority.DHT),
    )
    reached, attempts = await search(FakeConnector({}), *methods)
    assert reached == 0
    assert [(attempt.method, attempt.outcome, attempt.reason) for attempt in attempts] == [
        ("custom", "failed", "DNS lookup of example.org timed out"),
        ("dht", "found nobody", "no candidate peers"),
        ("mdns", "timeout", "no result within 10 s"),
    ]
