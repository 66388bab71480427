"""The tables `event` and `chain`: the events of a clock as exact bytes, in an order in which parents come first."""

import hashlib
import heapq
import sqlite3
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import takewhile
from typing import Final, NamedTuple, cast

from coterie.store.coverage import Chain, EventPlace, covered, wanted
from coterie.store.errors import damaged, failures_of
from coterie.store.event_packing import pack, shared_words, unpack
from coterie.store.store_file import StoreFile
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.event import Event, Header, ShortFrontier, ShortTip, decode_event_untrusted
from coterie_protocols.encoding import Cid, event_cid, event_digest
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

HEADERS_MAX: Final = 1_024  # newest and last asked for; about a kilobyte each
REPLAY_ROWS: Final = 256
_LAST_DIGEST: Final = b"\xff" * 32


class _End(NamedTuple):
    """The last event of a chain: what follows on it is new and continues the chain."""

    chain: int
    author: PeerId
    seq: int


class EventTables:
    """The events of one clock, in tables whose names begin with `prefix`. The first one gets the position `first`.

    `append` takes parents and `prev` before or with their children. Of an author whose log is known it also takes
    events that follow on forgotten ones.
    """

    def __init__(self, file: StoreFile, prefix: str = "", first: int = 1) -> None:
        self._file = file
        self._event, self._chain = f"{prefix}event", f"{prefix}chain"
        self._first = first
        self._read_anew()

    def _read_anew(self) -> None:
        """Begins with what is stored now."""
        self._clock = object()
        """Another one after another clock has taken the place of this one."""
        self._headers = BoundedCache[Cid, Header](HEADERS_MAX)
        self._chains: dict[int, Chain] | None = None  # as stored now; dropped by every append
        self._words: dict[int, bytes] = {}  # by chain
        self._count = self._file.integer(f"SELECT count(*) FROM {self._event}")
        ends = self._file.rows(f"""
            SELECT l.digest, c.id, c.author, l.seq FROM {self._chain} c
            JOIN {self._event} l ON l.position = (SELECT max(position) FROM {self._event} WHERE chain = c.id)""")
        self._ends = {event_cid(digest): _End(*end) for digest, *end in ends}

    # -- writing ------------------------------------------------------------------------------------------------------

    def append(self, events: Sequence[Event]) -> None:
        """Makes the events durable in one transaction; those already held are passed over.

        Raises ValueError if an event's `prev` is neither stored nor forgotten: that would be our bug.
        """
        ends = self._ends.copy()
        insert = f"INSERT INTO {self._event} (position, digest, chain, seq, data) VALUES (?, ?, ?, ?, ?)"
        try:
            with self._file.transaction() as connection:
                added = connection.executemany(insert, self._new_rows(events, ends)).rowcount
        except BaseException:
            self._words.clear()  # the number of a chain that is undone goes to another author
            raise
        if added > 0:
            self._count += added
            self._ends, self._chains = ends, None
        for event in events[-HEADERS_MAX:]:
            self._headers.put(event.header.cid, event.header)

    def _new_rows(
        self, events: Iterable[Event], ends: dict[Cid, _End]
    ) -> Iterator[tuple[int | None, bytes, int, int, bytes]]:
        """The rows of those that are not held; each is inserted before the next one is asked for."""
        position = None if ends else self._first
        for event in events:
            header, digest = event.header, event_digest(event.cid)
            end = ends.get(header.prev) if header.prev is not None else None
            if end is not None and end[1:] == (header.author, header.seq - 1):
                chain = end.chain
                del ends[cast(Cid, header.prev)]
            elif self._is_stored(event.cid):
                continue
            elif header.prev is None or self._place_before(header) is not None:
                chain = self._begin_chain(header)
            else:
                chain = self._go_on(header, ends)
            ends[event.cid] = _End(chain, header.author, header.seq)
            yield position, digest, chain, header.seq, pack(event.data, self._words_of(chain))
            position = None  # the next one

    def _begin_chain(self, header: Header) -> int:
        """A chain for an author's first event, or for one that leaves another chain where that went on already."""
        made = self._file.connection.execute(
            f"INSERT INTO {self._chain} (author, base, coterie) VALUES (?, ?, ?)",
            (header.author, self._place_before(header), event_digest(header.coterie or header.cid)),
        )
        assert made.lastrowid is not None
        return made.lastrowid

    def _place_before(self, header: Header) -> int | None:
        """The position of the author's event before, if that is stored."""
        if header.prev is None:
            return None
        row = self._file.row(
            f"SELECT e.position FROM {self._event} e JOIN {self._chain} c ON c.id = e.chain"
            " WHERE e.digest = ? AND c.author = ? AND e.seq = ?",
            *(event_digest(header.prev), header.author, header.seq - 1),
        )
        return None if row is None else row[0]

    def _go_on(self, header: Header, ends: dict[Cid, _End]) -> int:
        """The chain of an author of whose events those in between are forgotten, or a new one beside what is left."""
        own = [(end.seq, cid) for cid, end in ends.items() if end.author == header.author]
        if not own or self._is_stored(cast(Cid, header.prev)):
            raise ValueError(f"{header.cid} does not follow on a stored event of its author")
        before = [(seq, cid) for seq, cid in own if seq < header.seq]
        return ends.pop(max(before)[1]).chain if before else self._begin_chain(header)

    def _is_stored(self, cid: Cid) -> bool:
        return self._file.row(f"SELECT 1 FROM {self._event} WHERE digest = ?", event_digest(cid)) is not None

    # -- reading ------------------------------------------------------------------------------------------------------

    def header(self, cid: Cid) -> Header | None:
        """The header of a stored event."""
        known = self._headers.get(cid)
        if known is not None:
            return known
        event = self.event(cid)
        if event is None:
            return None
        self._headers.put(event.header.cid, event.header)
        return event.header

    def event(self, cid: Cid) -> Event | None:
        """A stored event."""
        row = self._file.row(f"SELECT chain, data FROM {self._event} WHERE digest = ?", event_digest(cid))
        return None if row is None else self._decode(cid, self._unpacked(*row))

    def select(self, events: Iterable[Cid]) -> list[bytes]:
        """Those of the events that are stored, in the order of insertion."""
        query = f"SELECT position, chain, data FROM {self._event} WHERE digest = ?"
        rows = (self._file.row(query, event_digest(cid)) for cid in events)
        return [self._unpacked(chain, data) for _, chain, data in sorted(row for row in rows if row is not None)]

    def count(self) -> int:
        """The number of stored events."""
        return self._count

    def last(self) -> tuple[int, bytes]:
        """The position of the last event, and its hash; zero and nothing before the first."""
        row = self._file.row(f"SELECT position, digest FROM {self._event} ORDER BY position DESC LIMIT 1")
        return (0, b"") if row is None else (row[0], row[1])

    def has_at(self, position: int, digest: bytes) -> bool:
        """Is this event stored at that position?"""
        return self._file.row(f"SELECT digest FROM {self._event} WHERE position = ?", position) == (digest,)

    def replay(self) -> Iterator[bytes]:
        """The events stored at the time of this call, in the order of insertion; appending meanwhile is fine."""
        end = self.last()[0]
        return (data for _, _, data in takewhile(lambda row: row[0] <= end, self._after(0)))

    def replay_checked(self, after: int = 0) -> Iterator[bytes]:
        """The same, from a position on. Raises StoreFailed at an event whose bytes are not those that were written: it
        must not count."""
        return (data for _, data in self._checked(after))

    def check(self, until: int) -> None:
        """Raises StoreFailed if any event up to a position has other bytes than were written."""
        for position, _ in self._checked(0):
            if position >= until:
                break

    def _checked(self, after: int) -> Iterator[tuple[int, bytes]]:
        for position, digest, data in self._after(after):
            if hashlib.sha256(data).digest() != digest:
                raise damaged(self._file.path, f"the event at position {position} has other bytes than were written")
            yield position, data

    def _after(self, position: int) -> Iterator[tuple[int, bytes, bytes]]:
        """The positions, hashes and bytes of events, a few at a time: an open cursor would keep the log from ending."""
        query = f"SELECT position, digest, chain, data FROM {self._event} WHERE position > ? ORDER BY position LIMIT ?"
        while rows := self._file.rows(query, position, REPLAY_ROWS):
            for position, digest, chain, data in rows:  # the last one is where the next rows begin
                yield position, digest, self._unpacked(chain, data)

    def missing(self, have: ShortFrontier, after: int, bytes_max: int) -> tuple[int, list[bytes]]:
        """The next events that `have` does not cover: (position to go on from, events), no events at the end.

        At most `bytes_max` bytes, but always one event if there is any. What covers what: `coterie.store.coverage`.
        Takes O(chains + answer) time, however much is stored and covered.
        """
        with failures_of(self._file.path), ExitStack() as cursors:
            chains = self._all_chains()
            starts = wanted(chains.values(), covered(chains, have, self._find), after)
            ongoing = sum(chain.last.position > after for chain in chains.values())
            queries: list[tuple[str, tuple[int, ...]]] = [("chain = ? AND position > ?", start) for start in starts]
            if len(starts) == ongoing and all(start == after for _, start in starts):
                queries = [("position > ?", (after,))]  # all that is left, as for a newcomer: one scan, no merge
            rows = [cursors.enter_context(closing(self._select(*query))) for query in queries]
            unpacked = ((position, self._unpacked(chain, data)) for position, chain, data in heapq.merge(*rows))
            return _take(unpacked, after, bytes_max)

    def _select(self, which: str, values: tuple[int, ...]) -> sqlite3.Cursor:
        query = f"SELECT position, chain, data FROM {self._event} WHERE {which} ORDER BY position"
        return self._file.connection.execute(query, values)

    # -- chains, and what their events have in common -----------------------------------------------------------------

    def _all_chains(self) -> dict[int, Chain]:
        if self._chains is None:
            rows = self._file.rows(f"""
                SELECT c.author, b.chain, b.position, b.seq, l.chain, l.position, l.seq FROM {self._chain} c
                JOIN {self._event} l ON l.position = (SELECT max(position) FROM {self._event} WHERE chain = c.id)
                LEFT JOIN {self._event} b ON b.position = c.base""")
            self._chains = {
                row[4]: Chain(PeerId(row[0]), None if row[1] is None else EventPlace(*row[1:4]), EventPlace(*row[4:7]))
                for row in rows
            }
        return self._chains

    def _find(self, tip: ShortTip) -> EventPlace | None:
        row = self._file.row(
            f"SELECT chain, position, seq FROM {self._event} WHERE digest BETWEEN ? AND ?",
            *(tip.digest, tip.digest + _LAST_DIGEST),
        )
        return None if row is None else EventPlace(*row)

    def _unpacked(self, chain: int, data: bytes) -> bytes:
        try:
            return unpack(data, self._words_of(chain))
        except zlib.error as error:
            raise damaged(self._file.path, "an event has other bytes than were written") from error

    def _words_of(self, chain: int) -> bytes:
        """What the events of a chain are packed with."""
        if chain not in self._words:
            [found] = self._file.rows(f"SELECT author, coterie FROM {self._chain} WHERE id = ?", chain)
            self._words[chain] = shared_words(*found)
        return self._words[chain]

    def _decode(self, cid: Cid, data: bytes) -> Event:
        try:
            event = decode_event_untrusted(data, verify=False)
        except BadMessage as error:
            raise damaged(self._file.path, f"event {cid}: {error}") from error
        if event.cid != cid:
            raise damaged(self._file.path, f"event {cid} has other bytes than were written")
        return event


def _take(rows: Iterator[tuple[int, bytes]], after: int, bytes_max: int) -> tuple[int, list[bytes]]:
    taken: list[bytes] = []
    size = 0
    for position, data in rows:
        size += len(data)
        if taken and size > bytes_max:
            break
        taken.append(data)
        after = position
    return after, taken
