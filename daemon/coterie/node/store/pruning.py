"""Finds and prunes a clock's old events."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from coterie.node.store.event_tables import EventTables
from coterie_protocols.clock.event import Event
from coterie_protocols.encoding import event_cid_from_digest
from coterie_protocols.identity import PeerId

PRUNE_BATCH_ROWS: Final = 200
"""The number of rows per pruning step, which takes about 15 ms."""


class PrunableEventTables(EventTables):
    """Event tables that support pruning."""

    def get_frontier_at(self, position: int) -> tuple[dict[PeerId, int], int]:
        """Return each author's highest sequence number up to `position`, and the highest Lamport time up to it."""
        seqs: dict[PeerId, int] = {}
        lamport = 0
        for id_, chain in self._load_chains().items():
            if (row := self._find_last_row(id_, position)) is not None:
                header = self._decode(event_cid_from_digest(row[2]), self._decompress(id_, row[3])).header
                seqs[chain.author] = max(header.seq, seqs.get(chain.author, 0))
                lamport = max(lamport, header.lamport)
        return seqs, lamport

    def get_first_seqs_after(self, position: int) -> dict[PeerId, int]:
        """Return each author's lowest sequence number among the events stored after `position`."""
        seqs: dict[PeerId, int] = {}
        query = f"SELECT seq FROM {self._event} WHERE chain = ? AND position > ? ORDER BY position LIMIT 1"
        for id_, chain in self._load_chains().items():
            if (row := self._file.fetch_one(query, id_, position)) is not None:
                seqs[chain.author] = min(row[0], seqs.get(chain.author, row[0]))
        return seqs

    def digests(self, author: PeerId, after: int, until: int) -> Iterator[bytes]:
        """Yield the hashes of an author's events with sequence numbers in the range (`after`, `until`]."""
        query = f"SELECT digest FROM {self._event} WHERE chain = ? AND position > ? AND position <= ?"
        for id_, chain in self._load_chains().items():
            if chain.author == author:
                rows = self._file.fetch_all(
                    query, id_, self._find_position(id_, after), self._find_position(id_, until)
                )
                yield from (row[0] for row in rows)

    def prune(self, seqs: Mapping[PeerId, int], lasts: Callable[[Event], bool]) -> Iterator[list[Event]]:
        """Delete each author's events up to the sequence number in `seqs`.

        Chain tips, fork points, and events for which `lasts` returns True are retained. Each step is one short
        transaction and yields the deleted events. The iteration stops if the log is replaced.
        """
        generation = self._generation
        query = f"""
            SELECT position, digest, data FROM {self._event}
            WHERE chain = ? AND position > ? AND position <= ? ORDER BY position LIMIT {PRUNE_BATCH_ROWS}"""
        for id_, chain in tuple(self._load_chains().items()):
            if self._generation is not generation:
                return
            last_position, until = 0, min(self._find_position(id_, seqs.get(chain.author, 0)), chain.last.position - 1)
            while self._generation is generation and (rows := self._file.fetch_all(query, id_, last_position, until)):
                last_position = rows[-1][0]
                bases = {
                    other_chain.base.position
                    for other_chain in self._load_chains().values()
                    if other_chain.base is not None
                }
                events = {
                    position: self._decode(event_cid_from_digest(digest), self._decompress(id_, data))
                    for position, digest, data in rows
                    if position not in bases
                }
                yield self._delete({position: event for position, event in events.items() if not lasts(event)})

    def _delete(self, events: Mapping[int, Event]) -> list[Event]:
        with self._file.unchecked_transaction() as connection:
            connection.executemany(
                f"DELETE FROM {self._event} WHERE position = ?", [(position,) for position in events]
            )
        self._count -= len(events)
        for event in events.values():
            self._headers.discard(event.cid)
        return list(events.values())

    def _find_position(self, chain: int, seq: int) -> int:
        """Return the highest position up to which a chain has no sequence number above `seq`.

        Positions and sequence numbers increase together, so a binary search works.
        """
        low, high = 0, self._load_chains()[chain].last.position
        while low < high:
            middle = (low + high + 1) // 2
            row = self._find_last_row(chain, middle)
            if row is None or row[1] <= seq:
                low = middle
            else:
                high = row[0] - 1
        return low

    def _find_last_row(self, chain: int, position: int) -> tuple[int, int, bytes, bytes] | None:
        """Return the position, sequence number, hash and bytes of a chain's last event up to `position`."""
        row = self._file.fetch_one(
            f"SELECT position, seq, digest, data FROM {self._event}"
            " WHERE chain = ? AND position <= ? ORDER BY position DESC LIMIT 1",
            *(chain, position),
        )
        return None if row is None else (row[0], row[1], row[2], row[3])
