"""The SQLite implementation of the `Store` port."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, cast

from coterie.ports.network import KnownPeer
from coterie.store.errors import StoreFailed, failures_of
from coterie.store.forgetting import ForgettingTables
from coterie.store.peer_tables import read_peers, write_peers
from coterie.store.store_file import StoreFile
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.excerpt import Excerpt
from coterie_protocols.encoding import Cid, event_digest
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.message_encoding import decode_frame_untrusted, encode_message

PROBLEMS_MAX: Final = 20
CHECKPOINTS_NOTE: Final = "checkpoints"
EXCERPT_NOTE: Final = "excerpt"
WAITING_BYTES_MAX: Final = 1_000_000
"""The staged bytes per commit: about 2,000 events, or 100 ms. Batching helps because a commit rewrites most of the
index.
"""
_ASIDE: Final = "aside_"
_NEW_ASIDE: Final = f"""
CREATE TABLE {_ASIDE}chain (
    id      INTEGER PRIMARY KEY,
    author  TEXT NOT NULL,
    base    INTEGER REFERENCES {_ASIDE}event (position),
    coterie BLOB NOT NULL
) STRICT;
CREATE TABLE {_ASIDE}event (
    position INTEGER PRIMARY KEY,
    digest   BLOB NOT NULL UNIQUE CHECK (length(digest) = 32),
    chain    INTEGER NOT NULL REFERENCES {_ASIDE}chain (id),
    seq      INTEGER NOT NULL CHECK (seq >= 1),
    data     BLOB NOT NULL,
    UNIQUE (chain, position)
) STRICT;
"""
"""The same schema as in the migrations. The index is unnamed, so that the tables can be renamed into place."""
_POSITIONS_BETWEEN: Final = 1_000_000
"""The gap between the last live position and the first staged one.

