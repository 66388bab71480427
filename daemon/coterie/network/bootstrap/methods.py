"""The interface of peer discovery methods, and the methods that only need a list of addresses.

An address may be a /dnsaddr name, whose TXT records contain multiaddrs or further names. `DnsaddrResolver` resolves
them. Format: https://github.com/multiformats/multiaddr/blob/master/protocols/DNSADDR.md
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from enum import IntEnum
from random import Random
from typing import Final, Literal, Protocol

import dns.asyncresolver
import dns.exception
import trio

from coterie.network.addresses import ADDRESS_CHARACTERS_MAX, CIRCUIT, FoundPeer, parts_of
from coterie.network.connections.keepers import METHOD as KEEPING
from coterie.network.connections.peer_book import PeerBook
from coterie_protocols.identity import PeerId

Need = Literal["named", "members", "neighbours"]
"""A kind of peer that is needed: peers listed in `bootstrap`, members, or public nodes."""

KNOWN_MAX: Final = 32
"""The maximum number of known peers tried per round."""
RELAYS_MAX: Final = 4
"""The maximum number of relays tried per member."""

PREFIX: Final = "dnsaddr="
LOOKUP_TIMEOUT_S: Final = 5.0
NAMES_MAX: Final = 16
"""The maximum number of names resolved for one address, including nested names."""
ADDRESSES_MAX: Final = 16


class MethodPriority(IntEnum):
    """The order in which methods are tried, lowest first."""

    CUSTOM = 10
    REMEMBERED = 20
    MDNS = 30
    IPFS = 40
    DHT = 50
    RELAY = 60


class Method(Protocol):
    """A peer discovery method."""

    @property
    def name(self) -> str:
        """The display name."""
        ...

    @property
    def priority(self) -> MethodPriority:
        """The position in the order of methods."""
        ...

    @property
    def finds(self) -> frozenset[Need]:
        """The kinds of peers that the method can find."""
        ...

    async def look(self) -> Sequence[FoundPeer]:
        """Return the peers to dial, if any, within `lookup_timeout_s`. Raise DiscoveryError on failure."""
        ...


class LookFailed(Exception):
    """A discovery method failed. The message is shown to the user."""


def peer_of(address: str) -> PeerId:
    """Return the peer ID of an address that ends in /p2p/<id>."""
    return PeerId(address.rpartition("/p2p/")[2])


@dataclass(frozen=True, slots=True)
class CustomPeers:
    """The peers listed in the `bootstrap` setting: members or self-hosted bootstrap nodes."""

    addresses: Sequence[str]
    name: str = "custom"
    priority: MethodPriority = MethodPriority.CUSTOM
    finds: frozenset[Need] = frozenset({"named"})

    async def look(self) -> Sequence[FoundPeer]:
        """Return the peers in their configured order."""
        return [FoundPeer(peer_of(address), (address,)) for address in self.addresses]


@dataclass(frozen=True, slots=True)
class IpfsNodes:
    """The public bootstrap nodes used to join the DHT."""

    addresses: Sequence[str]
    rng: Random
    name: str = "ipfs"
    priority: MethodPriority = MethodPriority.IPFS
    finds: frozenset[Need] = frozenset({"neighbours"})

    async def look(self) -> Sequence[FoundPeer]:
        """Return the nodes in random order to spread the load."""
        addresses = self.rng.sample(self.addresses, len(self.addresses))
        return [FoundPeer(peer_of(address), (address,)) for address in addresses]


@dataclass(frozen=True, slots=True)
class KnownPeers:
    """Previously connected members and neighbors from the address book."""

    book: PeerBook
    members: Callable[[], Collection[PeerId]]
    connected: Callable[[], Collection[PeerId]]
    name: str = KEEPING
    priority: MethodPriority = MethodPriority.REMEMBERED
    finds: frozenset[Need] = frozenset({"members", "neighbours"})

    async def look(self) -> Sequence[FoundPeer]:
        """Return the disconnected members and neighbors, those most likely to be online first."""
        members, connected = self.members(), self.connected()
        candidates = [entry.peer for entry in self.book.peers() if entry.kind == "neighbour" or entry.peer in members]
        disconnected = [peer for peer in candidates if peer not in connected]
        return [FoundPeer(peer, self.book.addresses(peer)) for peer in disconnected[:KNOWN_MAX]]


@dataclass(frozen=True, slots=True)
class ThroughRelays:
    """Tries connected peers as relays to members that cannot be reached directly."""

    book: PeerBook
    missing: Callable[[], Collection[PeerId]]
    connected: Callable[[], Collection[PeerId]]
    name: str = "relay"
    priority: MethodPriority = MethodPriority.RELAY
    finds: frozenset[Need] = frozenset({"members"})

    async def look(self) -> Sequence[FoundPeer]:
        """Return each missing member with a circuit address for each candidate relay, in case it has a reservation."""
        candidates = [(peer, self.book.addresses(peer)) for peer in sorted(self.connected())]
        relays = [f"{addresses[0]}/p2p/{peer}{CIRCUIT}" for peer, addresses in candidates if addresses]
        direct = tuple(relay for relay in relays if relay.count(CIRCUIT) == 1)[:RELAYS_MAX]
        return [FoundPeer(peer, direct) for peer in sorted(self.missing())[:KNOWN_MAX] if direct]


@dataclass(frozen=True, slots=True)
class DiscoveryMethod:
    """A method that delegates to a discovery component (mDNS or the DHT)."""

    name: str
    priority: MethodPriority
    ask: Callable[[], Awaitable[Sequence[FoundPeer]]]
    finds: frozenset[Need] = frozenset({"members"})

    async def look(self) -> Sequence[FoundPeer]:
        return await self.ask()


class Names:
    """Resolves /dnsaddr names using the given DNS server (`host` or `host:port`) or the system's servers."""

    def __init__(self, server: str | None) -> None:
        self._server = server

    async def resolve(self, address: str) -> tuple[str, ...]:
        """Resolve a /dnsaddr address to the multiaddrs with the same /p2p/<id> suffix.

        Other addresses are returned unchanged. Raise DiscoveryError if the lookup fails or finds no address.
        """
        if parts_of(address)[0] != "dnsaddr":
            return (address,)
        suffix = "/p2p/" + address.rpartition("/p2p/")[2]
        names, resolved = [parts_of(address)[1]], set[str]()
        for number, name in enumerate(names):  # The list grows during iteration.
            if number >= NAMES_MAX:
                break
            for text in await self._ask(name):
                parts = parts_of(text)
                if not text.endswith(suffix) or len(text) > ADDRESS_CHARACTERS_MAX:
                    continue
                if parts[0] != "dnsaddr":
                    resolved.add(text)
                elif parts[1] not in names:
                    names.append(parts[1])
        if not resolved:
            raise LookFailed(f"{names[0]} has no address for this peer")
        return tuple(sorted(resolved)[:ADDRESSES_MAX])  # DNS records are unordered.

    async def _ask(self, name: str) -> Sequence[str]:
        try:
            with trio.fail_after(LOOKUP_TIMEOUT_S):
                response = await self._resolver().resolve(f"_dnsaddr.{name}", "TXT", search=False)
        except trio.TooSlowError:
            raise LookFailed(f"DNS lookup of {name} timed out") from None
        except (dns.exception.DNSException, OSError) as error:
            raise LookFailed(f"{name}: {error}") from error
        values = (b"".join(record.strings).decode(errors="replace") for record in response)
        return [text.removeprefix(PREFIX) for text in values if text.startswith(PREFIX + "/")]

    def _resolver(self) -> dns.asyncresolver.Resolver:
        """Create a resolver for each query, because the system's DNS servers change with the network."""
        resolver = dns.asyncresolver.Resolver(configure=self._server is None)
        resolver.lifetime = LOOKUP_TIMEOUT_S
        if self._server is not None:
            host, port = _host_and_port(self._server)
            resolver.nameservers, resolver.port = [host], port
        return resolver


def _host_and_port(server: str) -> tuple[str, int]:
    """Parse `192.0.2.53`, `192.0.2.53:5353`, `[2001:db8::53]` or `[2001:db8::53]:5353`."""
    host, colon, port = server.rpartition(":")
    if not colon or server.endswith("]"):
        return server.strip("[]"), 53
    return host.strip("[]"), int(port)
