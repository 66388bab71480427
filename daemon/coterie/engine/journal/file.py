"""The journal's database file: locking, durability and schema migration."""

import fcntl
import os
import sqlite3
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from threading import Lock
from typing import Any, Final, Literal
from weakref import finalize

from coterie.engine.journal.errors import (
    JournalDamaged,
    JournalFailed,
    JournalInUse,
    build_corruption_error,
    translate_journal_errors,
)
from coterie.node.store.database import (
    QUICK_CHECK_BYTES_MAX,
    check_schema_version,
    create_private_file,
    load_migrations,
    sync_directory,
    upgrade,
)
from coterie.node.store.errors import StoreFailed

Durability = Literal["strict", "relaxed", "none"]
"""The durability of a commit.

strict: survives a power loss.
relaxed: survives a process crash, but a power loss may lose the most recent commits.
none: a power loss may corrupt the file.
"""

APPLICATION_ID: Final = 0x436F744A
MIGRATIONS: Final = "coterie.engine.journal"
"""The package that contains the journal's migrations."""
BUSY_TIMEOUT_S: Final = 0.25  # short, because it blocks the whole engine and no other process should hold the lock
WAL_PAGES: Final = 1_000  # a commit that grows the write-ahead log (WAL) beyond this triggers a checkpoint
CHECKPOINT_COMMITS: Final = 32
"""The number of synced commits after which the WAL is checkpointed and reused from the start.

Syncing a file that has grown takes twice as long as syncing one that was overwritten, because the file system must also
commit metadata.
"""
WAL_BYTES_MAX: Final = 16 * 1024 * 1024  # a WAL that grew beyond this in a burst is truncated
WAL_IDLE_BYTES_MAX: Final = 256 * 1024  # maximum WAL size while the engine is idle
CACHE_KIB: Final = 16 * 1024
STATEMENTS_MAX: Final = 128
VACUUM_PAGES_MAX: Final = 256  # pages released to the file system per call
PROBLEMS_MAX: Final = 20
_WRITE_AHEAD: Final = "PRAGMA journal_mode = WAL"
_SYNCHRONOUS: Final[dict[Durability, str]] = {"strict": "FULL", "relaxed": "NORMAL", "none": "OFF"}

Row = tuple[Any, ...]
"""A row as SQLite returns it."""


