"""Each host gets so many handshakes, and those that the owner denies get none."""

from dataclasses import replace

import pytest

from contracts.hostile_peer import open_hostile_peer
from contracts.libp2p_node import SETTINGS, make_node_key, open_libp2p_node
from contracts.network_contract import poll_until
from coterie.network.connections.dialer import DialAttempt
from coterie.network.settings import NetworkSettings
from coterie.network.transport.admission import (
    BUCKETS_MAX,
    KNOWN_MAX,
    PENALTY_TOKENS,
    Denylist,
    HostAdmission,
    RateLimiter,
)
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

PEER = PeerId("12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN")

A, B = PeerId("a"), PeerId("b")


def admission(
    per_s: float = 1.0, all_per_s: float = 2.0, at_once: float = 10.0, deny: tuple[str, ...] = ()
) -> HostAdmission:
    """Makes a gate with small limits."""
    return HostAdmission(
        NetworkSettings(
            coterie=Cid("a coterie"),
            handshakes_per_s_max=per_s,
            unknown_handshakes_per_s_max=all_per_s,
            handshake_burst_max=at_once,
            deny=deny,
        )
    )


def taken(gate: HostAdmission, host: str, tries: int, now: float = 0.0) -> int:
    """Counts the tries that succeed, of so many at once."""
    return sum(not gate.get_rejection_reason(host, now) for _ in range(tries))


def test_a_burst_and_then_the_rate() -> None:
    gate = admission()
    assert taken(gate, "192.0.2.1", 20) == 10
    assert taken(gate, "192.0.2.1", 20, now=3.0) == 3


def test_all_unknown_hosts_together_have_a_limit() -> None:
    gate = admission()
    assert sum(taken(gate, f"192.0.2.{n}", 1) for n in range(100)) == 10
    assert gate.get_rejection_reason("198.51.100.1", 0.0) == "too many arrivals"


def test_where_members_came_from_others_do_not_matter() -> None:
    gate = admission()
    gate.mark_member_host("198.51.100.7")
    while not gate.get_rejection_reason("192.0.2.1", 0.0):
        pass
    assert taken(gate, "192.0.2.2", 5) == 0
    assert taken(gate, "198.51.100.7", 5) == 5


def test_one_who_was_thrown_out_costs_its_host() -> None:
    gate = admission()
    gate.penalize("192.0.2.1", 0.0)
    assert taken(gate, "192.0.2.1", 20) == 10 - PENALTY_TOKENS


def test_an_ipv6_network_is_one_host_and_a_mapped_address_is_its_ipv4() -> None:
    gate = admission()
    assert sum(taken(gate, f"2001:db8::{n:x}", 1) for n in range(20)) == 10
    assert gate.get_rejection_reason("2001:db8::ffff:1", 0.0) == "too many arrivals from one host"
    other = admission()
    assert taken(other, "192.0.2.1", 5) + taken(other, "::ffff:192.0.2.1", 20) == 10


def test_what_the_owner_denies() -> None:
    gate = admission(deny=("192.0.2.0/24", "2001:db8::1", "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"))
    for host in ("192.0.2.200", "2001:db8::1", "::ffff:192.0.2.3"):
        assert gate.get_rejection_reason(host, 0.0) == "denied address"
    assert not gate.get_rejection_reason("198.51.100.1", 0.0)
    assert not gate.get_rejection_reason("2001:db8::2", 0.0)


def test_only_the_latest_homes_of_members_are_kept() -> None:
    gate = admission()
    gate.mark_member_host("198.51.100.7")
    for n in range(KNOWN_MAX):
        gate.mark_member_host(f"10.0.{n // 256}.{n % 256}")
    while not gate.get_rejection_reason("192.0.2.1", 0.0):
        pass
    assert taken(gate, "198.51.100.7", 5) == 0


def test_addresses_ranges_and_peers() -> None:
    denied = Denylist(["192.0.2.0/24", "2001:db8::1", PEER])
    assert denied.has_peer(PEER)
    assert not denied.has_peer(PeerId("another"))
    assert [denied.has_host(host) for host in ("192.0.2.9", "::ffff:192.0.2.9", "2001:db8::1")] == [True] * 3
    assert [denied.has_host(host) for host in ("198.51.100.1", "2001:db8::2", "")] == [False] * 3


@pytest.mark.libp2p
async def test_a_denied_peer_is_neither_let_in_nor_dialled() -> None:
    settings = replace(SETTINGS, deny=(make_node_key(2).peer_id,))
    async with open_libp2p_node(1, settings) as station, open_hostile_peer(2) as unwanted:
        await unwanted.dial(station)
        await poll_until(lambda: station.libp2p.counters().dropped.get("denied peer") == 1)
        assert station.network.connected() == frozenset()

    async with open_libp2p_node(1, settings) as station, open_libp2p_node(2) as unwelcome:
        attempts: list[DialAttempt] = []
        station.libp2p.components.dialer.watchers.append(attempts.append)
        station.network.keep_connected(unwelcome.peer, unwelcome.network.addresses())
        await poll_until(lambda: bool(attempts))
        assert attempts[0].reason == "`deny` in the settings has it"


def test_a_burst_then_the_rate() -> None:
    rates = RateLimiter(per_s=5.0)
    assert [rates.allow(A, 0.0) for _ in range(12)] == [True] * 10 + [False] * 2
    assert [rates.allow(A, 1.0) for _ in range(7)] == [True] * 5 + [False] * 2


def test_one_does_not_pay_for_another() -> None:
    rates = RateLimiter(per_s=1.0)
    while rates.allow(A, 0.0):
        pass
    assert rates.allow(B, 0.0)


def test_a_long_silence_earns_no_more_than_a_burst() -> None:
    rates = RateLimiter(per_s=1.0)
    assert sum(rates.allow(A, 0.0) for _ in range(10)) == 2
    assert sum(rates.allow(A, 1e6) for _ in range(10)) == 2


def test_only_the_latest_are_kept() -> None:
    rates = RateLimiter(per_s=0.5)
    assert rates.allow(A, 0.0)
    assert not rates.allow(A, 0.0)
    for n in range(BUCKETS_MAX):
        rates.allow(PeerId(str(n)), 0.0)
    assert rates.allow(A, 0.0)
