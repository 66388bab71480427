"""Tests for looking up the public IP address through services that may be wrong, slow or untrusted."""

import ssl
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from ipaddress import ip_address
from random import Random

import pytest
import trio
import trustme
from trio.testing import MockClock

from coterie.node.network.connections.network_changes import DefaultGateway
from coterie.node.network.own_addresses import OwnAddresses
from coterie.node.network.reachability.public_ip import (
    IPV4,
    IPV6,
    AddressFamily,
    AddressVotes,
    IpAddress,
    IpLookupError,
    IpServiceClient,
    PublicIpMonitor,
    collect_votes,
    decode_address_untrusted,
)
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from support.fake_web_server import FakeWebServer, HttpRequest, Reply, serve_fake_web

PUBLIC_IP, WRONG_IP = "192.88.99.7", "8.8.4.4"
PUBLIC_IPV6 = "2a00:1450::7"
SERVICES = ("a", "b", "c", "d", "e")
AUTHORITY = trustme.CA()


@asynccontextmanager
async def serve_https(
    respond: Callable[[HttpRequest], Reply], host: str = "127.0.0.1", authority: trustme.CA = AUTHORITY
) -> AsyncGenerator[FakeWebServer]:
    """Run a fake HTTPS server on loopback."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert(host).configure_cert(context)
    async with serve_fake_web(respond, context, host) as web:
        yield web


def make_client(timeout_s: float = 5.0) -> IpServiceClient:
    trust = ssl.create_default_context()
    AUTHORITY.configure_trust(trust)
    return IpServiceClient(trust, timeout_s)


async def test_lookup_uses_https() -> None:
    async with serve_https(lambda _: Reply(chunks=(PUBLIC_IP.encode(), b"\n"))) as web:
        assert str(await make_client().lookup(web.url, IPV4)) == PUBLIC_IP
        assert web.requests[0].headers["user-agent"], "some services return 403 without a user agent"


async def test_lookup_connects_only_over_the_requested_family() -> None:
    async with serve_https(lambda _: Reply(chunks=(PUBLIC_IPV6.encode(),)), "::1") as web:
        assert str(await make_client().lookup(web.url, IPV6)) == PUBLIC_IPV6
        with pytest.raises(IpLookupError):
            await make_client().lookup(web.url, IPV4)
        assert len(web.requests) == 1


@pytest.mark.parametrize(
    ("reply", "reason"),
    [
        (Reply(chunks=(b"<!DOCTYPE html><p>Please log in</p>",)), "not an IP address"),
        (Reply(chunks=(b"9" * 60,) * 100_000, is_truncated=True), "too long"),
        (Reply(chunks=(b"192.168.7.2",)), "not a public IPv4 address"),
        (Reply(chunks=(PUBLIC_IPV6.encode(),)), "not a public IPv4 address"),
        (Reply(302, {"Location": "https://127.0.0.1/"}), "status 302"),
        (Reply(500, chunks=(PUBLIC_IP.encode(),)), "status 500"),
        (Reply(chunks=(b"192.88",), is_truncated=True), "peer closed"),
    ],
)
async def test_invalid_response_is_rejected(reply: Reply, reason: str) -> None:
    async with serve_https(lambda _: reply) as web:
        with pytest.raises(IpLookupError, match=reason):
            await make_client().lookup(web.url, IPV4)


async def test_untrusted_certificate_is_rejected() -> None:
    async with serve_https(lambda _: Reply(chunks=(PUBLIC_IP.encode(),)), authority=trustme.CA()) as web:
        with pytest.raises(IpLookupError, match="certificate"):
            await make_client().lookup(web.url, IPV4)
        assert not web.requests


async def test_slow_service_times_out() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        port = listener.socket.getsockname()[1]
        with pytest.raises(IpLookupError, match="timed out"):
            await make_client(0.2).lookup(f"https://127.0.0.1:{port}", IPV4)


@pytest.mark.parametrize("body", [b"", b"\xff", b"1.2.3", b"fe80::1%eth0", b"::ffff:8.8.8.8", b"0.0.0.0", b"224.0.0.1"])
def test_invalid_or_non_public_address_is_rejected(body: bytes) -> None:
    for family in (IPV4, IPV6):
        with pytest.raises(BadMessage):
            decode_address_untrusted(body, family)


def make_votes(services: int, *addresses: str) -> AddressVotes:
    result = AddressVotes(services)
    result.votes.update(map(ip_address, addresses))
    return result


@pytest.mark.parametrize(
    ("responses", "services", "winner"),
    [
        ((), 5, None),
        ((WRONG_IP,), 5, None),
        ((PUBLIC_IP,), 1, PUBLIC_IP),
        ((PUBLIC_IP, PUBLIC_IP), 5, PUBLIC_IP),
        ((WRONG_IP, PUBLIC_IP), 5, None),
        ((WRONG_IP, PUBLIC_IP, PUBLIC_IP), 5, PUBLIC_IP),
        ((WRONG_IP, WRONG_IP, PUBLIC_IP, PUBLIC_IP), 5, None),
    ],
)
def test_one_wrong_service_never_wins(responses: Sequence[str], services: int, winner: str | None) -> None:
    assert make_votes(services, *responses).get_winner() == (ip_address(winner) if winner else None)


def test_missing_winner_is_explained() -> None:
    assert make_votes(5).explain_no_winner() == "no service responded"
    assert make_votes(5, PUBLIC_IP).explain_no_winner() == f"only one service responded: {PUBLIC_IP}"
    assert make_votes(5, PUBLIC_IP, WRONG_IP).explain_no_winner() == f"the services disagree: {PUBLIC_IP}, {WRONG_IP}"


class FakeServices:
    """Fake IP services, with a response for each service name and a record of the queries."""

    def __init__(self, **responses: str) -> None:
        self.responses = responses
        self.queries: list[str] = []
        self.gateway: DefaultGateway | None = None

    async def lookup(self, name: str, family: AddressFamily) -> IpAddress:
        await trio.lowlevel.checkpoint()
        if family is IPV6 or name not in self.responses:
            raise IpLookupError("timed out")
        self.queries.append(name)
        return ip_address(self.responses[name])


async def test_only_the_required_number_of_services_is_queried() -> None:
    services = FakeServices(a=PUBLIC_IP, b=PUBLIC_IP, c=PUBLIC_IP, d=PUBLIC_IP, e=PUBLIC_IP)
    first: set[str] = set()
    for seed in range(20):
        services.queries.clear()
        assert str((await collect_votes(SERVICES, IPV4, services.lookup, Random(seed))).get_winner()) == PUBLIC_IP
        assert len(services.queries) == 2
        first.add(services.queries[0])
    assert first == set(SERVICES)


@pytest.mark.parametrize("seed", range(10))
async def test_one_wrong_service_is_outvoted(seed: int) -> None:
    services = FakeServices(a=WRONG_IP, c=PUBLIC_IP, d=PUBLIC_IP)
    assert str((await collect_votes(SERVICES, IPV4, services.lookup, Random(seed))).get_winner()) == PUBLIC_IP


async def test_result_is_cached_for_an_hour_or_until_the_gateway_changes(autojump_clock: MockClock) -> None:
    services = FakeServices(a=PUBLIC_IP, b=PUBLIC_IP)
    settings = NetworkSettings(coterie=Cid(""), ip_services=SERVICES)
    monitor = PublicIpMonitor(settings, OwnAddresses(list, ()), services.lookup, Random(1), lambda: services.gateway)
    assert monitor.report().reason == "the services have not responded yet"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run)
        await trio.sleep(3500)
        assert (monitor.report().ipv4, monitor.report().ipv6, monitor.report().reason) == (PUBLIC_IP, None, "")
        assert len(services.queries) == 2
        await trio.sleep(200)
        assert len(services.queries) == 4
        services.responses = {}
        services.gateway = DefaultGateway(*map(ip_address, ("10.0.0.1", "10.0.0.2")))
        await trio.sleep(40)
        assert (monitor.report().ipv4, monitor.report().reason) == (None, "no service responded")
        nursery.cancel_scope.cancel()