class JournalFile:
    """The single connection to the database at `path`, or to an in-memory database if `path` is None.

    The file is created with mode 0600 if necessary and locked against other engines. Only one thread may write at a
    time, but step threads may read. Raises JournalInUse, JournalFailed or JournalDamaged.
    """

    def __init__(self, path: Path | None, durability: Durability) -> None:
        self.path = path
        self.location = "the in-memory journal" if path is None else str(path)
        self._closed = False
        self._commits = 0
        self._read_lock = Lock()  # since Python 3.12, threads that run the same query can get each other's rows
        if path is not None and path.is_dir():
            raise JournalFailed(f"{path} is a directory", "specify a file path for the journal")
        self._lock = None if path is None else _acquire_lock_file(path)
        try:
            self.durability = durability
            self.connection = self._open(durability)
            finalize(self, self.connection.close)  # in-memory engines are rarely closed explicitly
        except BaseException:  # includes Ctrl+C: the caller may catch it and reopen the journal
            self._unlock()
            raise

    def fetch_all(self, sql: str, values: Sequence[object] = ()) -> list[Row]:
        """Return all rows of a query, leaving no read transaction open.

        This also works after `close`, so that step results can still be read.
        """
        with self._read_lock, translate_journal_errors(self.location):
            if not self._closed or self.path is None:
                return self.connection.execute(sql, values).fetchall()
            with closing(sqlite3.connect(f"{self.path.resolve().as_uri()}?mode=ro", uri=True)) as connection:
                return connection.execute(sql, values).fetchall()

    def fetch_one(self, sql: str, values: Sequence[object] = ()) -> Row | None:
        """Return the first row of a query, or None."""
        rows = self.fetch_all(sql, values)
        return rows[0] if rows else None

    def fetch_int(self, sql: str, values: Sequence[object] = ()) -> int:
        """Return the first column of the first row of a query that always yields one."""
        rows = self.fetch_all(sql, values)
        return int(rows[0][0])

    @contextmanager
    def transaction(self, *, sync: bool = True) -> Generator[sqlite3.Connection]:
        """Run an atomic transaction.

        With `sync`, it is durable on exit. Otherwise it becomes durable with the next synced commit.
        """
        connection = self.connection
        defer_sync = not sync and self.durability == "strict"
        with translate_journal_errors(self.location):
            if defer_sync:  # a later synced commit flushes the entire WAL
                connection.execute("PRAGMA synchronous = NORMAL")
            try:
                connection.execute("BEGIN IMMEDIATE")
                yield connection
                connection.execute("COMMIT")
            finally:
                if connection.in_transaction:  # SQLite may already have rolled back
                    connection.execute("ROLLBACK")
                if defer_sync:
                    connection.execute("PRAGMA synchronous = FULL")
            if sync and self.durability == "strict":
                self._checkpoint_periodically()

    def _checkpoint_periodically(self) -> None:
        self._commits += 1
        if self._commits % CHECKPOINT_COMMITS == 0:
            self._checkpoint("PASSIVE")

    def _checkpoint(self, mode: str) -> None:
        # On a full disk the WAL stays intact and still holds every commit. The next commit reports the error.
        with suppress(sqlite3.OperationalError):
            self.connection.execute(f"PRAGMA wal_checkpoint({mode})")

    def get_used_bytes(self) -> int:
        """Return the size of the database, excluding free pages."""
        pages = self.fetch_int("PRAGMA page_count") - self.fetch_int("PRAGMA freelist_count")
        return pages * self.fetch_int("PRAGMA page_size")

    def compact(self) -> bool:
        """Checkpoint a large WAL and release some free pages. Return whether more free pages remain."""
        if self.path is None:
            return False
        free = self.fetch_int("PRAGMA freelist_count")
        if free > 0:
            with translate_journal_errors(self.location):  # executescript, because a cursor would stop after one page
                self.connection.executescript(f"PRAGMA incremental_vacuum({VACUUM_PAGES_MAX})")
        has_more = self.fetch_int("PRAGMA freelist_count") > 0
        if (free > 0 and not has_more) or self._get_wal_size() > WAL_IDLE_BYTES_MAX:
            self.fetch_all("PRAGMA wal_checkpoint(TRUNCATE)")
        return has_more

    def quick_check(self) -> tuple[str, ...]:
        """Return up to PROBLEMS_MAX integrity problems, or an empty tuple. Reads every page."""
        try:
            rows = self.fetch_all(f"PRAGMA quick_check({PROBLEMS_MAX})")
        except JournalDamaged as failure:
            return (failure.message,)
        return tuple(str(row[0]) for row in rows if row[0] != "ok")

    def close(self) -> None:
        """Checkpoint the WAL if disk space allows, then close and unlock the file. Idempotent."""
        if self._closed:
            return
        self._closed = True
        if self.path is None:
            return  # keep an in-memory database open, since results may still be read
        try:
            self._checkpoint("TRUNCATE")
        finally:
            self.connection.close()
            self._unlock()

    def _open(self, durability: Durability) -> sqlite3.Connection:
        with translate_journal_errors(self.location):
            if self.path is not None:
                create_private_file(self.path)
            connection = sqlite3.connect(
                ":memory:" if self.path is None else self.path,
                timeout=BUSY_TIMEOUT_S,
                isolation_level=None,
                cached_statements=STATEMENTS_MAX,
                check_same_thread=False,  # an engine may be created in one thread and run in another
            )
            try:
                self._prepare(connection, durability)
            except BaseException:  # includes Ctrl+C
                connection.close()
                raise
        return connection

    def _prepare(self, connection: sqlite3.Connection, durability: Durability) -> None:
        tables: int = connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()[0]
        owner: int = connection.execute("PRAGMA application_id").fetchone()[0]
        if tables and owner != APPLICATION_ID:
            raise JournalFailed(
                f"{self.location} is another program's database", "use a different file for the journal"
            )
        try:
            check_schema_version(connection, self.path or Path(self.location), load_migrations(MIGRATIONS))
        except StoreFailed as failure:
            raise JournalFailed(failure.message, failure.hint) from failure
        connection.execute("PRAGMA auto_vacuum = INCREMENTAL")  # effective only before the first table is created
        connection.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        connection.execute("PRAGMA cell_size_check = ON")  # detects corrupt pages as they are read
        connection.execute("PRAGMA trusted_schema = OFF")
        if self.path is not None:
            self._enable_wal(connection, durability)
            self._check_integrity(connection, self.path)
        upgrade(connection, self.path or Path(self.location), load_migrations(MIGRATIONS))
        if self.path is not None:
            sync_directory(self.path.parent)

    def _enable_wal(self, connection: sqlite3.Connection, durability: Durability) -> None:
        mode: str = connection.execute(_WRITE_AHEAD).fetchone()[0]
        if mode != "wal":
            raise JournalFailed(
                f"the file system of {self.location} does not support a write-ahead log",
                "put the journal on a local disk; network file systems are not supported",
            )
        connection.execute(f"PRAGMA synchronous = {_SYNCHRONOUS[durability]}")
        connection.execute(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
        connection.execute(f"PRAGMA journal_size_limit = {WAL_BYTES_MAX}")

    def _check_integrity(self, connection: sqlite3.Connection, path: Path) -> None:
        if path.stat().st_size <= QUICK_CHECK_BYTES_MAX:
            finding: str = connection.execute("PRAGMA quick_check(1)").fetchone()[0]
            if finding != "ok":
                raise build_corruption_error(self.location, finding.splitlines()[-1])

    def _get_wal_size(self) -> int:
        try:
            return os.stat(f"{self.location}-wal").st_size
        except FileNotFoundError:
            return 0

    def _unlock(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None


def _acquire_lock_file(path: Path) -> int:
    """Lock a file next to `path` and return its descriptor.

    The lock lasts until the descriptor is closed or the process exits. A separate file is used because closing any
    descriptor of the database would drop SQLite's locks.
    """
    lock_path = path.with_name(f"{path.name}.lock")
    with translate_journal_errors(str(lock_path)):
        lock = os.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.ftruncate(lock, 0)
        os.pwrite(lock, f"{os.getpid()}\n".encode(), 0)
    except BlockingIOError:
        owner = os.pread(lock, 32, 0).decode(errors="replace").strip()
        os.close(lock)
        raise JournalInUse(
            f"another engine is using {path}" + (f" (process {owner})" if owner else ""),
            "within one program, share an engine with `await etl.execute_on(engine, ...)`; otherwise submit to "
            "the other engine, stop it, or use a separate journal file",
        ) from None
    except OSError as error:
        os.close(lock)
        raise JournalFailed(
            f"cannot lock {lock_path}: {error.strerror}", "put the journal on a local disk with free space"
        ) from error
    return lock
