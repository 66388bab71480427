"""Tests for per-host handshake rate limits and the denylist."""

from dataclasses import replace

import pytest

from contracts.hostile_peer import open_hostile_peer
from contracts.libp2p_node import SETTINGS, make_node_key, open_libp2p_node
from contracts.network_contract import poll_until
from coterie.node.network.connections.dialer import DialAttempt
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.admission import KNOWN_MAX, PENALTY_TOKENS, Denylist, HostAdmission
from coterie.system.rate_limiter import BUCKETS_MAX, RateLimiter
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

PEER = PeerId("12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN")

A, B = PeerId("a"), PeerId("b")


def make_admission(
    per_s: float = 1.0, all_per_s: float = 2.0, at_once: float = 10.0, deny: tuple[str, ...] = ()
) -> HostAdmission:
    """Return a `HostAdmission` with low limits."""
    return HostAdmission(
        NetworkSettings(
            coterie=Cid("a coterie"),
            handshakes_per_s_max=per_s,
            unknown_handshakes_per_s_max=all_per_s,
            handshake_burst_max=at_once,
            deny=deny,
        )
    )


def count_admitted(gate: HostAdmission, host: str, tries: int, now: float = 0.0) -> int:
    """Attempt `tries` handshakes at the same instant and return the number admitted."""
    return sum(not gate.get_rejection_reason(host, now) for _ in range(tries))


def test_handshakes_are_limited_to_a_burst_and_then_a_rate() -> None:
    gate = make_admission()
    assert count_admitted(gate, "192.0.2.1", 20) == 10
    assert count_admitted(gate, "192.0.2.1", 20, now=3.0) == 3


def test_unknown_hosts_share_a_global_limit() -> None:
    gate = make_admission()
    assert sum(count_admitted(gate, f"192.0.2.{n}", 1) for n in range(100)) == 10
    assert gate.get_rejection_reason("198.51.100.1", 0.0) == "too many arrivals"


def test_member_hosts_are_exempt_from_the_global_limit() -> None:
    gate = make_admission()
    gate.mark_member_host("198.51.100.7")
    while not gate.get_rejection_reason("192.0.2.1", 0.0):
        pass
    assert count_admitted(gate, "192.0.2.2", 5) == 0
    assert count_admitted(gate, "198.51.100.7", 5) == 5


def test_penalty_consumes_tokens_of_the_host() -> None:
    gate = make_admission()
    gate.penalize("192.0.2.1", 0.0)
    assert count_admitted(gate, "192.0.2.1", 20) == 10 - PENALTY_TOKENS


def test_hosts_are_grouped_by_ipv6_prefix_and_mapped_ipv4_address() -> None:
    gate = make_admission()
    assert sum(count_admitted(gate, f"2001:db8::{n:x}", 1) for n in range(20)) == 10
    assert gate.get_rejection_reason("2001:db8::ffff:1", 0.0) == "too many arrivals from one host"
    other = make_admission()
    assert count_admitted(other, "192.0.2.1", 5) + count_admitted(other, "::ffff:192.0.2.1", 20) == 10


def test_denied_addresses_are_rejected() -> None:
    gate = make_admission(deny=("192.0.2.0/24", "2001:db8::1", "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"))
    for host in ("192.0.2.200", "2001:db8::1", "::ffff:192.0.2.3"):
        assert gate.get_rejection_reason(host, 0.0) == "denied address"
    assert not gate.get_rejection_reason("198.51.100.1", 0.0)
    assert not gate.get_rejection_reason("2001:db8::2", 0.0)


def test_oldest_member_hosts_are_evicted() -> None:
    gate = make_admission()
    gate.mark_member_host("198.51.100.7")
    for n in range(KNOWN_MAX):
        gate.mark_member_host(f"10.0.{n // 256}.{n % 256}")
    while not gate.get_rejection_reason("192.0.2.1", 0.0):
        pass
    assert count_admitted(gate, "198.51.100.7", 5) == 0


def test_denylist_matches_addresses_ranges_and_peer_ids() -> None:
    denied = Denylist(["192.0.2.0/24", "2001:db8::1", PEER])
    assert denied.has_peer(PEER)
    assert not denied.has_peer(PeerId("another"))
    assert [denied.has_host(host) for host in ("192.0.2.9", "::ffff:192.0.2.9", "2001:db8::1")] == [True] * 3
    assert [denied.has_host(host) for host in ("198.51.100.1", "2001:db8::2", "")] == [False] * 3


@pytest.mark.libp2p
async def test_denied_peer_is_neither_accepted_nor_dialed() -> None:
    settings = replace(SETTINGS, deny=(make_node_key(2).peer_id,))
    async with open_libp2p_node(1, settings) as node, open_hostile_peer(2) as inbound_peer:
        await inbound_peer.dial(node)
        await poll_until(lambda: node.libp2p.counters().dropped.get("denied peer") == 1)
        assert node.network.connected() == frozenset()

    async with open_libp2p_node(1, settings) as node, open_libp2p_node(2) as outbound_peer:
        attempts: list[DialAttempt] = []
        node.libp2p.components.dialer.watchers.append(attempts.append)
        node.network.keep_connected(outbound_peer.peer, outbound_peer.network.addresses())
        await poll_until(lambda: bool(attempts))
        assert attempts[0].reason == "blocked by the `deny` setting"


def test_rate_limiter_allows_a_burst_and_then_a_rate() -> None:
    limiter = RateLimiter(per_s=5.0)
    assert [limiter.allow(A, 0.0) for _ in range(12)] == [True] * 10 + [False] * 2
    assert [limiter.allow(A, 1.0) for _ in range(7)] == [True] * 5 + [False] * 2


def test_rate_limiter_tracks_peers_independently() -> None:
    limiter = RateLimiter(per_s=1.0)
    while limiter.allow(A, 0.0):
        pass
    assert limiter.allow(B, 0.0)


def test_idle_time_accumulates_at_most_one_burst() -> None:
    limiter = RateLimiter(per_s=1.0)
    assert sum(limiter.allow(A, 0.0) for _ in range(10)) == 2
    assert sum(limiter.allow(A, 1e6) for _ in range(10)) == 2


def test_rate_limiter_evicts_the_oldest_buckets() -> None:
    limiter = RateLimiter(per_s=0.5)
    assert limiter.allow(A, 0.0)
    assert not limiter.allow(A, 0.0)
    for n in range(BUCKETS_MAX):
        limiter.allow(PeerId(str(n)), 0.0)
    assert limiter.allow(A, 0.0)
