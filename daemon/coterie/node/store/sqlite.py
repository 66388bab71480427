"""The SQLite implementation of the `Store` port."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, cast

from coterie.node.ports.network import KnownPeer
from coterie.node.store.errors import StoreFailed, translate_store_errors
from coterie.node.store.peer_tables import read_peers, write_peers
from coterie.node.store.pruning import PrunableEventTables
from coterie.node.store.store_file import StoreFile
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.encoding import Cid, get_event_digest
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.message_encoding import decode_frame_untrusted, encode_message

PROBLEMS_MAX: Final = 20
CHECKPOINTS_KEY: Final = "checkpoints"
PARTIAL_SNAPSHOT_KEY: Final = "excerpt"
STAGING_BUFFER_BYTES_MAX: Final = 1_000_000
"""The number of staged bytes per commit: about 2,000 events, or 100 ms of work.

Batching helps because each commit rewrites most of the index.
"""
_STAGING_PREFIX: Final = "aside_"
_CREATE_STAGING_TABLES: Final = f"""
CREATE TABLE {_STAGING_PREFIX}chain (
    id      INTEGER PRIMARY KEY,
    author  TEXT NOT NULL,
    base    INTEGER REFERENCES {_STAGING_PREFIX}event (position),
    coterie BLOB NOT NULL
) STRICT;
CREATE TABLE {_STAGING_PREFIX}event (
    position INTEGER PRIMARY KEY,
    digest   BLOB NOT NULL UNIQUE CHECK (length(digest) = 32),
    chain    INTEGER NOT NULL REFERENCES {_STAGING_PREFIX}chain (id),
    seq      INTEGER NOT NULL CHECK (seq >= 1),
    data     BLOB NOT NULL,
    UNIQUE (chain, position)
) STRICT;
"""
"""The same schema as in the migrations. The index is unnamed, so that the tables can be renamed into place."""
_POSITION_GAP: Final = 1_000_000
"""The gap between the last live position and the first staged position.