It exceeds the number of events that can arrive during a log replacement, so a reader that resumes from a position
misses nothing.
"""


class SqliteStore(ForgettingTables):
    """The event store in `path`. Events are fsynced before `append` returns.

    Methods raise StoreFailed and leave no partial changes. Use the store from only one thread of one process.
    """

    def __init__(self, path: Path) -> None:
        file = StoreFile(path)
        self._held_aside: ForgettingTables | None = None
        self._waiting: dict[Cid, Event] = {}
        """The staged events that have not been written to the file yet."""
        self.aside = _Aside(self)
        try:
            _drop_tables(file, _ASIDE)  # left by a killed daemon; the transfer starts over
            super().__init__(file)
        except StoreFailed:
            file.close()
            raise

    # -- staging for log replacement ----------------------------------------------------------------------------------

    def set_aside(self, events: Sequence[Event]) -> None:
        """Stage events in the given order. Their predecessors may have been pruned by other peers.

        Staged events only become durable when they replace the log. They are discarded at startup.
        """
        self._waiting.update((event.cid, event) for event in events)
        if sum(len(event.data) for event in self._waiting.values()) >= WAITING_BYTES_MAX:
            self._write_aside()

    def _write_aside(self) -> None:
        if self._held_aside is None:
            with self._file.transaction() as connection:
                for statement in _NEW_ASIDE.split(";\n"):
                    connection.execute(statement)
            self._held_aside = ForgettingTables(self._file, _ASIDE, self.last()[0] + _POSITIONS_BETWEEN)
        with self._file.without_fsync():
            self._held_aside.append(tuple(self._waiting.values()))
        self._waiting.clear()

    def drop_aside(self) -> None:
        """Discard all staged events."""
        self._waiting.clear()
        if self._held_aside is not None:
            self._held_aside = None
            _drop_tables(self._file, _ASIDE)

    def swap_aside(self, checkpoints: Sequence[Cid], excerpt: Excerpt | None = None) -> None:
        """Atomically replace all events with the staged ones.

        Also record the new log's pruning checkpoints and, if it is a partial snapshot, its descriptor.
        """
        if self._waiting:
            self._write_aside()
        with self._file.dropping() as connection:
            for table in ("event", "chain"):
                connection.execute(f"DROP TABLE {table}")
                connection.execute(f"ALTER TABLE {_ASIDE}{table} RENAME TO {table}")
            metadata = {
                CHECKPOINTS_NOTE: " ".join(checkpoints),
                EXCERPT_NOTE: "" if excerpt is None else encode_message(excerpt).hex(),
            }
            connection.executemany("INSERT OR REPLACE INTO note VALUES (?, ?)", metadata.items())
        self._held_aside = None
        self._read_anew()

    def forgotten(self) -> tuple[Event, ...]:
        """Return the checkpoints up to which events were pruned."""
        checkpoints = [self.event(Cid(cid)) for cid in (self.noted(CHECKPOINTS_NOTE) or "").split()]
        return tuple(event for event in checkpoints if event is not None)

    def excerpt(self) -> Excerpt | None:
        """Return the descriptor of the stored partial snapshot, or None if the store has the complete clock."""
        encoded = self.noted(EXCERPT_NOTE)
        return cast(Excerpt, decode_frame_untrusted(bytes.fromhex(encoded))) if encoded else None

    def give_back(self) -> bool:
        """Release some of the space of pruned events to the file system, and return whether more remains."""
        return self._file.give_back()

    # -- address book and metadata ------------------------------------------------------------------------------------

    def keep_peers(self, kept: Sequence[KnownPeer], forgotten: Sequence[PeerId] = ()) -> None:
        """Replace the given peers' entries and delete the removed peers, in one transaction."""
        with self._file.transaction() as connection:
            write_peers(connection, kept, forgotten)

    def known_peers(self) -> tuple[KnownPeer, ...]:
        """Return the saved address book."""
        with failures_of(self._file.path):
            return read_peers(self._file.connection)

    def note(self, key: str, value: str) -> None:
        """Set a metadata value, replacing any previous value for `key`."""
        if self.noted(key) == value:
            return
        with self._file.transaction() as connection:
            connection.execute("INSERT OR REPLACE INTO note (key, value) VALUES (?, ?)", (key, value))

    def noted(self, key: str) -> str | None:
        """Return a metadata value, or None if it is not set."""
        row = self._file.row("SELECT value FROM note WHERE key = ?", key)
        return None if row is None else row[0]

    def quick_check(self) -> tuple[str, ...]:
        """Read every page and return up to PROBLEMS_MAX descriptions of corruption, or none if the file is intact.

        Hashes and signatures are not checked here, but during replay.
        """
        try:
            rows = self._file.rows(f"PRAGMA quick_check({PROBLEMS_MAX})")
            dangling = self._file.rows("PRAGMA foreign_key_check")[:PROBLEMS_MAX]
        except StoreFailed as failure:
            return (failure.message,)
        problems = [str(row[0]) for row in rows if row[0] != "ok"]
        return (*problems, *(f"row {row[1]} of {row[0]} references a missing row of {row[2]}" for row in dangling))[
            :PROBLEMS_MAX
        ]

    def close(self) -> None:
        """Close the file, checkpointing the write-ahead log. Idempotent."""
        self._file.close()


class _Aside:
    """A read-only view of a store's staged events."""

    def __init__(self, store: SqliteStore) -> None:
        self._store = store

    def header(self, cid: Cid) -> Header | None:
        """Return a staged event's header, or None."""
        buffered, tables = self._store._waiting.get(cid), self._store._held_aside
        if buffered is not None:
            return buffered.header
        return None if tables is None else tables.header(cid)

    def event(self, cid: Cid) -> Event | None:
        """Return a staged event, or None."""
        buffered, tables = self._store._waiting.get(cid), self._store._held_aside
        return buffered if buffered is not None or tables is None else tables.event(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterable[bytes]:
        """Yield the hashes of an author's staged events with sequence numbers in the range (`after`, `until`]."""
        tables = self._store._held_aside
        if tables is not None:
            yield from tables.digests(author, after, until)
        for event in self._store._waiting.values():
            if event.header.author == author and after < event.header.seq <= until:
                yield event_digest(event.cid)


def _drop_tables(file: StoreFile, prefix: str) -> None:
    with file.dropping() as connection:
        for table in ("event", "chain"):
            connection.execute(f"DROP TABLE IF EXISTS {prefix}{table}")
