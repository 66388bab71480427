"""The address book: known peers, their addresses and the order in which to dial them.

`AddressBook` performs no I/O and reads no clock. It is updated by members, discovery and dial results.
`AddressBookWriter` periodically persists its changes.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Network, IPv6Network
from typing import Final

import structlog
import trio

from coterie.node.network.addresses import CIRCUIT, extract_ip
from coterie.node.network.connections.dialer import DialAttempt
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.ports.network import AddressSource, KnownAddress, KnownPeer, PeerKind, PeerStore
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId

log = structlog.get_logger(__name__)

PEERS_MAX: Final[dict[PeerKind, int]] = {"member": 1024, "neighbour": 64}
ADDRESSES_MAX: Final = 16
"""The maximum number of addresses stored per peer."""
FAILURES_MAX: Final = 1000

LocalNetworks = Sequence[IPv4Network | IPv6Network]

SAVE_DELAY_S: Final = 2.0
"""The delay before new peers and addresses are saved, so that they are batched."""
STATS_SAVE_INTERVAL_S: Final = 3600.0
"""The save interval for timestamps and failure counts. A crash may lose up to an hour of these updates."""


@dataclass(frozen=True, slots=True)
class AddressBookChanges:
    """Unsaved changes: added or updated peers, and removed peers."""

    updated: tuple[KnownPeer, ...]
    removed: tuple[PeerId, ...]


class AddressBook:
    """Peer data that is not in the Merkle clock.

    Times are Unix milliseconds. When a size limit is reached, the worst entries are evicted first.
    """

    def __init__(self, entries: Iterable[KnownPeer] = ()) -> None:
        self._peers = {entry.peer: entry for entry in entries}
        self._changed: set[PeerId] = set()
        self.needs_save = False
        """Whether there are unsaved changes other than timestamps and counts."""

    def __len__(self) -> int:
        return len(self._peers)

    def __contains__(self, peer: object) -> bool:
        return peer in self._peers

    def find(self, peer: PeerId) -> KnownPeer | None:
        return self._peers.get(peer)

    def list_peers(self, kind: PeerKind | None = None) -> tuple[KnownPeer, ...]:
        """Return all peers or those of one kind, with working and recently seen peers first."""
        entries = [entry for entry in self._peers.values() if kind in (None, entry.kind)]
        return tuple(sorted(entries, key=lambda entry: (not any(map(_is_working, entry.addresses)), -entry.seen_ms)))

    def get_addresses(self, peer: PeerId, local_networks: LocalNetworks = ()) -> tuple[str, ...]:
        """Return the addresses of `peer`, best first.

        Working addresses precede untried ones, and both precede failing ones. Direct addresses precede relayed ones.
        Local networks precede public addresses, which precede other private networks.
        """
        stored = self._peers.get(peer)
        return (
            ()
            if stored is None
            else tuple(entry.address for entry in _rank_addresses(stored.addresses, local_networks))
        )

    def add_addresses(
        self,
        peer: PeerId,
        addresses: Iterable[str],
        source: AddressSource,
        kind: PeerKind = "member",
        record: bytes = b"",
    ) -> None:
        """Record addresses reported for `peer`.

        Addresses from the peer itself replace the addresses that it reported earlier. Addresses that once worked are
        kept, since the peer may use them again. A neighbor that turns out to be a member is promoted.
        """
        previous = self._peers.get(peer) or KnownPeer(peer, kind)
        by_address = {entry.address: entry for entry in previous.addresses}
        if source == "told":
            by_address = {
                text: entry for text, entry in by_address.items() if entry.source != "told" or entry.worked_ms
            }
        reported = {text: replace(by_address.get(text) or KnownAddress(text), source=source) for text in addresses}
        merged = (*reported.values(), *(entry for text, entry in by_address.items() if text not in reported))
        kind = "member" if "member" in (kind, previous.kind) else "neighbour"
        updated = replace(previous, kind=kind, addresses=_limit_addresses(merged), record=record or previous.record)
        if updated != previous or peer not in self._peers:
            self.needs_save = True
            self._put(updated)
            self._evict_if_full(updated)

    def record_seen(self, peer: PeerId, now_ms: int) -> None:
        """Record that `peer` was connected at `now_ms`."""
        if (stored := self._peers.get(peer)) and now_ms > stored.seen_ms:
            self._put(replace(stored, seen_ms=now_ms))

    def record_dial(self, peer: PeerId, address: str, now_ms: int, connect_ms: int | None) -> None:
        """Record a dial result; `connect_ms` is None for a failure. Unknown peers are ignored."""
        stored = self._peers.get(peer)
        if stored is None:
            return
        addresses = {entry.address: entry for entry in stored.addresses}
        previous = addresses.get(address)
        if connect_ms is not None:
            previous = previous or KnownAddress(address, "found")
            addresses[address] = replace(previous, worked_ms=now_ms, failures=0, connect_ms=connect_ms)
            self.needs_save |= not previous.worked_ms
        elif previous is not None:
            addresses[address] = replace(previous, failures=min(previous.failures + 1, FAILURES_MAX))
        self._put(replace(stored, addresses=_limit_addresses(addresses.values())))

    def remove(self, peer: PeerId) -> None:
        if self._peers.pop(peer, None):
            self._changed.add(peer)
            self.needs_save = True

    def get_changes(self) -> AddressBookChanges:
        """Return the changes since the last `mark_saved`."""
        changed = sorted(self._changed)
        updated = tuple(self._peers[peer] for peer in changed if peer in self._peers)
        return AddressBookChanges(updated, tuple(peer for peer in changed if peer not in self._peers))

    def mark_saved(self) -> None:
        self._changed.clear()
        self.needs_save = False

    def _put(self, entry: KnownPeer) -> None:
        self._peers[entry.peer] = entry
        self._changed.add(entry.peer)

    def _evict_if_full(self, newest: KnownPeer) -> None:
        same_kind = [entry for entry in self._peers.values() if entry.kind == newest.kind and entry is not newest]
        if len(same_kind) >= PEERS_MAX[newest.kind]:
            self.remove(min(same_kind, key=lambda entry: entry.seen_ms).peer)


def _is_working(address: KnownAddress) -> bool:
    return bool(address.worked_ms) and not address.failures


def _rank_addresses(addresses: Iterable[KnownAddress], local_networks: LocalNetworks) -> list[KnownAddress]:
    def rank(entry: KnownAddress) -> tuple[bool, bool, bool, int, int, int]:
        return (
            entry.failures > 0,
            CIRCUIT in entry.address,
            not entry.worked_ms,
            entry.failures,
            _get_distance(entry.address, local_networks),
            -entry.worked_ms,
        )

    return sorted(addresses, key=rank)  # The sort is stable, so ties keep the peer's own order.


def _limit_addresses(addresses: Iterable[KnownAddress]) -> tuple[KnownAddress, ...]:
    """Keep the best addresses. Drop unverified third-party addresses first, so they cannot displace real addresses."""
    ranked = _rank_addresses(addresses, ())
    unverified = [entry for entry in ranked if entry.source == "found" and not entry.worked_ms]
    return tuple([*(entry for entry in ranked if entry not in unverified), *unverified][:ADDRESSES_MAX])


def _get_distance(address: str, local_networks: LocalNetworks) -> int:
    ip = extract_ip(address)
    if ip and any(ip in network for network in local_networks):
        return 0
    return 1 if ip is None or ip.is_global else 2


class AddressBookWriter:
    """Persists the address book: one transaction per burst of new entries, and one per hour for statistics."""

    def __init__(self, address_book: AddressBook, peer_store: PeerStore, connections: ConnectionTable) -> None:
        self._address_book = address_book
        self._peer_store = peer_store
        self._connections = connections
        self._save_requested = trio.Event()

    def record_attempt(self, attempt: DialAttempt) -> None:
        if attempt.outcome != "outrun":
            connect_ms = round(1000 * attempt.duration_s) if attempt.outcome == "connected" else None
            self._address_book.record_dial(attempt.peer, attempt.address, unix_ms(), connect_ms)
            self.schedule_save()

    def schedule_save(self) -> None:
        """Schedule a save if the address book has new entries."""
        if self._address_book.needs_save:
            self._save_requested.set()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            with trio.move_on_after(STATS_SAVE_INTERVAL_S):
                await self._save_requested.wait()
                await trio.sleep(SAVE_DELAY_S)
            self._save_requested = trio.Event()
            self.save()

    def save(self) -> None:
        """Mark the connected peers as seen and save all changes."""
        now_ms = unix_ms()
        for peer in self._connections.peers():
            self._address_book.record_seen(peer, now_ms)
        changes = self._address_book.get_changes()
        if not changes.updated and not changes.removed:
            return
        try:
            self._peer_store.save_peers(changes.updated, changes.removed)
        except UserError as error:  # The next save retries. Other components report disk errors to the user.
            log.warning("cannot save the address book", reason=error.message)
        else:
            self._address_book.mark_saved()


class NoPeerStore:
    """A `PeerStore` that persists nothing."""

    def save_peers(self, kept: object, forgotten: object = ()) -> None:
        """Discard the peers."""

    def load_peers(self) -> tuple[()]:
        return ()