The gap exceeds the number of events that can arrive during a log replacement, so a reader that resumes from a position
misses nothing.
"""


class SqliteStore(PrunableEventTables):
    """The event store in `path`. Events are fsynced before `append` returns.

    Methods raise StoreFailed and leave no partial changes. Use the store from only one thread of one process.
    """

    def __init__(self, path: Path) -> None:
        file = StoreFile(path)
        self._staged_tables: PrunableEventTables | None = None
        self._staging_buffer: dict[Cid, Event] = {}
        """The staged events that have not been written to the file yet."""
        self.staged = _StagedEvents(self)
        try:
            _drop_tables(file, _STAGING_PREFIX)  # left by a killed daemon; the transfer starts over
            super().__init__(file)
        except StoreFailed:
            file.close()
            raise

    # -- staging for log replacement ----------------------------------------------------------------------------------

    def stage(self, events: Sequence[Event]) -> None:
        """Stage events in the given order. Their predecessors may have been pruned by other peers.

        Staged events only become durable when they replace the log. They are discarded at startup.
        """
        self._staging_buffer.update((event.cid, event) for event in events)
        if sum(len(event.data) for event in self._staging_buffer.values()) >= STAGING_BUFFER_BYTES_MAX:
            self._flush_staged()

    def _flush_staged(self) -> None:
        if self._staged_tables is None:
            with self._file.transaction() as connection:
                for statement in _CREATE_STAGING_TABLES.split(";\n"):
                    connection.execute(statement)
            self._staged_tables = PrunableEventTables(self._file, _STAGING_PREFIX, self.get_last()[0] + _POSITION_GAP)
        with self._file.without_fsync():
            self._staged_tables.append(tuple(self._staging_buffer.values()))
        self._staging_buffer.clear()

    def discard_staged(self) -> None:
        """Discard all staged events."""
        self._staging_buffer.clear()
        if self._staged_tables is not None:
            self._staged_tables = None
            _drop_tables(self._file, _STAGING_PREFIX)

    def promote_staged(self, checkpoints: Sequence[Cid], excerpt: PartialSnapshot | None = None) -> None:
        """Atomically replace all events with the staged ones.

        Also record the new log's pruning checkpoints and, if it is a partial snapshot, its descriptor.
        """
        if self._staging_buffer:
            self._flush_staged()
        with self._file.unchecked_transaction() as connection:
            for table in ("event", "chain"):
                connection.execute(f"DROP TABLE {table}")
                connection.execute(f"ALTER TABLE {_STAGING_PREFIX}{table} RENAME TO {table}")
            metadata = {
                CHECKPOINTS_KEY: " ".join(checkpoints),
                PARTIAL_SNAPSHOT_KEY: "" if excerpt is None else encode_message(excerpt).hex(),
            }
            connection.executemany("INSERT OR REPLACE INTO note VALUES (?, ?)", metadata.items())
        self._staged_tables = None
        self._reload()

    def get_checkpoints(self) -> tuple[Event, ...]:
        """Return the checkpoints up to which events were pruned."""
        checkpoints = [self.event(Cid(cid)) for cid in (self.get_metadata(CHECKPOINTS_KEY) or "").split()]
        return tuple(event for event in checkpoints if event is not None)

    def get_partial_snapshot(self) -> PartialSnapshot | None:
        """Return the descriptor of the stored partial snapshot, or None if the store has the complete clock."""
        encoded = self.get_metadata(PARTIAL_SNAPSHOT_KEY)
        return cast(PartialSnapshot, decode_frame_untrusted(bytes.fromhex(encoded))) if encoded else None

    def reclaim_space(self) -> bool:
        """Release some of the space of pruned events to the file system, and return whether more remains."""
        return self._file.vacuum_step()

    # -- address book and metadata ------------------------------------------------------------------------------------

    def save_peers(self, kept: Sequence[KnownPeer], forgotten: Sequence[PeerId] = ()) -> None:
        """Replace the given peers' entries and delete the removed peers, in one transaction."""
        with self._file.transaction() as connection:
            write_peers(connection, kept, forgotten)

    def load_peers(self) -> tuple[KnownPeer, ...]:
        """Return the saved address book."""
        with translate_store_errors(self._file.path):
            return read_peers(self._file.connection)

    def set_metadata(self, key: str, value: str) -> None:
        """Set a metadata value, replacing any previous value for `key`."""
        if self.get_metadata(key) == value:
            return
        with self._file.transaction() as connection:
            connection.execute("INSERT OR REPLACE INTO note (key, value) VALUES (?, ?)", (key, value))

    def get_metadata(self, key: str) -> str | None:
        """Return a metadata value, or None if it is not set."""
        row = self._file.fetch_one("SELECT value FROM note WHERE key = ?", key)
        return None if row is None else row[0]

    def quick_check(self) -> tuple[str, ...]:
        """Read every page and return up to PROBLEMS_MAX descriptions of corruption, or none if the file is intact.

        Hashes and signatures are not checked here, but during replay.
        """
        try:
            rows = self._file.fetch_all(f"PRAGMA quick_check({PROBLEMS_MAX})")
            dangling = self._file.fetch_all("PRAGMA foreign_key_check")[:PROBLEMS_MAX]
        except StoreFailed as failure:
            return (failure.message,)
        problems = [str(row[0]) for row in rows if row[0] != "ok"]
        return (*problems, *(f"row {row[1]} of {row[0]} references a missing row of {row[2]}" for row in dangling))[
            :PROBLEMS_MAX
        ]

    def close(self) -> None:
        """Close the file, checkpointing the write-ahead log. Idempotent."""
        self._file.close()


class _StagedEvents:
    """A read-only view of a store's staged events."""

    def __init__(self, store: SqliteStore) -> None:
        self._store = store

    def header(self, cid: Cid) -> Header | None:
        """Return a staged event's header, or None."""
        buffered, tables = self._store._staging_buffer.get(cid), self._store._staged_tables
        if buffered is not None:
            return buffered.header
        return None if tables is None else tables.header(cid)

    def event(self, cid: Cid) -> Event | None:
        """Return a staged event, or None."""
        buffered, tables = self._store._staging_buffer.get(cid), self._store._staged_tables
        return buffered if buffered is not None or tables is None else tables.event(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterable[bytes]:
        """Yield the hashes of an author's staged events with sequence numbers in the range (`after`, `until`]."""
        tables = self._store._staged_tables
        if tables is not None:
            yield from tables.digests(author, after, until)
        for event in self._store._staging_buffer.values():
            if event.header.author == author and after < event.header.seq <= until:
                yield get_event_digest(event.cid)


def _drop_tables(file: StoreFile, prefix: str) -> None:
    with file.unchecked_transaction() as connection:
        for table in ("event", "chain"):
            connection.execute(f"DROP TABLE IF EXISTS {prefix}{table}")
