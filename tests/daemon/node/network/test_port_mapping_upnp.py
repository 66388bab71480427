"""Tests for the UPnP mapper with faulty or restrictive gateways."""

import random
import sys
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Any, cast

import pytest

if sys.version_info >= (3, 14):
    pytest.importorskip("miniupnpc", reason="miniupnpc has no wheel for Python 3.14")

from coterie.node.network.reachability.port_mapping.gateways import PortMapping, PortMappingError
from coterie.node.network.reachability.port_mapping.upnp import OTHER_PORTS_TRIED, UpnpMapper


@dataclass
class FakeGateway:
    """A gateway that maps any port not in `taken`. If `permanent` is set, it rejects time-limited leases.

    `taken_error` and `lease_error` are the corresponding error strings, as miniupnpc reports them.
    """

    taken: frozenset[int] = frozenset()
    permanent: bool = False
    taken_error: str = "ConflictInMappingEntry"
    lease_error: str = "OnlyPermanentLeasesSupported"
    lanaddr: str = "192.0.2.2"
    requests: list[tuple[int, int]] = field(default_factory=list[tuple[int, int]])

    def externalipaddress(self) -> str:
        return "203.0.113.5"

    def addportmapping(self, outside: int, _: str, host: str, port: int, name: str, remote: str, lease_s: int) -> None:
        self.requests.append((outside, lease_s))
        if lease_s and self.permanent:
            raise Exception(self.lease_error)  # miniupnpc raises plain `Exception`.
        if outside in self.taken:
            raise Exception(self.taken_error)


def make_mapper(gateway: object) -> UpnpMapper:
    return UpnpMapper(IPv4Address("192.0.2.2"), 5.0, random.Random(1), cast(Any, gateway))


async def test_non_utf8_response_raises_port_mapping_error() -> None:
    """miniupnpc decodes every response as UTF-8."""

    class Garbled(FakeGateway):
        def externalipaddress(self) -> str:
            return b"\xff".decode()

    with pytest.raises(PortMappingError):
        await make_mapper(Garbled()).add_mapping(7411, 7411, 600)


@pytest.mark.parametrize("error", ["OnlyPermanentLeasesSupported", "Invalid Args", "Action Failed"])
async def test_falls_back_to_a_permanent_lease(error: str) -> None:
    gateway = FakeGateway(permanent=True, lease_error=error)
    assert await make_mapper(gateway).add_mapping(7411, 7411, 600) == PortMapping(
        7411, IPv4Address("203.0.113.5"), 7411, 600
    )
    assert gateway.requests == [(7411, 600), (7411, 0)]


@pytest.mark.parametrize("permanent", [False, True])
@pytest.mark.parametrize("error", ["ConflictInMappingEntry", "Invalid Args", "Action Failed"])
async def test_falls_back_to_another_port_on_conflict(error: str, permanent: bool) -> None:
    gateway = FakeGateway(frozenset({7411}), permanent, error)
    forwarded = await make_mapper(gateway).add_mapping(7411, 7411, 600)
    assert forwarded.external_port == gateway.requests[-1][0] != 7411


@pytest.mark.parametrize(
    ("error", "reason", "ports"),
    [
        ("ConflictInMappingEntry", "already mapped to other machines", 1 + OTHER_PORTS_TRIED),
        ("Action Failed", "returned Action Failed", 1 + OTHER_PORTS_TRIED),
        ("NoPortMapsAvailable", "returned NoPortMapsAvailable", 1),
    ],
)
async def test_gateway_error_is_reported(error: str, reason: str, ports: int) -> None:
    gateway = FakeGateway(frozenset(range(65536)), taken_error=error)
    with pytest.raises(PortMappingError, match=reason):
        await make_mapper(gateway).add_mapping(7411, 7411, 600)
    assert len({port for port, _ in gateway.requests}) == ports
