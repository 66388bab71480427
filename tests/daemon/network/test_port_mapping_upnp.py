"""A device that calls itself a gateway may say anything."""

import random
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Any, cast

import pytest

from coterie.network.reachability.port_mapping.gateways import PortMapping, PortMappingError
from coterie.network.reachability.port_mapping.upnp import OTHER_PORTS_TRIED, UpnpMapper


@dataclass
class Gateway:
    """Forwards ports, but for those that are `taken`, and not for a limited time if it is `permanent` alone.

    `taken_error` and `lease_error` are its words for that, as miniupnpc gives them.
    """

    taken: frozenset[int] = frozenset()
    permanent: bool = False
    taken_error: str = "ConflictInMappingEntry"
    lease_error: str = "OnlyPermanentLeasesSupported"
    lanaddr: str = "192.0.2.2"
    asked: list[tuple[int, int]] = field(default_factory=list[tuple[int, int]])

    def externalipaddress(self) -> str:
        return "203.0.113.5"

    def addportmapping(self, outside: int, _: str, host: str, port: int, name: str, remote: str, lease_s: int) -> None:
        self.asked.append((outside, lease_s))
        if lease_s and self.permanent:
            raise Exception(self.lease_error)  # the class that the library raises
        if outside in self.taken:
            raise Exception(self.taken_error)


def mapper(gateway: object) -> UpnpMapper:
    """Speaks with this gateway."""
    return UpnpMapper(IPv4Address("192.0.2.2"), 5.0, random.Random(1), cast(Any, gateway))


async def test_a_gateway_that_answers_in_no_alphabet_forwards_nothing() -> None:
    """miniupnpc takes all that it is told for UTF-8."""

    class Garbled(Gateway):
        def externalipaddress(self) -> str:
            return b"\xff".decode()

    with pytest.raises(PortMappingError):
        await mapper(Garbled()).add_mapping(7411, 7411, 600)


@pytest.mark.parametrize("error", ["OnlyPermanentLeasesSupported", "Invalid Args", "Action Failed"])
async def test_a_gateway_that_forwards_for_ever_or_not_at_all(error: str) -> None:
    gateway = Gateway(permanent=True, lease_error=error)
    assert await mapper(gateway).add_mapping(7411, 7411, 600) == PortMapping(
        7411, IPv4Address("203.0.113.5"), 7411, 600
    )
    assert gateway.asked == [(7411, 600), (7411, 0)]


@pytest.mark.parametrize("permanent", [False, True])
@pytest.mark.parametrize("error", ["ConflictInMappingEntry", "Invalid Args", "Action Failed"])
async def test_a_port_that_another_machine_has_is_left_to_it(error: str, permanent: bool) -> None:
    gateway = Gateway(frozenset({7411}), permanent, error)
    forwarded = await mapper(gateway).add_mapping(7411, 7411, 600)
    assert forwarded.external_port == gateway.asked[-1][0] != 7411


@pytest.mark.parametrize(
    ("error", "reason", "ports"),
    [
        ("ConflictInMappingEntry", "has given these ports to others", 1 + OTHER_PORTS_TRIED),
        ("Action Failed", "says Action Failed", 1 + OTHER_PORTS_TRIED),
        ("NoPortMapsAvailable", "says NoPortMapsAvailable", 1),
    ],
)
async def test_a_gateway_that_refuses_is_quoted(error: str, reason: str, ports: int) -> None:
    gateway = Gateway(frozenset(range(65536)), taken_error=error)
    with pytest.raises(PortMappingError, match=reason):
        await mapper(gateway).add_mapping(7411, 7411, 600)
    assert len({port for port, _ in gateway.asked}) == ports
