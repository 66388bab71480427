"""The tables of the address book."""

import sqlite3
from collections.abc import Iterable
from typing import cast

from coterie.node.ports.network import AddressSource, KnownAddress, KnownPeer, PeerKind
from coterie_protocols.identity import PeerId


def read_peers(connection: sqlite3.Connection) -> tuple[KnownPeer, ...]:
    """Return all stored peers."""
    addresses: dict[str, list[KnownAddress]] = {}
    rows = connection.execute(
        "SELECT peer, address, source, worked, failures, connect_ms FROM known_address ORDER BY peer, rank"
    )
    for peer, address, source, worked_ms, failures, connect_ms in rows:
        known_address = KnownAddress(address, cast(AddressSource, source), worked_ms, failures, connect_ms)
        addresses.setdefault(peer, []).append(known_address)
    return tuple(
        KnownPeer(PeerId(peer), cast(PeerKind, kind), seen_ms, tuple(addresses.get(peer, ())), record)
        for peer, kind, seen_ms, record in connection.execute("SELECT peer, kind, seen, record FROM known_peer")
    )


def write_peers(connection: sqlite3.Connection, updated: Iterable[KnownPeer], removed: Iterable[PeerId]) -> None:
    """Replace the `updated` peers and delete the `removed` ones, within the caller's transaction."""
    updated = tuple(updated)
    connection.executemany(
        "DELETE FROM known_peer WHERE peer = ?", [(peer,) for peer in (*removed, *(entry.peer for entry in updated))]
    )
    connection.executemany(
        "INSERT INTO known_peer (peer, kind, seen, record) VALUES (?, ?, ?, ?)",
        [(entry.peer, entry.kind, entry.seen_ms, entry.record) for entry in updated],
    )
    connection.executemany(
        "INSERT INTO known_address (peer, rank, address, source, worked, failures, connect_ms)"
        " VALUES (?, ?, ?, ?, ?, ?, ?)",
        [
            (entry.peer, rank, address.address, address.source, address.worked_ms, address.failures, address.connect_ms)
            for entry in updated
            for rank, address in enumerate(entry.addresses)
        ],
    )
