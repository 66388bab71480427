"""Learning our own address from services, some of which lie, dawdle, or are not who they say."""

import ssl
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from ipaddress import ip_address
from random import Random

import pytest
import trio
import trustme
from trio.testing import MockClock

from coterie.network.connections.network_changes import DefaultGateway
from coterie.network.own_addresses import OwnAddresses
from coterie.network.reachability.public_ip import (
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
from coterie.network.settings import NetworkSettings
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from support.fake_web_server import FakeWebServer, HttpRequest, Reply, serve_fake_web

OURS, LIE = "192.88.99.7", "8.8.4.4"
OURS_IPV6 = "2a00:1450::7"
SERVICES = ("a", "b", "c", "d", "e")
AUTHORITY = trustme.CA()


@asynccontextmanager
async def service(
    answer: Callable[[HttpRequest], Reply], host: str = "127.0.0.1", authority: trustme.CA = AUTHORITY
) -> AsyncGenerator[FakeWebServer]:
    """Speaks https on loopback."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert(host).configure_cert(context)
    async with serve_fake_web(answer, context, host) as web:
        yield web


def client(timeout_s: float = 5.0) -> IpServiceClient:
    trust = ssl.create_default_context()
    AUTHORITY.configure_trust(trust)
    return IpServiceClient(trust, timeout_s)


async def test_the_answer_comes_by_https() -> None:
    async with service(lambda _: Reply(chunks=(OURS.encode(), b"\n"))) as web:
        assert str(await client().lookup(web.url, IPV4)) == OURS
        assert web.requests[0].headers["user-agent"], "some services answer 403 to who has none"


async def test_ipv6_is_asked_by_ipv6_alone() -> None:
    async with service(lambda _: Reply(chunks=(OURS_IPV6.encode(),)), "::1") as web:
        assert str(await client().lookup(web.url, IPV6)) == OURS_IPV6
        with pytest.raises(IpLookupError):
            await client().lookup(web.url, IPV4)
        assert len(web.requests) == 1


@pytest.mark.parametrize(
    ("reply", "reason"),
    [
        (Reply(chunks=(b"<!DOCTYPE html><p>Please log in</p>",)), "no address"),
        (Reply(chunks=(b"9" * 60,) * 100_000, is_truncated=True), "too long"),
        (Reply(chunks=(b"192.168.7.2",)), "no public IPv4 address"),
        (Reply(chunks=(OURS_IPV6.encode(),)), "no public IPv4 address"),
        (Reply(302, {"Location": "https://127.0.0.1/"}), "status 302"),
        (Reply(500, chunks=(OURS.encode(),)), "status 500"),
        (Reply(chunks=(b"192.88",), is_truncated=True), "peer closed"),
    ],
)
async def test_what_is_no_answer(reply: Reply, reason: str) -> None:
    async with service(lambda _: reply) as web:
        with pytest.raises(IpLookupError, match=reason):
            await client().lookup(web.url, IPV4)


async def test_a_service_that_nobody_vouches_for_is_not_heard() -> None:
    async with service(lambda _: Reply(chunks=(OURS.encode(),)), authority=trustme.CA()) as web:
        with pytest.raises(IpLookupError, match="certificate"):
            await client().lookup(web.url, IPV4)
        assert not web.requests


async def test_a_slow_service_is_left() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        port = listener.socket.getsockname()[1]
        with pytest.raises(IpLookupError, match="too long"):
            await client(0.2).lookup(f"https://127.0.0.1:{port}", IPV4)


@pytest.mark.parametrize("body", [b"", b"\xff", b"1.2.3", b"fe80::1%eth0", b"::ffff:8.8.8.8", b"0.0.0.0", b"224.0.0.1"])
def test_what_is_no_address_of_ours(body: bytes) -> None:
    for family in (IPV4, IPV6):
        with pytest.raises(BadMessage):
            decode_address_untrusted(body, family)


def votes(services: int, *told: str) -> AddressVotes:
    filled = AddressVotes(services)
    filled.votes.update(map(ip_address, told))
    return filled


@pytest.mark.parametrize(
    ("told", "services", "winner"),
    [
        ((), 5, None),
        ((LIE,), 5, None),
        ((OURS,), 1, OURS),
        ((OURS, OURS), 5, OURS),
        ((LIE, OURS), 5, None),
        ((LIE, OURS, OURS), 5, OURS),
        ((LIE, LIE, OURS, OURS), 5, None),
    ],
)
def test_a_single_liar_never_wins(told: Sequence[str], services: int, winner: str | None) -> None:
    assert votes(services, *told).get_winner() == (ip_address(winner) if winner else None)


def test_doubt_is_put_into_words() -> None:
    assert votes(5).explain_no_winner() == "no service answered"
    assert votes(5, OURS).explain_no_winner() == f"one service alone answered: {OURS}"
    assert votes(5, OURS, LIE).explain_no_winner() == f"the services disagree: {OURS}, {LIE}"


class World:
    """Services by their names: what they say, and who was asked."""

    def __init__(self, **says: str) -> None:
        self.says = says
        self.asked: list[str] = []
        self.gateway: DefaultGateway | None = None

    async def ask(self, name: str, family: AddressFamily) -> IpAddress:
        await trio.lowlevel.checkpoint()
        if family is IPV6 or name not in self.says:
            raise IpLookupError("does not answer")
        self.asked.append(name)
        return ip_address(self.says[name])


async def test_no_more_are_asked_than_needed() -> None:
    world = World(a=OURS, b=OURS, c=OURS, d=OURS, e=OURS)
    first: set[str] = set()
    for seed in range(20):
        world.asked.clear()
        assert str((await collect_votes(SERVICES, IPV4, world.ask, Random(seed))).get_winner()) == OURS
        assert len(world.asked) == 2
        first.add(world.asked[0])
    assert first == set(SERVICES)


@pytest.mark.parametrize("seed", range(10))
async def test_one_liar_among_the_living_is_outvoted(seed: int) -> None:
    world = World(a=LIE, c=OURS, d=OURS)
    assert str((await collect_votes(SERVICES, IPV4, world.ask, Random(seed))).get_winner()) == OURS


async def test_the_answer_is_kept_for_an_hour_unless_the_machine_moves(autojump_clock: MockClock) -> None:
    world = World(a=OURS, b=OURS)
    settings = NetworkSettings(coterie=Cid(""), ip_services=SERVICES)
    part = PublicIpMonitor(settings, OwnAddresses(list, ()), world.ask, Random(1), lambda: world.gateway)
    assert part.report().reason == "the services have not answered yet"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(part.run)
        await trio.sleep(3500)
        assert (part.report().ipv4, part.report().ipv6, part.report().reason) == (OURS, None, "")
        assert len(world.asked) == 2
        await trio.sleep(200)
        assert len(world.asked) == 4
        world.says = {}
        world.gateway = DefaultGateway(*map(ip_address, ("10.0.0.1", "10.0.0.2")))
        await trio.sleep(40)
        assert (part.report().ipv4, part.report().reason) == (None, "no service answered")
        nursery.cancel_scope.cancel()
