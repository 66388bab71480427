"""A wrapper around an SQLite connection, with query and transaction helpers."""

import sqlite3
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from coterie.node.store.database import open_database, open_read_only
from coterie.node.store.errors import translate_store_errors

VACUUM_STEP_PAGES: Final = 500
"""The number of pages released per vacuum step: 2 MB, in about 10 ms."""
FULL_VACUUM_PAGES_MIN: Final = 10_000
"""The number of free pages (40 MB) that justifies a full VACUUM at startup."""
_INCREMENTAL: Final = 2


class StoreFile:
    """An SQLite file for use by one thread of one process. Methods raise StoreFailed and leave no partial changes."""

    def __init__(self, path: Path, is_read_only: bool = False) -> None:
        self.path = path
        self.connection = open_read_only(path) if is_read_only else open_database(path)
        if is_read_only:
            return
        self.connection.execute("PRAGMA secure_delete = FAST")  # ON would write every deleted page again
        if self.fetch_int("PRAGMA auto_vacuum") != _INCREMENTAL and self._count_free_pages() > FULL_VACUUM_PAGES_MIN:
            # The file was created by an older release.
            self.connection.executescript("PRAGMA auto_vacuum = INCREMENTAL; VACUUM")

    def fetch_all(self, sql: str, *values: object) -> list[tuple[Any, ...]]:
        with translate_store_errors(self.path):
            return self.connection.execute(sql, values).fetchall()

    def fetch_one(self, sql: str, *values: object) -> tuple[Any, ...] | None:
        """Return the first row of a query, or None."""
        with translate_store_errors(self.path):
            first_row: tuple[Any, ...] | None = self.connection.execute(sql, values).fetchone()
        return first_row

    def fetch_int(self, sql: str) -> int:
        """Return the result of a query that selects a single integer."""
        with translate_store_errors(self.path):
            number: int = self.connection.execute(sql).fetchone()[0]
        return number

    @contextmanager
    def transaction(self) -> Generator[sqlite3.Connection]:
        """Run an atomic transaction, which is durable once the context exits."""
        with translate_store_errors(self.path):
            self.connection.execute("BEGIN IMMEDIATE")
            try:
                yield self.connection
                self.connection.execute("COMMIT")
            finally:
                if self.connection.in_transaction:  # SQLite may have rolled back already
                    self.connection.execute("ROLLBACK")

    @contextmanager
    def without_fsync(self) -> Generator[None]:
        """Skip the fsync on commits. A power failure can undo these commits until a later commit is fsynced."""
        self.connection.execute("PRAGMA synchronous = NORMAL")
        try:
            yield
        finally:
            self.connection.execute("PRAGMA synchronous = FULL")

    @contextmanager
    def unchecked_transaction(self) -> Generator[sqlite3.Connection]:
        """Run a transaction without foreign key checks, which would cost a table scan for each deleted row."""
        self.connection.execute("PRAGMA foreign_keys = OFF")
        try:
            with self.transaction() as connection:
                yield connection
        finally:
            self.connection.execute("PRAGMA foreign_keys = ON")

    def vacuum_step(self) -> bool:
        """Release some free pages to the file system, and return whether more remain."""
        with translate_store_errors(self.path):
            if self._count_free_pages() and self.fetch_int("PRAGMA auto_vacuum") == _INCREMENTAL:
                self.connection.executescript(f"PRAGMA incremental_vacuum({VACUUM_STEP_PAGES})")
                if self._count_free_pages():
                    return True
                self.connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        return False

    def _count_free_pages(self) -> int:
        return self.fetch_int("PRAGMA freelist_count")

    def close(self) -> None:
        """Close the file, checkpointing the write-ahead log. Idempotent."""
        with translate_store_errors(self.path):
            self.connection.close()
