"""Admission control: the denylist, and the decision to accept an inbound connection.

That decision precedes the handshake, which is the expensive part of a connection. The peer ID is not known yet, so
limits apply per IPv4 address or per IPv6 /64, which one party typically controls.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from coterie.node.network.settings import NetworkSettings
from coterie.system.rate_limiter import RateLimiter
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.identity import PeerId

PREFIX_BITS: Final = 64
KNOWN_MAX: Final = 1024
PENALTY_TOKENS: Final = 8.0
"""The number of handshake tokens that a host loses when one of its peers misbehaves."""
_GLOBAL_KEY: Final = ""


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
