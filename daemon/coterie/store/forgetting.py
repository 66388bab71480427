"""Finds and prunes a clock's old events."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from coterie.store.event_tables import EventTables
from coterie_protocols.clock.event import Event
from coterie_protocols.encoding import event_cid
from coterie_protocols.identity import PeerId

DROPPED_ROWS: Final = 200
"""The number of rows per pruning step, which takes about 15 ms."""


class ForgettingTables(EventTables):
    """Event tables that support pruning."""

    def known_at(self, position: int) -> tuple[dict[PeerId, int], int]:
        """Return each author's highest sequence number up to `position`, and the highest Lamport time up to it."""
        seqs: dict[PeerId, int] = {}
        lamport = 0
        for id_, chain in self._all_chains().items():
            if (row := self._last_until(id_, position)) is not None:
                header = self._decode(event_cid(row[2]), self._unpacked(id_, row[3])).header
                seqs[chain.author] = max(header.seq, seqs.get(chain.author, 0))
                lamport = max(lamport, header.lamport)
        return seqs, lamport

    def since(self, position: int) -> dict[PeerId, int]:
        """Return each author's lowest sequence number among the events stored after `position`."""
        seqs: dict[PeerId, int] = {}
        query = f"SELECT seq FROM {self._event} WHERE chain = ? AND position > ? ORDER BY position LIMIT 1"
        for id_, chain in self._all_chains().items():
            if (row := self._file.row(query, id_, position)) is not None:
                seqs[chain.author] = min(row[0], seqs.get(chain.author, row[0]))
        return seqs

    def digests(self, author: PeerId, after: int, until: int) -> Iterator[bytes]:
        """Yield the hashes of an author's events with sequence numbers in the range (`after`, `until`]."""
        query = f"SELECT digest FROM {self._event} WHERE chain = ? AND position > ? AND position <= ?"
        for id_, chain in self._all_chains().items():
            if chain.author == author:
                rows = self._file.rows(query, id_, self._end_of(id_, after), self._end_of(id_, until))
                yield from (row[0] for row in rows)

    def forget(self, seqs: Mapping[PeerId, int], lasts: Callable[[Event], bool]) -> Iterator[list[Event]]:
        """Delete each author's events up to the sequence number in `seqs`.

        Chain tips, fork points, and events for which the predicate returns True are retained. Each step is one short
        transaction and yields the deleted events. The iteration stops if the log is replaced.
        """
        generation = self._clock
        query = f"""
            SELECT position, digest, data FROM {self._event}
            WHERE chain = ? AND position > ? AND position <= ? ORDER BY position LIMIT {DROPPED_ROWS}"""
        for id_, chain in tuple(self._all_chains().items()):
            if self._clock is not generation:
                return
            last_position, until = 0, min(self._end_of(id_, seqs.get(chain.author, 0)), chain.last.position - 1)
            while self._clock is generation and (rows := self._file.rows(query, id_, last_position, until)):
                last_position = rows[-1][0]
                bases = {
                    other_chain.base.position
                    for other_chain in self._all_chains().values()
                    if other_chain.base is not None
                }
                events = {
                    position: self._decode(event_cid(digest), self._unpacked(id_, data))
                    for position, digest, data in rows
                    if position not in bases
                }
                yield self._drop({position: event for position, event in events.items() if not lasts(event)})

    def _drop(self, events: Mapping[int, Event]) -> list[Event]:
        with self._file.dropping() as connection:
            connection.executemany(
                f"DELETE FROM {self._event} WHERE position = ?", [(position,) for position in events]
            )
        self._count -= len(events)
        for event in events.values():
            self._headers.discard(event.cid)
        return list(events.values())

    def _end_of(self, chain: int, seq: int) -> int:
        """Return the highest position up to which a chain has no sequence number above `seq`.

        Positions and sequence numbers increase together, so a binary search works.
        """
        low, high = 0, self._all_chains()[chain].last.position
        while low < high:
            middle = (low + high + 1) // 2
            row = self._last_until(chain, middle)
            if row is None or row[1] <= seq:
                low = middle
            else:
                high = row[0] - 1
        return low

    def _last_until(self, chain: int, position: int) -> tuple[int, int, bytes, bytes] | None:
        """Return the position, sequence number, hash and bytes of a chain's last event up to `position`."""
        row = self._file.row(
            f"SELECT position, seq, digest, data FROM {self._event}"
            " WHERE chain = ? AND position <= ? ORDER BY position DESC LIMIT 1",
            *(chain, position),
        )
        return None if row is None else (row[0], row[1], row[2], row[3])
