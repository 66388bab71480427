"""Tests for UDP exchanges with slow, unresponsive, restarted or faulty gateways on loopback."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from itertools import accumulate, pairwise
from random import Random

import pytest
import trio

from coterie.node.network.reachability.port_mapping.gateways import (
    UDP_PORT,
    PortMapping,
    PortMappingError,
    get_renewal_delay_s,
    iter_retry_timeouts,
)
from coterie.node.network.reachability.port_mapping.nat_pmp import NatPmpMapper

ADDRESS_RESPONSE = bytes.fromhex("00 80 0000 00000007 cb007105")
MAPPING_RESPONSE = bytes.fromhex("00 82 0000 00000007 1cf3 1cf4 00000258")


@asynccontextmanager
async def serve_gateway(*responses: Sequence[bytes]) -> AsyncGenerator[IPv4Address]:
    """Run a fake gateway on a random loopback address. It replies to the nth request with `responses[n]`."""
    host = IPv4Address(0x7F000000 + Random().randrange(0x100, 0xFFFF00))
    with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as socket:
        await socket.bind((str(host), UDP_PORT))

        async def answer() -> None:
            for datagrams in responses:
                _, sender = await socket.recvfrom(1100)
                for data in datagrams:
                    await socket.sendto(data, sender)
            await trio.sleep_forever()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer)
            yield host
            nursery.cancel_scope.cancel()


async def test_request_is_retried_until_a_response_arrives() -> None:
    async with serve_gateway([], [b"nonsense", ADDRESS_RESPONSE], [MAPPING_RESPONSE]) as host:
        forwarded = await NatPmpMapper(host, 10.0, Random(1)).add_mapping(7411, 7411, 600)
    assert forwarded == PortMapping(7411, IPv4Address("203.0.113.5"), 7412, 600, 7)


async def test_unresponsive_gateway_times_out() -> None:
    async with serve_gateway() as host:
        with pytest.raises(PortMappingError, match="timed out"):
            await NatPmpMapper(host, 0.3, Random(1)).add_mapping(7411, 7411, 600)


async def test_closed_port_fails_immediately() -> None:
    with trio.fail_after(5), pytest.raises(PortMappingError, match="is not supported by the router"):
        await NatPmpMapper(IPv4Address("127.99.98.97"), 100.0, Random(1)).add_mapping(7411, 7411, 600)


def test_retry_timeouts_double() -> None:
    waits_s = list(iter_retry_timeouts(0.25, 4.0, Random(1)))
    assert sum(waits_s) == pytest.approx(4.0)
    assert len(waits_s) == 5
    assert all(later >= 1.6 * earlier for earlier, later in pairwise(waits_s[:-1]))


def test_renewal_is_retried_at_three_quarters_and_seven_eighths_of_the_lease() -> None:
    rng, remaining_s, delays_s = Random(1), 600.0, list[float]()
    for _ in range(3):
        delays_s.append(get_renewal_delay_s(remaining_s, rng))
        remaining_s -= delays_s[-1]
    first, second, third = (moment / 600.0 for moment in accumulate(delays_s))
    assert 1 / 2 <= first <= 5 / 8
    assert 3 / 4 <= second <= 7 / 8
    assert 7 / 8 <= third <= 15 / 16 + 1 / 32
    assert get_renewal_delay_s(0.1, rng) == 4.0
