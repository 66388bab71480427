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

from coterie.node.network.addresses import ADDRESS_CHARACTERS_MAX, CIRCUIT, PeerInfo, split_multiaddr
from coterie.node.network.connections.address_book import AddressBook
from coterie.node.network.connections.reconnect import METHOD as KEEPING
from coterie.node.network.host_names import create_resolver
from coterie_protocols.identity import PeerId

Need = Literal["named", "members", "neighbours"]
"""A kind of peer that is needed: peers listed in `bootstrap`, members, or public nodes."""

PEERS_PER_ROUND_MAX: Final = 32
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


class BootstrapMethod(Protocol):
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
    def satisfies(self) -> frozenset[Need]:
        """The kinds of peers that the method can find."""
        ...

    async def find_peers(self) -> Sequence[PeerInfo]:
        """Return the peers to dial, if any, within `lookup_timeout_s`. Raise DiscoveryError on failure."""
        ...


class DiscoveryError(Exception):
    """A discovery method failed. The message is shown to the user."""


def extract_peer_id(address: str) -> PeerId:
    """Return the peer ID of an address that ends in /p2p/<id>."""
    return PeerId(address.rpartition("/p2p/")[2])


@dataclass(frozen=True, slots=True)
class CustomPeers:
    """The peers listed in the `bootstrap` setting: members or self-hosted bootstrap nodes."""

    addresses: Sequence[str]
    name: str = "custom"
    priority: MethodPriority = MethodPriority.CUSTOM
    satisfies: frozenset[Need] = frozenset({"named"})

    async def find_peers(self) -> Sequence[PeerInfo]:
        """Return the peers in their configured order."""
        return [PeerInfo(extract_peer_id(address), (address,)) for address in self.addresses]


@dataclass(frozen=True, slots=True)
class IpfsNodes:
    """The bootstrap nodes used to join the DHT."""

    addresses: Sequence[str]
    rng: Random
    name: str = "ipfs"
    priority: MethodPriority = MethodPriority.IPFS
    satisfies: frozenset[Need] = frozenset({"neighbours"})

    async def find_peers(self) -> Sequence[PeerInfo]:
        """Return the nodes in random order to spread the load."""
        addresses = self.rng.sample(self.addresses, len(self.addresses))
        return [PeerInfo(extract_peer_id(address), (address,)) for address in addresses]


@dataclass(frozen=True, slots=True)
class KnownPeers:
    """Previously connected members and neighbors from the address book."""

    address_book: AddressBook
    members: Callable[[], Collection[PeerId]]
    connected: Callable[[], Collection[PeerId]]
    includes_neighbors: bool = True
    """False if the public network is disabled, because remembered neighbors are mostly public nodes."""
    name: str = KEEPING
    priority: MethodPriority = MethodPriority.REMEMBERED
    satisfies: frozenset[Need] = frozenset({"members", "neighbours"})

    async def find_peers(self) -> Sequence[PeerInfo]:
        """Return the disconnected members and neighbors, those most likely to be online first."""
        members, connected = self.members(), self.connected()
        candidates = [
            entry.peer
            for entry in self.address_book.list_peers()
            if entry.peer in members or (entry.kind == "neighbour" and self.includes_neighbors)
        ]
        disconnected = [peer for peer in candidates if peer not in connected]
        return [PeerInfo(peer, self.address_book.get_addresses(peer)) for peer in disconnected[:PEERS_PER_ROUND_MAX]]


@dataclass(frozen=True, slots=True)
class RelayedPeers:
    """Tries connected peers as relays to members that cannot be reached directly."""

    address_book: AddressBook
    missing: Callable[[], Collection[PeerId]]
    connected: Callable[[], Collection[PeerId]]
    name: str = "relay"
    priority: MethodPriority = MethodPriority.RELAY
    satisfies: frozenset[Need] = frozenset({"members"})

    async def find_peers(self) -> Sequence[PeerInfo]:
        """Return each missing member with a circuit address for each candidate relay.

        The member may hold a reservation on any of these relays.
        """
        candidates = [(peer, self.address_book.get_addresses(peer)) for peer in sorted(self.connected())]
        relays = [f"{addresses[0]}/p2p/{peer}{CIRCUIT}" for peer, addresses in candidates if addresses]
        direct = tuple(relay for relay in relays if relay.count(CIRCUIT) == 1)[:RELAYS_MAX]
        return [PeerInfo(peer, direct) for peer in sorted(self.missing())[:PEERS_PER_ROUND_MAX] if direct]


@dataclass(frozen=True, slots=True)
class DiscoveryMethod:
    """A method that delegates to a discovery component (mDNS or the DHT)."""

    name: str
    priority: MethodPriority
    discover: Callable[[], Awaitable[Sequence[PeerInfo]]]
    satisfies: frozenset[Need] = frozenset({"members"})

    async def find_peers(self) -> Sequence[PeerInfo]:
        return await self.discover()


class DnsaddrResolver:
    """Resolves /dnsaddr names using the given DNS server (`host` or `host:port`) or the system's servers."""

    def __init__(self, server: str | None) -> None:
        self._server = server

    async def resolve(self, address: str) -> tuple[str, ...]:
        """Resolve a /dnsaddr address to the multiaddrs with the same /p2p/<id> suffix.

        Other addresses are returned unchanged. Raise DiscoveryError if the lookup fails or finds no address.
        """
        if split_multiaddr(address)[0] != "dnsaddr":
            return (address,)
        suffix = "/p2p/" + address.rpartition("/p2p/")[2]
        names, resolved = [split_multiaddr(address)[1]], set[str]()
        for number, name in enumerate(names):  # The list grows during iteration.
            if number >= NAMES_MAX:
                break
            for text in await self._query(name):
                parts = split_multiaddr(text)
                if not text.endswith(suffix) or len(text) > ADDRESS_CHARACTERS_MAX:
                    continue
                if parts[0] != "dnsaddr":
                    resolved.add(text)
                elif parts[1] not in names:
                    names.append(parts[1])
        if not resolved:
            raise DiscoveryError(f"{names[0]} has no address for this peer")
        return tuple(sorted(resolved)[:ADDRESSES_MAX])  # DNS records are unordered.

    async def _query(self, name: str) -> Sequence[str]:
        try:
            with trio.fail_after(LOOKUP_TIMEOUT_S):
                response = await create_resolver(self._server).resolve(f"_dnsaddr.{name}", "TXT", search=False)
        except trio.TooSlowError:
            raise DiscoveryError(f"DNS lookup of {name} timed out") from None
        except (dns.exception.DNSException, OSError) as error:
            raise DiscoveryError(f"{name}: {error}") from error
        values = (b"".join(record.strings).decode(errors="replace") for record in response)
        return [text.removeprefix(PREFIX) for text in values if text.startswith(PREFIX + "/")]
