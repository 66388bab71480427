"""Admission control: the denylist, rate limiters and the decision to accept an inbound connection.

That decision precedes the handshake, which is the expensive part of a connection. The peer ID is not known yet, so
limits apply per IPv4 address or per IPv6 /64, which one party typically controls.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from coterie.node.network.settings import NetworkSettings
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.identity import PeerId

BUCKETS_MAX: Final = 4096
_BURST_S: Final = 2.0

PREFIX_BITS: Final = 64
KNOWN_MAX: Final = 1024
PENALTY_TOKENS: Final = 8.0
"""The number of handshake tokens that a host loses when one of its peers misbehaves."""
_GLOBAL_KEY: Final = ""


@dataclass(slots=True)
class _Bucket:
    tokens: float
    at: float


class RateLimiter:
    """A token bucket per key, with a rate of `per_s` and a capacity of `burst`."""

    def __init__(self, per_s: float, burst: float | None = None) -> None:
        """`burst` defaults to two seconds' worth of tokens."""
        self._per_s = per_s
        self._burst = per_s * _BURST_S if burst is None else burst
        self._buckets = BoundedCache[str, _Bucket](BUCKETS_MAX)

    def allow(self, key: str, now: float) -> bool:
        """Consume a token for `key`, or return False if none is left. `now` is monotonic time in seconds."""
        bucket = self._refill(key, now)
        if bucket.tokens < 1:
            return False
        bucket.tokens -= 1
        return True

    def deduct(self, key: str, tokens: float, now: float) -> None:
        """Remove up to `tokens` tokens as a penalty."""
        bucket = self._refill(key, now)
        bucket.tokens = max(0.0, bucket.tokens - tokens)

    def borrow(self, key: str, tokens: float, now: float) -> float:
        """Remove `tokens` tokens, even if that leaves a debt. Return how many of them the bucket had."""
        bucket = self._refill(key, now)
        covered = min(tokens, max(0.0, bucket.tokens))
        bucket.tokens -= tokens
        return covered

    def _refill(self, key: str, now: float) -> _Bucket:
        bucket = self._buckets.get(key) or self._buckets.put(key, _Bucket(self._burst, now))
        bucket.tokens = min(self._burst, bucket.tokens + (now - bucket.at) * self._per_s)
        bucket.at = now
        return bucket


class Denylist:
    """A short list of blocked IP addresses, IP ranges and peers."""

    def __init__(self, entries: Iterable[str]) -> None:
        """Parse the entries: addresses, ranges such as 192.0.2.0/24, or peer IDs.

        Raise ValueError for an invalid range.
        """
        self._networks: list[IPv4Network | IPv6Network] = []
        self._peers: set[str] = set()
        for entry in entries:
            if "." in entry or ":" in entry:
                self._networks.append(ip_network(entry, strict=False))
            else:
                self._peers.add(entry)

    def has_host(self, host: str) -> bool:
        """Return whether the IP address is blocked. An empty `host` is never blocked."""
        return bool(self._networks and host) and any(parse_unmapped_ip(host) in network for network in self._networks)

    def has_peer(self, peer: PeerId) -> bool:
        return peer in self._peers


def parse_unmapped_ip(host: str) -> IPv4Address | IPv6Address:
    """Parse an IP address, converting an IPv4-mapped IPv6 address to IPv4. Raise ValueError if it is invalid."""
    address = ip_address(host)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


class HostAdmission:
    """Decides whether to accept each inbound connection. Times are monotonic seconds."""

    def __init__(self, settings: NetworkSettings) -> None:
        self._denylist = Denylist(settings.deny)
        self._per_host_limiter = RateLimiter(settings.handshakes_per_s_max, settings.handshake_burst_max)
        self._unknown_hosts_limiter = RateLimiter(settings.unknown_handshakes_per_s_max, settings.handshake_burst_max)
        self._member_hosts = BoundedCache[str, None](KNOWN_MAX)

    def get_rejection_reason(self, host: str, now: float) -> str:
        """Return the reason to reject a connection from the IP address `host`, or an empty string to accept it."""
        if self._denylist.has_host(host):
            return "denied address"
        prefix = _get_rate_limit_key(host)
        if not self._per_host_limiter.allow(prefix, now):
            return "too many arrivals from one host"
        if prefix not in self._member_hosts and not self._unknown_hosts_limiter.allow(_GLOBAL_KEY, now):
            return "too many arrivals"
        return ""

    def mark_member_host(self, host: str) -> None:
        """Exempt a member's host from the rate limit shared by unknown hosts."""
        self._member_hosts.put(_get_rate_limit_key(host), None)

    def penalize(self, host: str, now: float) -> None:
        """Deduct handshake tokens from the host of a misbehaving peer."""
        self._per_host_limiter.deduct(_get_rate_limit_key(host), PENALTY_TOKENS, now)


def _get_rate_limit_key(host: str) -> str:
    address = parse_unmapped_ip(host)
    if isinstance(address, IPv6Address):
        return str(ip_network((address, PREFIX_BITS), strict=False))
    return str(address)
