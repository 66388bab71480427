"""Limits what others may ask of us: who is denied, how often somebody may ask, and from where connections are taken.

The last is decided before the handshake, which is the dear part of a connection. Nobody has said who it is by then, so
hosts are counted, and of IPv6 networks: whoever has one address has 2**64.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from coterie.network.settings import NetworkSettings
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.identity import PeerId

BUCKETS_MAX: Final = 4096
_BURST_S: Final = 2.0

PREFIX_BITS: Final = 64
KNOWN_MAX: Final = 1024
FINE: Final = 8.0
"""Handshakes that a host pays for a peer that we had to throw out."""
_EVERYBODY: Final = ""


@dataclass(slots=True)
class _Bucket:
    tokens: float
    at: float


class Rates:
    """Limits the work for each key: `per_s` on average, and `burst` at once after a pause."""

    def __init__(self, per_s: float, burst: float | None = None) -> None:
        """The default of `burst` is two seconds' worth."""
        self._per_s = per_s
        self._burst = per_s * _BURST_S if burst is None else burst
        self._buckets = BoundedCache[str, _Bucket](BUCKETS_MAX)

    def allow(self, who: str, now: float) -> bool:
        """Takes a token of `who` (a peer, say) at `now` (seconds of any steady clock); False if there is none."""
        bucket = self._bucket(who, now)
        if bucket.tokens < 1:
            return False
        bucket.tokens -= 1
        return True

    def take(self, who: str, tokens: float, now: float) -> None:
        """Takes as many as there are, up to `tokens`: a fine."""
        bucket = self._bucket(who, now)
        bucket.tokens = max(0.0, bucket.tokens - tokens)

    def _bucket(self, who: str, now: float) -> _Bucket:
        bucket = self._buckets.get(who) or self._buckets.put(who, _Bucket(self._burst, now))
        bucket.tokens = min(self._burst, bucket.tokens + (now - bucket.at) * self._per_s)
        bucket.at = now
        return bucket


class Denied:
    """A few IP addresses, ranges of them, and peers."""

    def __init__(self, entries: Iterable[str]) -> None:
        """Each an address, a range as in 192.0.2.0/24, or a peer's id. Raises ValueError for a broken range."""
        self._networks: list[IPv4Network | IPv6Network] = []
        self._peers: set[str] = set()
        for entry in entries:
            if "." in entry or ":" in entry:
                self._networks.append(ip_network(entry, strict=False))
            else:
                self._peers.add(entry)

    def has_host(self, host: str) -> bool:
        """Is this IP address one of them? An empty text is none."""
        return bool(self._networks and host) and any(ip_behind(host) in network for network in self._networks)

    def has_peer(self, peer: PeerId) -> bool:
        """Is this peer one of them?"""
        return peer in self._peers


def ip_behind(host: str) -> IPv4Address | IPv6Address:
    """The address; of an IPv4 address written as an IPv6 one, the former. Raises ValueError."""
    address = ip_address(host)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


class HostAdmission:
    """Decides for each arriving connection. Times are of any steady clock, in seconds."""

    def __init__(self, settings: NetworkSettings) -> None:
        self._denied = Denied(settings.deny)
        self._hosts = Rates(settings.arrivals_per_s_max, settings.arrivals_at_once_max)
        self._unknown = Rates(settings.unknown_arrivals_per_s_max, settings.arrivals_at_once_max)
        self._known = BoundedCache[str, None](KNOWN_MAX)

    def objection(self, host: str, now: float) -> str:
        """The reason why no handshake is made with `host` (an IP address); empty if one is."""
        if self._denied.has_host(host):
            return "denied address"
        prefix = _prefix(host)
        if not self._hosts.allow(prefix, now):
            return "too many arrivals from one host"
        if prefix not in self._known and not self._unknown.allow(_EVERYBODY, now):
            return "too many arrivals"
        return ""

    def welcome(self, host: str) -> None:
        """A member came from there: it needs not compete with the rest of the world when it returns."""
        self._known.put(_prefix(host), None)

    def fine(self, host: str, now: float) -> None:
        """A peer that came from there had to be thrown out."""
        self._hosts.take(_prefix(host), FINE, now)


def _prefix(host: str) -> str:
    address = ip_behind(host)
    if isinstance(address, IPv6Address):
        return str(ip_network((address, PREFIX_BITS), strict=False))
    return str(address)
