"""Keeping a port forwarded, on a clock that jumps: gateways that refuse, forget, restart and are left behind."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from random import Random

import pytest
import trio
from trio.testing import MockClock

from coterie.network.connections.network_changes import DefaultGateway
from coterie.network.own_addresses import OwnAddresses
from coterie.network.reachability.port_mapping.forwarding import (
    PortMappingService,
    find_forwardable_port,
    validate_mapping,
)
from coterie.network.reachability.port_mapping.gateways import Mapper, PortMapping, PortMappingError
from coterie.network.report import MappingProtocol
from coterie.network.settings import NetworkSettings
from coterie_protocols.encoding import Cid

HOME = DefaultGateway(IPv4Address("192.168.7.1"), IPv4Address("192.168.7.2"))
CAFE = DefaultGateway(IPv4Address("10.0.0.1"), IPv4Address("10.0.0.9"))
OUTSIDE = IPv4Address("203.0.113.5")
SETTINGS = NetworkSettings(coterie=Cid(""))
WILDCARD = "/ip4/0.0.0.0/tcp/7411"


@dataclass
class RouterDouble:
    """A gateway with one protocol, which grants ports while `works`."""

    protocol: MappingProtocol
    works: bool = True
    asked_at: list[float] = field(default_factory=list[float])
    open: set[int] = field(default_factory=set[int])

    async def add_mapping(self, port: int, wanted_port: int, lifetime_s: int) -> PortMapping:
        await trio.lowlevel.checkpoint()
        self.asked_at.append(trio.current_time())
        if not self.works:
            raise PortMappingError("gets no answer")
        self.open.add(wanted_port)
        return PortMapping(port, OUTSIDE, wanted_port, lifetime_s)

    async def remove_mapping(self, forwarded: PortMapping) -> None:
        await trio.sleep(0.1)
        self.open.remove(forwarded.external_port)


@dataclass
class House:
    """A machine whose gateway speaks `protocols`."""

    protocols: tuple[RouterDouble, ...]
    gateway: DefaultGateway | None = HOME
    bound: str = WILDCARD
    addresses: OwnAddresses = field(default_factory=lambda: OwnAddresses(list, ()))

    def mappers(self, gateway: DefaultGateway) -> Sequence[Mapper]:
        assert gateway == self.gateway
        return self.protocols

    @asynccontextmanager
    async def forwarding(self) -> AsyncGenerator[PortMappingService]:
        part = PortMappingService(
            SETTINGS,
            self.addresses,
            lambda: [self.bound],
            Random(1),
            self.mappers,
            lambda: self.gateway,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(part.run)
            yield part
            nursery.cancel_scope.cancel()


async def test_the_first_protocol_that_works_is_kept_and_renewed(autojump_clock: MockClock) -> None:
    silent, working, other = RouterDouble("PCP", works=False), RouterDouble("NAT-PMP"), RouterDouble("UPnP")
    house = House((silent, working, other))
    async with house.forwarding() as part:
        await trio.sleep(3000)
        report = part.report()
        assert (report.protocol, report.external) == ("NAT-PMP", "203.0.113.5:7411")
        assert [each.source for each in house.addresses.get_entries()] == ["mapped"]
        assert house.addresses.get_multiaddrs() == ("/ip4/203.0.113.5/tcp/7411",)
    assert (len(silent.asked_at), len(other.asked_at)) == (1, 0)
    assert 8 <= len(working.asked_at) <= 10
    assert not working.open
    assert house.addresses.get_multiaddrs() == ()


async def test_a_gateway_that_stops_is_given_until_the_end_of_the_lease(autojump_clock: MockClock) -> None:
    router = RouterDouble("PCP")
    house = House((router,))
    async with house.forwarding() as part:
        await trio.sleep(10)
        router.works = False
        await trio.sleep(550)
        assert part.report().external
        await trio.sleep(100)
        assert part.report().external is None
        assert part.report().reason == "PCP gets no answer"
        assert house.addresses.get_multiaddrs() == ()
        router.works = True
        await trio.sleep(SETTINGS.gateway_retry_s)
        assert part.report().external


async def test_another_network_has_another_gateway(autojump_clock: MockClock) -> None:
    router = RouterDouble("PCP")
    house = House((router,))
    async with house.forwarding() as part:
        await trio.sleep(1)
        house.gateway = None
        await trio.sleep(SETTINGS.gateway_interval_s + 1)
        assert (part.report().gateway, part.report().external) == (None, None)
        house.gateway = CAFE
        await trio.sleep(SETTINGS.gateway_interval_s + 1)
        assert (part.report().gateway, part.report().external) == ("10.0.0.1", "203.0.113.5:7411")


@pytest.mark.parametrize(
    ("bound", "own_host", "port"),
    [
        (["/ip4/127.0.0.1/tcp/7411"], "192.168.7.2", "does not listen"),
        (["/ip4/0.0.0.0/tcp/7411"], "192.168.7.2", 7411),
        (["/ip6/::/tcp/7411", "/ip4/192.168.7.2/tcp/7412"], "192.168.7.2", 7412),
        (["/ip4/10.9.9.9/tcp/7411"], "192.168.7.2", "does not listen"),
        (["/ip4/0.0.0.0/tcp/7411"], "9.9.9.9", "needs no forwarded port"),
    ],
)
def test_nothing_is_asked_where_it_would_not_help(bound: list[str], own_host: str, port: int | str) -> None:
    found = find_forwardable_port(bound, DefaultGateway(HOME.host, IPv4Address(own_host)))
    assert found == port or str(port) in str(found)


@pytest.mark.parametrize(
    ("host", "outside_port", "lifetime_s"), [("0.0.0.0", 7411, 600), ("203.0.113.5", 0, 600), ("203.0.113.5", 7411, 0)]
)
def test_what_a_broken_router_says_is_not_told_to_others(host: str, outside_port: int, lifetime_s: int) -> None:
    with pytest.raises(PortMappingError, match="is of no use"):
        validate_mapping(PortMapping(7411, IPv4Address(host), outside_port, lifetime_s))
