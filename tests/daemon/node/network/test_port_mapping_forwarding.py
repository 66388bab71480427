"""Tests for maintaining a port mapping while gateways fail, recover or change, with a mock clock."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from random import Random

import pytest
import trio
from trio.testing import MockClock

from coterie.node.network.connections.network_changes import DefaultGateway
from coterie.node.network.own_addresses import OwnAddresses
from coterie.node.network.reachability.port_mapping import forwarding
from coterie.node.network.reachability.port_mapping.forwarding import (
    PortMappingService,
    find_forwardable_port,
    validate_mapping,
)
from coterie.node.network.reachability.port_mapping.gateways import Mapper, PortMapping, PortMappingError
from coterie.node.network.report import MappingProtocol
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.encoding import Cid

HOME = DefaultGateway(IPv4Address("192.168.7.1"), IPv4Address("192.168.7.2"))
CAFE = DefaultGateway(IPv4Address("10.0.0.1"), IPv4Address("10.0.0.9"))
EXTERNAL_HOST = IPv4Address("203.0.113.5")
SETTINGS = NetworkSettings(coterie=Cid(""))
WILDCARD = "/ip4/0.0.0.0/tcp/7411"


@dataclass
class FakeRouter:
    """A gateway that supports one protocol and grants mappings while `works` is true."""

    protocol: MappingProtocol
    works: bool = True
    request_times: list[float] = field(default_factory=list[float])
    open: set[int] = field(default_factory=set[int])
    started_at: float = 0.0
    response_delay_s: float = 0.0

    async def add_mapping(self, port: int, wanted_port: int, lifetime_s: int) -> PortMapping:
        await trio.lowlevel.checkpoint()
        self.request_times.append(trio.current_time())
        if not self.works:
            raise PortMappingError("timed out")
        self.open.add(wanted_port)
        epoch_s = int(trio.current_time() - self.started_at)
        await trio.sleep(self.response_delay_s)
        return PortMapping(port, EXTERNAL_HOST, wanted_port, lifetime_s, epoch_s)

    async def remove_mapping(self, forwarded: PortMapping) -> None:
        await trio.sleep(0.1)
        self.open.remove(forwarded.external_port)


@dataclass
class Harness:
    """A machine whose gateway supports `protocols`."""

    protocols: tuple[FakeRouter, ...]
    gateway: DefaultGateway | None = HOME
    bound: str = WILDCARD
    addresses: OwnAddresses = field(default_factory=lambda: OwnAddresses(list, ()))

    def mappers(self, gateway: DefaultGateway) -> Sequence[Mapper]:
        assert gateway == self.gateway
        return self.protocols

    @asynccontextmanager
    async def run_service(self) -> AsyncGenerator[PortMappingService]:
        service = PortMappingService(
            SETTINGS,
            self.addresses,
            lambda: [self.bound],
            Random(1),
            self.mappers,
            lambda: self.gateway,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(service.run)
            yield service
            nursery.cancel_scope.cancel()


async def test_first_working_protocol_is_used_and_renewed(autojump_clock: MockClock) -> None:
    silent, working, other = FakeRouter("PCP", works=False), FakeRouter("NAT-PMP"), FakeRouter("UPnP")
    harness = Harness((silent, working, other))
    async with harness.run_service() as service:
        await trio.sleep(3000)
        report = service.report()
        assert (report.protocol, report.external) == ("NAT-PMP", "203.0.113.5:7411")
        assert [entry.source for entry in harness.addresses.get_entries()] == ["mapped"]
        assert harness.addresses.get_multiaddrs() == ("/ip4/203.0.113.5/tcp/7411",)
    assert (len(silent.request_times), len(other.request_times)) == (1, 0)
    assert 8 <= len(working.request_times) <= 10
    assert not working.open
    assert harness.addresses.get_multiaddrs() == ()


async def test_mapping_is_kept_until_its_lease_expires(autojump_clock: MockClock) -> None:
    router = FakeRouter("PCP")
    harness = Harness((router,))
    async with harness.run_service() as service:
        await trio.sleep(10)
        router.works = False
        await trio.sleep(550)
        assert service.report().external
        await trio.sleep(100)
        assert service.report().external is None
        assert service.report().reason == "PCP timed out"
        assert harness.addresses.get_multiaddrs() == ()
        router.works = True
        await trio.sleep(SETTINGS.gateway_retry_s)
        assert service.report().external


@pytest.mark.parametrize("restart_at", [0.05, 0.5, 1.9, 100.0])
async def test_mapping_is_restored_when_the_gateway_announces_a_restart(autojump_clock, monkeypatch, restart_at):
    router = FakeRouter("PCP", response_delay_s=0.1)

    async def announce(gateway, on_epoch):
        await trio.sleep(restart_at)
        router.started_at, router.open = trio.current_time(), set()
        on_epoch(0)
        await trio.sleep(30)
        on_epoch(30)

    monkeypatch.setattr(forwarding, "listen_for_restarts", announce)
    async with Harness((router,)).run_service():
        await trio.sleep(restart_at + 1)
        assert router.open == {7411}
        await trio.sleep(60)
        assert len(router.request_times) <= 3


async def test_mapping_follows_a_gateway_change(autojump_clock: MockClock) -> None:
    router = FakeRouter("PCP")
    harness = Harness((router,))
    async with harness.run_service() as service:
        await trio.sleep(1)
        harness.gateway = None
        await trio.sleep(SETTINGS.gateway_interval_s + 1)
        assert (service.report().gateway, service.report().external) == (None, None)
        harness.gateway = CAFE
        await trio.sleep(SETTINGS.gateway_interval_s + 1)
        assert (service.report().gateway, service.report().external) == ("10.0.0.1", "203.0.113.5:7411")


@pytest.mark.parametrize(
    ("bound", "own_host", "port"),
    [
        (["/ip4/127.0.0.1/tcp/7411"], "192.168.7.2", "does not listen"),
        (["/ip4/0.0.0.0/tcp/7411"], "192.168.7.2", 7411),
        (["/ip6/::/tcp/7411", "/ip4/192.168.7.2/tcp/7412"], "192.168.7.2", 7412),
        (["/ip4/10.9.9.9/tcp/7411"], "192.168.7.2", "does not listen"),
        (["/ip4/0.0.0.0/tcp/7411"], "9.9.9.9", "port mapping is not needed"),
    ],
)
def test_mapping_is_requested_only_where_it_is_useful(bound: list[str], own_host: str, port: int | str) -> None:
    result = find_forwardable_port(bound, DefaultGateway(HOME.host, IPv4Address(own_host)))
    assert result == port or str(port) in str(result)


@pytest.mark.parametrize(
    ("host", "external_port", "lifetime_s"), [("0.0.0.0", 7411, 600), ("203.0.113.5", 0, 600), ("203.0.113.5", 7411, 0)]
)
def test_invalid_mapping_is_rejected(host: str, external_port: int, lifetime_s: int) -> None:
    with pytest.raises(PortMappingError, match=r"no external address|mapped no port"):
        validate_mapping(PortMapping(7411, IPv4Address(host), external_port, lifetime_s))
