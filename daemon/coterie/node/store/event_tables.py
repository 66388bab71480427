"""The `event` and `chain` tables, which store a clock's events byte for byte, parents before children."""

import hashlib
import heapq
import sqlite3
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import takewhile
from typing import Final, NamedTuple, cast

from coterie.node.store.coverage import Chain, EventLocation, find_covered_positions, find_uncovered_ranges
from coterie.node.store.errors import build_corruption_error, translate_store_errors
from coterie.node.store.event_compression import build_dictionary, compress_event, decompress_event
from coterie.node.store.store_file import StoreFile
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.event import Event, Header, ShortFrontier, ShortTip, decode_event_untrusted
from coterie_protocols.encoding import Cid, event_cid_from_digest, get_event_digest
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

HEADERS_MAX: Final = 1_024  # the most recently stored or read headers are cached; about 1 KB each
REPLAY_ROWS: Final = 256
_LAST_DIGEST: Final = b"\xff" * 32


class _ChainTip(NamedTuple):
    """The last event of a chain. Any successor is new and extends the chain."""

    chain: int
    author: PeerId
    seq: int


class EventTables:
    """The events of one clock, in tables whose names start with `prefix`. Positions start at `first`.

    `append` requires parents and `prev` to be stored before or with their children. For an author who already has
    stored events, it also accepts events whose predecessors were pruned.
    """

    def __init__(self, file: StoreFile, prefix: str = "", first: int = 1) -> None:
        self._file = file
        self._event, self._chain = f"{prefix}event", f"{prefix}chain"
        self._first = first
        self._reload()

    def _reload(self) -> None:
        """Reset all cached state from the tables."""
        self._generation = object()
        """A token that changes whenever the log is replaced."""
        self._headers = BoundedCache[Cid, Header](HEADERS_MAX)
        self._chains: dict[int, Chain] | None = None  # cache; invalidated by every append
        self._dictionaries: dict[int, bytes] = {}  # by chain
        self._count = self._file.fetch_int(f"SELECT count(*) FROM {self._event}")
        tips = self._file.fetch_all(f"""
            SELECT l.digest, c.id, c.author, l.seq FROM {self._chain} c
            JOIN {self._event} l ON l.position = (SELECT max(position) FROM {self._event} WHERE chain = c.id)""")
        self._tips = {event_cid_from_digest(digest): _ChainTip(*end) for digest, *end in tips}

    # -- writing ------------------------------------------------------------------------------------------------------

    def append(self, events: Sequence[Event]) -> None:
        """Store the events durably in one transaction, skipping those that are already stored.

        Raise ValueError if an event's `prev` is neither stored nor pruned, which indicates a bug.
        """
        tips = self._tips.copy()
        insert = f"INSERT INTO {self._event} (position, digest, chain, seq, data) VALUES (?, ?, ?, ?, ?)"
        try:
            with self._file.transaction() as connection:
                added = connection.executemany(insert, self._generate_new_rows(events, tips)).rowcount
        except BaseException:
            self._dictionaries.clear()  # the ID of a rolled-back chain can be reused for another author
            raise
        if added > 0:
            self._count += added
            self._tips, self._chains = tips, None
        for event in events[-HEADERS_MAX:]:
            self._headers.put(event.header.cid, event.header)

    def _generate_new_rows(
        self, events: Iterable[Event], tips: dict[Cid, _ChainTip]
    ) -> Iterator[tuple[int | None, bytes, int, int, bytes]]:
        """Yield rows for the events that are not stored. Each row must be inserted before the next is requested."""
        position = None if tips else self._first
        for event in events:
            header, digest = event.header, get_event_digest(event.cid)
            tip = tips.get(header.prev) if header.prev is not None else None
            if tip is not None and tip[1:] == (header.author, header.seq - 1):
                chain = tip.chain
                del tips[cast(Cid, header.prev)]
            elif self._is_stored(event.cid):
                continue
            elif header.prev is None or self._find_prev_position(header) is not None:
                chain = self._create_chain(header)
            else:
                chain = self._continue_after_gap(header, tips)
            tips[event.cid] = _ChainTip(chain, header.author, header.seq)
            yield position, digest, chain, header.seq, compress_event(event.data, self._get_dictionary(chain))
            position = None  # SQLite assigns the following positions

    def _create_chain(self, header: Header) -> int:
        """Create a chain for an author's first event, or for an event that forks from another chain."""
        cursor = self._file.connection.execute(
            f"INSERT INTO {self._chain} (author, base, coterie) VALUES (?, ?, ?)",
            (header.author, self._find_prev_position(header), get_event_digest(header.coterie or header.cid)),
        )
        assert cursor.lastrowid is not None
        return cursor.lastrowid

    def _find_prev_position(self, header: Header) -> int | None:
        """Return the position of the author's previous event, or None if it is not stored."""
        if header.prev is None:
            return None
        row = self._file.fetch_one(
            f"SELECT e.position FROM {self._event} e JOIN {self._chain} c ON c.id = e.chain"
            " WHERE e.digest = ? AND c.author = ? AND e.seq = ?",
            *(get_event_digest(header.prev), header.author, header.seq - 1),
        )
        return None if row is None else row[0]

    def _continue_after_gap(self, header: Header, tips: dict[Cid, _ChainTip]) -> int:
        """Return the chain for an event whose predecessors were pruned.

        Use the author's chain whose last event most closely precedes this event. If no chain ends before this event,
        create a new chain.
        """
        author_tips = [(end.seq, cid) for cid, end in tips.items() if end.author == header.author]
        if not author_tips or self._is_stored(cast(Cid, header.prev)):
            raise ValueError(f"{header.cid} does not follow any stored event of its author")
        earlier_tips = [(seq, cid) for seq, cid in author_tips if seq < header.seq]
        return tips.pop(max(earlier_tips)[1]).chain if earlier_tips else self._create_chain(header)

    def _is_stored(self, cid: Cid) -> bool:
        return self._file.fetch_one(f"SELECT 1 FROM {self._event} WHERE digest = ?", get_event_digest(cid)) is not None

    # -- reading ------------------------------------------------------------------------------------------------------

    def header(self, cid: Cid) -> Header | None:
        """Return an event's header, or None if the event is not stored."""
        cached = self._headers.get(cid)
        if cached is not None:
            return cached
        event = self.event(cid)
        if event is None:
            return None
        self._headers.put(event.header.cid, event.header)
        return event.header

    def event(self, cid: Cid) -> Event | None:
        """Return an event, or None if it is not stored."""
        row = self._file.fetch_one(f"SELECT chain, data FROM {self._event} WHERE digest = ?", get_event_digest(cid))
        return None if row is None else self._decode(cid, self._decompress(*row))

    def select(self, events: Iterable[Cid]) -> list[bytes]:
        """Return the bytes of the given events in insertion order, skipping any that are not stored."""
        query = f"SELECT position, chain, data FROM {self._event} WHERE digest = ?"
        rows = (self._file.fetch_one(query, get_event_digest(cid)) for cid in events)
        return [self._decompress(chain, data) for _, chain, data in sorted(row for row in rows if row is not None)]

    def count(self) -> int:
        """Return the number of stored events."""
        return self._count

    def get_last(self) -> tuple[int, bytes]:
        """Return the position and hash of the last event, or (0, b"") if there are no events."""
        row = self._file.fetch_one(f"SELECT position, digest FROM {self._event} ORDER BY position DESC LIMIT 1")
        return (0, b"") if row is None else (row[0], row[1])

    def has_event_at(self, position: int, digest: bytes) -> bool:
        """Return whether the event with `digest` is stored at `position`."""
        return self._file.fetch_one(f"SELECT digest FROM {self._event} WHERE position = ?", position) == (digest,)

    def replay(self) -> Iterator[bytes]:
        """Iterate over the currently stored events in insertion order. Appending during iteration is safe."""
        end = self.get_last()[0]
        return (data for _, _, data in takewhile(lambda row: row[0] <= end, self._read_after(0)))

    def replay_verified(self, after: int = 0) -> Iterator[bytes]:
        """Iterate over the events after a position, verifying their hashes. Raise StoreFailed at a corrupt event."""
        return (data for _, data in self._read_verified(after))

    def check(self, until: int) -> None:
        """Raise StoreFailed if any event up to position `until` is corrupt."""
        for position, _ in self._read_verified(0):
            if position >= until:
                break

    def _read_verified(self, after: int) -> Iterator[tuple[int, bytes]]:
        for position, digest, data in self._read_after(after):
            if hashlib.sha256(data).digest() != digest:
                raise build_corruption_error(
                    self._file.path, f"the event at position {position} does not match its hash"
                )
            yield position, data

    def _read_after(self, position: int) -> Iterator[tuple[int, bytes, bytes]]:
        """Yield the position, hash and bytes of each event after `position`.

        Events are read in batches, because an open cursor would block WAL resets.
        """
        query = f"SELECT position, digest, chain, data FROM {self._event} WHERE position > ? ORDER BY position LIMIT ?"
        while rows := self._file.fetch_all(query, position, REPLAY_ROWS):
            for position, digest, chain, data in rows:  # the next batch starts after the last position
                yield position, digest, self._decompress(chain, data)

    def read_missing(self, have: ShortFrontier, after: int, bytes_max: int) -> tuple[int, list[bytes]]:
        """Return the position to resume from, and the next batch of events that `have` does not cover.

        The batch is empty if no such events remain. Otherwise it has at least one event and, if it has several, at most
        `bytes_max` bytes. For the rules, see `coverage.py`. The time is O(chains + result), regardless of
        how many events are stored or covered.
        """
        with translate_store_errors(self._file.path), ExitStack() as cursors:
            chains = self._load_chains()
            starts = find_uncovered_ranges(chains.values(), find_covered_positions(chains, have, self._find), after)
            ongoing = sum(chain.last.position > after for chain in chains.values())
            queries: list[tuple[str, tuple[int, ...]]] = [("chain = ? AND position > ?", start) for start in starts]
            if len(starts) == ongoing and all(start == after for _, start in starts):
                queries = [("position > ?", (after,))]  # nothing is covered, as for a new peer: one scan, no merge
            rows = [cursors.enter_context(closing(self._select(*query))) for query in queries]
            events = ((position, self._decompress(chain, data)) for position, chain, data in heapq.merge(*rows))
            return _take_batch(events, after, bytes_max)

    def _select(self, condition: str, values: tuple[int, ...]) -> sqlite3.Cursor:
        query = f"SELECT position, chain, data FROM {self._event} WHERE {condition} ORDER BY position"
        return self._file.connection.execute(query, values)

    # -- chains and their compression dictionaries --------------------------------------------------------------------

    def _load_chains(self) -> dict[int, Chain]:
        if self._chains is None:
            rows = self._file.fetch_all(f"""
                SELECT c.author, b.chain, b.position, b.seq, l.chain, l.position, l.seq FROM {self._chain} c
                JOIN {self._event} l ON l.position = (SELECT max(position) FROM {self._event} WHERE chain = c.id)
                LEFT JOIN {self._event} b ON b.position = c.base""")
            self._chains = {
                row[4]: Chain(
                    PeerId(row[0]), None if row[1] is None else EventLocation(*row[1:4]), EventLocation(*row[4:7])
                )
                for row in rows
            }
        return self._chains

    def _find(self, tip: ShortTip) -> EventLocation | None:
        row = self._file.fetch_one(
            f"SELECT chain, position, seq FROM {self._event} WHERE digest BETWEEN ? AND ?",
            *(tip.digest, tip.digest + _LAST_DIGEST),
        )
        return None if row is None else EventLocation(*row)

    def _decompress(self, chain: int, data: bytes) -> bytes:
        try:
            return decompress_event(data, self._get_dictionary(chain))
        except zlib.error as error:
            raise build_corruption_error(self._file.path, "an event cannot be decompressed") from error

    def _get_dictionary(self, chain: int) -> bytes:
        """Return the compression dictionary of a chain."""
        if chain not in self._dictionaries:
            [row] = self._file.fetch_all(f"SELECT author, coterie FROM {self._chain} WHERE id = ?", chain)
            self._dictionaries[chain] = build_dictionary(*row)
        return self._dictionaries[chain]

    def _decode(self, cid: Cid, data: bytes) -> Event:
        try:
            event = decode_event_untrusted(data, verify=False)
        except BadMessage as error:
            raise build_corruption_error(self._file.path, f"event {cid}: {error}") from error
        if event.cid != cid:
            raise build_corruption_error(self._file.path, f"event {cid} does not match its hash")
        return event


def _take_batch(rows: Iterator[tuple[int, bytes]], after: int, bytes_max: int) -> tuple[int, list[bytes]]:
    batch: list[bytes] = []
    size = 0
    for position, data in rows:
        size += len(data)
        if batch and size > bytes_max:
            break
        batch.append(data)
        after = position
    return after, batch
