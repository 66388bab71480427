"""The peer book: whom we know, where they were reached, and in what order to try.

`PeerBook` holds no socket, no file and no clock. It learns from members themselves, from those who find peers, and from
every dial; `changes` says what is worth writing down, and `BookKeeping` writes it now and then.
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
"""The addresses that are kept of one peer."""
FAILURES_MAX: Final = 1000

OwnNetworks = Sequence[IPv4Network | IPv6Network]

NEWS_S: Final = 2.0
"""Peers and addresses that are new are written after this time, many at once."""
COUNTS_S: Final = 3600.0
"""Times and failures alone can wait: a crash loses an hour of them."""


@dataclass(frozen=True, slots=True)
class BookChanges:
    """The changes to write down: peers that are new or differ, and peers that were forgotten."""

    kept: tuple[KnownPeer, ...]
    forgotten: tuple[PeerId, ...]


class PeerBook:
    """Knows peers beyond what the clock says. Times are Unix milliseconds; every bound drops the worst first."""

    def __init__(self, known: Iterable[KnownPeer] = ()) -> None:
        self._peers = {each.peer: each for each in known}
        self._changed: set[PeerId] = set()
        self.has_news = False
        """Is there more to write down than times and counts?"""

    def __len__(self) -> int:
        return len(self._peers)

    def __contains__(self, peer: object) -> bool:
        return peer in self._peers

    def find(self, peer: PeerId) -> KnownPeer | None:
        """The entry of `peer`."""
        return self._peers.get(peer)

    def peers(self, kind: Kind | None = None) -> tuple[KnownPeer, ...]:
        """The peers, or those of one kind: first those that were there last, as they are likely to be there now."""
        found = [each for each in self._peers.values() if kind in (None, each.kind)]
        return tuple(sorted(found, key=lambda each: (not any(map(_works, each.addresses)), -each.seen_ms)))

    def addresses(self, peer: PeerId, own_networks: OwnNetworks = ()) -> tuple[str, ...]:
        """Addresses to try, best first: what worked last before what never did, both before what failed since; direct
        before relayed; in a network of ours before public, and that before private networks elsewhere."""
        known = self._peers.get(peer)
        return () if known is None else tuple(each.address for each in _ranked(known.addresses, own_networks))

    def learn(
        self, peer: PeerId, addresses: Iterable[str], source: Source, kind: Kind = "member", record: bytes = b""
    ) -> None:
        """Takes in where somebody says that `peer` is. What the peer itself tells replaces what it told before, save
        addresses that once worked: it may come back there. A neighbour that turns out to be a member becomes one."""
        before = self._peers.get(peer) or KnownPeer(peer, kind)
        known = {each.address: each for each in before.addresses}
        if source == "told":
            known = {text: each for text, each in known.items() if each.source != "told" or each.worked_ms}
        said = {text: replace(known.get(text) or KnownAddress(text), source=source) for text in addresses}
        merged = (*said.values(), *(each for text, each in known.items() if text not in said))
        kind = "member" if "member" in (kind, before.kind) else "neighbour"
        after = replace(before, kind=kind, addresses=_bounded(merged), record=record or before.record)
        if after != before or peer not in self._peers:
            self.has_news = True
            self._put(after)
            self._make_room(after)

    def connected(self, peer: PeerId, now_ms: int) -> None:
        """`peer` is connected, or was until now."""
        if (known := self._peers.get(peer)) and now_ms > known.seen_ms:
            self._put(replace(known, seen_ms=now_ms))

    def dialled(self, peer: PeerId, address: str, now_ms: int, connect_ms: int | None) -> None:
        """A dial ended; `connect_ms` is None if it failed. Of peers that are not in the book nothing is kept."""
        known = self._peers.get(peer)
        if known is None:
            return
        addresses = {each.address: each for each in known.addresses}
        before = addresses.get(address)
        if connect_ms is not None:
            before = before or KnownAddress(address, "found")
            addresses[address] = replace(before, worked_ms=now_ms, failures=0, connect_ms=connect_ms)
            self.has_news |= not before.worked_ms
        elif before is not None:
            addresses[address] = replace(before, failures=min(before.failures + 1, FAILURES_MAX))
        self._put(replace(known, addresses=_bounded(addresses.values())))

    def forget(self, peer: PeerId) -> None:
        """`peer` is of no use any more."""
        if self._peers.pop(peer, None):
            self._changed.add(peer)
            self.has_news = True

    def changes(self) -> BookChanges:
        """The changes since the last `written`."""
        changed = sorted(self._changed)
        kept = tuple(self._peers[peer] for peer in changed if peer in self._peers)
        return BookChanges(kept, tuple(peer for peer in changed if peer not in self._peers))

    def written(self) -> None:
        """Notes that all changes are on disk."""
        self._changed.clear()
        self.has_news = False

    def _put(self, known: KnownPeer) -> None:
        self._peers[known.peer] = known
        self._changed.add(known.peer)

    def _make_room(self, newest: KnownPeer) -> None:
        alike = [each for each in self._peers.values() if each.kind == newest.kind and each is not newest]
        if len(alike) >= PEERS_MAX[newest.kind]:
            self.forget(min(alike, key=lambda each: each.seen_ms).peer)


def _works(address: KnownAddress) -> bool:
    return bool(address.worked_ms) and not address.failures


def _ranked(addresses: Iterable[KnownAddress], own_networks: OwnNetworks) -> list[KnownAddress]:
    def rank(each: KnownAddress) -> tuple[bool, bool, bool, int, int, int]:
        return (
            each.failures > 0,
            CIRCUIT in each.address,
            not each.worked_ms,
            each.failures,
            _distance(each.address, own_networks),
            -each.worked_ms,
        )

    return sorted(addresses, key=rank)  # stable: else in the order in which the peer told them


def _bounded(addresses: Iterable[KnownAddress]) -> tuple[KnownAddress, ...]:
    """The best; what others say, and what never worked, goes first, so that nobody can crowd out the true ones."""
    ranked = _ranked(addresses, ())
    hearsay = [each for each in ranked if each.source == "found" and not each.worked_ms]
    return tuple([*(each for each in ranked if each not in hearsay), *hearsay][:ADDRESSES_MAX])


def _distance(address: str, own_networks: OwnNetworks) -> int:
    ip = ip_of(address)
    if ip and any(ip in network for network in own_networks):
        return 0
    return 1 if ip is None or ip.is_global else 2


class BookKeeping:
    """Writes `book` to `peer_store`: one transaction for a burst of news, one an hour for the rest."""

    def __init__(self, book: PeerBook, peer_store: PeerStore, connections: Connections) -> None:
        self._book = book
        self._peer_store = peer_store
        self._connections = connections
        self._news = trio.Event()

    def note(self, attempt: Attempt) -> None:
        """A dial has ended."""
        if attempt.outcome != "outrun":
            connect_ms = round(1000 * attempt.duration_s) if attempt.outcome == "connected" else None
            self._book.dialled(attempt.peer, attempt.address, unix_ms(), connect_ms)
            self.stir()

    def stir(self) -> None:
        """The book was changed: what is new in it will be written soon."""
        if self._book.has_news:
            self._news.set()

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            with trio.move_on_after(COUNTS_S):
                await self._news.wait()
                await trio.sleep(NEWS_S)
            self._news = trio.Event()
            self.write()

    def write(self) -> None:
        """Writes down what changed, and who is connected now."""
        now_ms = unix_ms()
        for peer in self._connections.peers():
            self._book.connected(peer, now_ms)
        changes = self._book.changes()
        if not changes.kept and not changes.forgotten:
            return
        try:
            self._peer_store.keep_peers(changes.kept, changes.forgotten)
        except UserError as error:  # tried again with the next news; what cannot do without the disk says so louder
            log.warning("cannot save the address book", reason=error.message)
        else:
            self._book.written()


class NoPeerStore:
    """Keeps nothing over restarts."""

    def keep_peers(self, kept: object, forgotten: object = ()) -> None:
        """Forgets them."""

    def known_peers(self) -> tuple[()]:
        """No peers."""
        return ()
