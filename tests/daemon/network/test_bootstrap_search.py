"""Tests a round of looking for peers, on a clock that jumps, with methods and peers that a test makes up."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

import pytest
import trio
import trio.testing

from coterie.network.addresses import PeerInfo
from coterie.network.bootstrap.methods import BootstrapMethod, DiscoveryError, MethodPriority, Need
from coterie.network.bootstrap.search import BootstrapAttempt, PeerSearch, SearchSettings
from coterie_protocols.identity import PeerId

ROUND_S: Final = 30.0
SETTINGS: Final = SearchSettings(attempts_max=3, round_timeout_s=ROUND_S, lookup_timeout_s=10.0, stagger_s=2.0)


@dataclass(slots=True)
class Way:
    """A method that knows some peers, or fails, after a while."""

    name: str
    priority: MethodPriority
    peers: Sequence[str] = ()
    look_s: float = 0.0
    error: str = ""
    satisfies: frozenset[Need] = frozenset({"members"})

    async def find_peers(self) -> Sequence[PeerInfo]:
        """Finds the peers that it was made with, after its time."""
        await trio.sleep(self.look_s)
        if self.error:
            raise DiscoveryError(self.error)
        return [PeerInfo(PeerId(peer), (f"/at/{peer}",)) for peer in self.peers]


@dataclass(slots=True)
class Town:
    """Peers that answer after so many seconds, or never. `wanted` of them are enough."""

    answers_s: dict[str, float]
    wanted: int = 1
    here: list[str] = field(default_factory=list[str])
    dialled: list[tuple[float, str, str]] = field(default_factory=list[tuple[float, str, str]])
    at_once: int = 0
    at_once_max: int = 0

    def get_needs(self) -> frozenset[Need]:
        """Members, until there are enough."""
        return frozenset({"members"} if len(self.here) < self.wanted else ())

    def is_connected(self, peer: PeerId) -> bool:
        """Did it answer?"""
        return peer in self.here

    async def dial(self, peer: PeerId, address: str, method: BootstrapMethod) -> bool:
        """Takes as long as the peer does; five seconds are the dialler's own limit."""
        self.dialled.append((trio.current_time(), method.name, address.removeprefix("/at/")))
        self.at_once += 1
        self.at_once_max = max(self.at_once_max, self.at_once)
        answer_s = self.answers_s.get(peer)
        await trio.sleep(5.0 if answer_s is None else answer_s)
        self.at_once -= 1
        if answer_s is not None:
            self.here.append(peer)
        return answer_s is not None


async def search(town: Town, *ways: Way) -> tuple[int, list[BootstrapAttempt]]:
    """Runs one round."""
    noted: list[BootstrapAttempt] = []
    reached = await PeerSearch(SETTINGS, ways, town, noted.append, lambda: 1000).run()
    return reached, noted


async def test_the_surest_way_comes_first_and_others_are_spared(autojump_clock: trio.testing.MockClock) -> None:
    town = Town({"a": 0.1, "b": 0.1})
    reached, _ = await search(
        town, Way("ipfs", MethodPriority.IPFS, ["b"]), Way("custom", MethodPriority.CUSTOM, ["a"])
    )
    assert reached == 1
    assert [(method, peer) for _, method, peer in town.dialled] == [("custom", "a")]


async def test_who_does_not_answer_holds_up_the_next_way_only_so_long(autojump_clock: trio.testing.MockClock) -> None:
    town = Town({"b": 0.1})
    began = trio.current_time()
    reached, _ = await search(
        town, Way("custom", MethodPriority.CUSTOM, ["a"]), Way("mdns", MethodPriority.MDNS, ["b"])
    )
    assert reached == 1
    assert [(at - began, peer) for at, _, peer in town.dialled] == [(0.0, "a"), (SETTINGS.stagger_s, "b")]


async def test_no_more_than_three_are_dialled_at_once(autojump_clock: trio.testing.MockClock) -> None:
    town = Town({}, wanted=9)
    await search(
        town, Way("custom", MethodPriority.CUSTOM, list("abcdefg")), Way("mdns", MethodPriority.MDNS, list("hij"))
    )
    assert town.at_once_max == SETTINGS.attempts_max
    assert sorted(peer for _, _, peer in town.dialled) == list("abcdefghij")
    assert [peer for _, _, peer in sorted(town.dialled)][:3] == list("abc")


async def test_a_round_has_an_end(autojump_clock: trio.testing.MockClock) -> None:
    town, began = Town({"a": 0.1}, wanted=100), trio.current_time()
    reached, _ = await search(town, Way("custom", MethodPriority.CUSTOM, ["a", *(f"x{n}" for n in range(90))]))
    assert reached == 1
    assert trio.current_time() - began == pytest.approx(ROUND_S)


async def test_it_is_known_why_a_way_led_nowhere(autojump_clock: trio.testing.MockClock) -> None:
    ways = (
        Way("custom", MethodPriority.CUSTOM, error="no DNS server answers about example.org"),
        Way("mdns", MethodPriority.MDNS, look_s=100.0),
        Way("dht", MethodPriority.DHT),
    )
    reached, noted = await search(Town({}), *ways)
    assert reached == 0
    assert [(tried.method, tried.outcome, tried.reason) for tried in noted] == [
        ("custom", "failed", "no DNS server answers about example.org"),
        ("dht", "found nobody", "it knows nobody to try"),
        ("mdns", "timeout", "no result within 10 s"),
    ]
