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

from coterie.network.addresses import CIRCUIT, ip_of
from coterie.network.connections.dialling import Attempt
from coterie.network.connections.table import Connections
from coterie.ports.network import Kind, KnownAddress, KnownPeer, PeerStore, Source
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId

log = structlog.get_logger(__name__)

PEERS_MAX: Final[dict[Kind, int]] = {"member": 1024, "neighbour": 64}
ADDRESSES_MAX: Final = 16
"""The maximum number of addresses stored per peer."""
FAILURES_MAX: Final = 1000

OwnNetworks = Sequence[IPv4Network | IPv6Network]

NEWS_S: Final = 2.0
"""The delay before new peers and addresses are saved, so that they are batched."""
COUNTS_S: Final = 3600.0
"""The save interval for timestamps and failure counts, of which a crash may lose an hour."""


@dataclass(frozen=True, slots=True)
class BookChanges:
    """Unsaved changes: added or updated peers, and removed peers."""

    kept: tuple[KnownPeer, ...]
    forgotten: tuple[PeerId, ...]


class PeerBook:
    """Peer data that is not in the Merkle clock. Times are Unix milliseconds. Limits evict the worst entries first."""

    def __init__(self, entries: Iterable[KnownPeer] = ()) -> None:
        self._peers = {entry.peer: entry for entry in entries}
        self._changed: set[PeerId] = set()
        self.has_news = False
        """Whether there are unsaved changes other than timestamps and counts."""

    def __len__(self) -> int:
        return len(self._peers)

    def __contains__(self, peer: object) -> bool:
        return peer in self._peers

    def find(self, peer: PeerId) -> KnownPeer | None:
        return self._peers.get(peer)

    def peers(self, kind: Kind | None = None) -> tuple[KnownPeer, ...]:
        """Return all peers or those of one kind, with working and recently seen peers first."""
        entries = [entry for entry in self._peers.values() if kind in (None, entry.kind)]
        return tuple(sorted(entries, key=lambda entry: (not any(map(_works, entry.addresses)), -entry.seen_ms)))

    def addresses(self, peer: PeerId, local_networks: OwnNetworks = ()) -> tuple[str, ...]:
        """Return the addresses of `peer`, best first.

        Working addresses precede untried ones, and both precede failing ones. Direct addresses precede relayed ones.
        Local networks precede public addresses, which precede other private networks.
        """
        stored = self._peers.get(peer)
        return () if stored is None else tuple(entry.address for entry in _ranked(stored.addresses, local_networks))

    def learn(
        self, peer: PeerId, addresses: Iterable[str], source: Source, kind: Kind = "member", record: bytes = b""
    ) -> None:
        """Record addresses reported for `peer`.

        Addresses from the peer itself replace those it reported earlier, except any that once worked, since it may
        return to them. A neighbor that turns out to be a member is promoted.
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
        updated = replace(previous, kind=kind, addresses=_bounded(merged), record=record or previous.record)
        if updated != previous or peer not in self._peers:
            self.has_news = True
            self._put(updated)
            self._make_room(updated)

    def connected(self, peer: PeerId, now_ms: int) -> None:
        """Record that `peer` was connected at `now_ms`."""
        if (stored := self._peers.get(peer)) and now_ms > stored.seen_ms:
            self._put(replace(stored, seen_ms=now_ms))

    def dialled(self, peer: PeerId, address: str, now_ms: int, connect_ms: int | None) -> None:
        """Record a dial result; `connect_ms` is None for a failure. Unknown peers are ignored."""
        stored = self._peers.get(peer)
        if stored is None:
            return
        addresses = {entry.address: entry for entry in stored.addresses}
        previous = addresses.get(address)
        if connect_ms is not None:
            previous = previous or KnownAddress(address, "found")
            addresses[address] = replace(previous, worked_ms=now_ms, failures=0, connect_ms=connect_ms)
            self.has_news |= not previous.worked_ms
        elif previous is not None:
            addresses[address] = replace(previous, failures=min(previous.failures + 1, FAILURES_MAX))
        self._put(replace(stored, addresses=_bounded(addresses.values())))

    def forget(self, peer: PeerId) -> None:
        if self._peers.pop(peer, None):
            self._changed.add(peer)
            self.has_news = True

    def changes(self) -> BookChanges:
        """Return the changes since the last `mark_saved`."""
        changed = sorted(self._changed)
        updated = tuple(self._peers[peer] for peer in changed if peer in self._peers)
        return BookChanges(updated, tuple(peer for peer in changed if peer not in self._peers))

    def written(self) -> None:
        self._changed.clear()
        self.has_news = False

    def _put(self, entry: KnownPeer) -> None:
        self._peers[entry.peer] = entry
        self._changed.add(entry.peer)

    def _make_room(self, newest: KnownPeer) -> None:
        same_kind = [entry for entry in self._peers.values() if entry.kind == newest.kind and entry is not newest]
        if len(same_kind) >= PEERS_MAX[newest.kind]:
            self.forget(min(same_kind, key=lambda entry: entry.seen_ms).peer)


def _works(address: KnownAddress) -> bool:
    return bool(address.worked_ms) and not address.failures


def _ranked(addresses: Iterable[KnownAddress], local_networks: OwnNetworks) -> list[KnownAddress]:
    def rank(entry: KnownAddress) -> tuple[bool, bool, bool, int, int, int]:
        return (
            entry.failures > 0,
            CIRCUIT in entry.address,
            not entry.worked_ms,
            entry.failures,
            _distance(entry.address, local_networks),
            -entry.worked_ms,
        )

    return sorted(addresses, key=rank)  # The sort is stable, so ties keep the peer's own order.


def _bounded(addresses: Iterable[KnownAddress]) -> tuple[KnownAddress, ...]:
    """Keep the best addresses. Unverified third-party addresses go first, so they cannot displace real ones."""
    ranked = _ranked(addresses, ())
    unverified = [entry for entry in ranked if entry.source == "found" and not entry.worked_ms]
    return tuple([*(entry for entry in ranked if entry not in unverified), *unverified][:ADDRESSES_MAX])


def _distance(address: str, local_networks: OwnNetworks) -> int:
    ip = ip_of(address)
    if ip and any(ip in network for network in local_networks):
        return 0
    return 1 if ip is None or ip.is_global else 2


class BookKeeping:
    """Persists the address book: one transaction per burst of new entries, and one per hour for statistics."""

    def __init__(self, address_book: PeerBook, peer_store: PeerStore, connections: Connections) -> None:
        self._book = address_book
        self._peer_store = peer_store
        self._connections = connections
        self._news = trio.Event()

    def note(self, attempt: Attempt) -> None:
        if attempt.outcome != "outrun":
            connect_ms = round(1000 * attempt.duration_s) if attempt.outcome == "connected" else None
            self._book.dialled(attempt.peer, attempt.address, unix_ms(), connect_ms)
            self.stir()

    def stir(self) -> None:
        """Schedule a save if the address book has new entries."""
        if self._book.has_news:
            self._news.set()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            with trio.move_on_after(COUNTS_S):
                await self._news.wait()
                await trio.sleep(NEWS_S)
            self._news = trio.Event()
            self.write()

    def write(self) -> None:
        """Mark the connected peers as seen and save all changes."""
        now_ms = unix_ms()
        for peer in self._connections.peers():
            self._book.connected(peer, now_ms)
        changes = self._book.changes()
        if not changes.kept and not changes.forgotten:
            return
        try:
            self._peer_store.keep_peers(changes.kept, changes.forgotten)
        except UserError as error:  # Retried at the next save. Components that need the disk report the error.
            log.warning("cannot save the address book", reason=error.message)
        else:
            self._book.written()


class NoPeerStore:
    """A `PeerStore` that persists nothing."""

    def keep_peers(self, kept: object, forgotten: object = ()) -> None:
        """Discard the peers."""

    def known_peers(self) -> tuple[()]:
        return ()
