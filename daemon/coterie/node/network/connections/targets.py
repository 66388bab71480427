"""Selects the members to dial in a coterie too large for a full mesh, and the addresses to dial them at.

Peers form a ring ordered by the SHA-256 of their IDs. As in Chord (Stoica et al., 2001), each peer dials its successors
and the peers 1/2, 1/4, 1/8, … of the way around. The overlay stays connected even if many consecutive peers fail, its
diameter is at most log2(n), which suits gossip and anti-entropy, the load is even, and a membership change affects few
peers.
"""

import hashlib
from bisect import bisect
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

import trio

from coterie.node.network.addresses import get_local_networks, is_loopback, parse_dialable_untrusted
from coterie.node.network.connections.address_book import ADDRESSES_MAX, AddressBook, LocalNetworks
from coterie.node.network.report import LiveCounters
from coterie.node.ports.network import AddressSource
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from coterie.node.network.addresses import Multiaddr

NETWORKS_CACHE_S: Final = 5.0
"""How long the list of local networks is cached."""


class DialTargets:
    """Filters addresses down to those that this machine may dial."""

    def __init__(
        self, address_book: AddressBook, listen_addresses: Callable[[], Sequence[str]], counters: LiveCounters
    ) -> None:
        """`listen_addresses` returns the bound addresses."""
        self._address_book = address_book
        self._listen_addresses = listen_addresses
        self._counters = counters
        self._networks: LocalNetworks = ()
        self._networks_until = float("-inf")

    def get_addresses(self, peer: PeerId) -> "tuple[Multiaddr, ...]":
        """Return the addresses at which to dial `peer`, best first."""
        stored = self._address_book.find(peer)
        sources: dict[str, AddressSource] = (
            {entry.address: entry.source for entry in stored.addresses} if stored else {}
        )
        if trio.current_time() > self._networks_until:  # Listing the interfaces costs half as much as a dial.
            self._networks, self._networks_until = get_local_networks(), trio.current_time() + NETWORKS_CACHE_S
        ranked = self._address_book.get_addresses(peer, self._networks)
        return self._filter(peer, {address: sources[address] for address in ranked})

    def filter_addresses(
        self, peer: PeerId, addresses: Iterable[str], source: AddressSource = "found"
    ) -> "tuple[Multiaddr, ...]":
        """Return the dialable subset of `addresses`, for a peer that is not in the address book."""
        return self._filter(peer, dict.fromkeys(islice(addresses, ADDRESSES_MAX), source))

    def _filter(self, peer: PeerId, sources: Mapping[str, AddressSource]) -> "tuple[Multiaddr, ...]":
        dialable: dict[Multiaddr, None] = {}
        for text, source in sources.items():
            address = parse_dialable_untrusted(text, peer)
            if address and self._is_allowed(text, source):
                dialable[address] = None
            else:
                self._counters.dropped["address not dialable"] += 1
        return tuple(dialable)

    def _is_allowed(self, address: str, source: AddressSource) -> bool:
        """Return whether `address` may be dialed. This prevents other peers from directing dials at local services.

        A loopback address is allowed only if the user configured it, or if this peer listens only on loopback and all
        of its peers are therefore local.
        """
        return source == "given" or not is_loopback(address) or all(map(is_loopback, self._listen_addresses()))


def select_ring_peers(local_peer: PeerId, others: Iterable[PeerId], count: int) -> frozenset[PeerId]:
    """Return the peers among `others` that `local_peer` dials, at most `count` of them."""
    ring = sorted({(_get_ring_position(peer), peer) for peer in others if peer != local_peer})
    if len(ring) <= count:
        return frozenset(peer for _, peer in ring)
    start = bisect(ring, (_get_ring_position(local_peer), local_peer))
    steps = [len(ring) >> halvings for halvings in range(1, len(ring).bit_length())]
    order = dict.fromkeys([*steps, *range(len(ring))])
    return frozenset(ring[(start + step) % len(ring)][1] for step in list(order)[:count])


def _get_ring_position(peer: PeerId) -> bytes:
    return hashlib.sha256(peer.encode()).digest()
