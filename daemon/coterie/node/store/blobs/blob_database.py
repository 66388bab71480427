"""The SQLite databases next to the blob files. They hold compressed blobs and blob metadata."""

import shutil
import sqlite3
import threading
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from coterie.node.store.database import load_migrations, open_database
from coterie.node.store.errors import translate_store_errors

VACUUM_STEP_PAGES: Final = 2_000
"""The number of pages released per vacuum step (8 MB). Other writers are blocked during a step."""
LOW_SPACE_BYTES: Final = 64 * 1024 * 1024
"""With less free space, the write-ahead log is emptied after every vacuum step, because it could fill the disk."""
_LOG_BYTES_PER_PAGE: Final = 4 * 4096
"""The space that moving one page may need in the write-ahead log, including the pages that refer to it."""
_INCREMENTAL: Final = 2


class BlobDatabase:
    """A thread-safe database in which readers never wait for writers. Methods raise StoreFailed."""

    def __init__(self, path: Path, migrations_package: str = "coterie.node.store.blobs") -> None:
        self.path = path
        self._writer = open_database(path, load_migrations(migrations_package), any_thread=True)
        self._write_lock = threading.Lock()
        self._read_lock = threading.Lock()
        with translate_store_errors(path):
            if self._writer.execute("PRAGMA auto_vacuum").fetchone()[0] != _INCREMENTAL:
                self._writer.executescript("PRAGMA auto_vacuum = INCREMENTAL; VACUUM")  # cheap while the file is new
            # Some builds overwrite deleted pages, which needs as much space in the log as the deletion frees.
            self._writer.execute("PRAGMA secure_delete = FAST")
            self._reader = sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, check_same_thread=False)

    def fetch_all(self, sql: str, values: Sequence[object] = ()) -> list[tuple[Any, ...]]:
        with translate_store_errors(self.path), self._read_lock:
            return self._reader.execute(sql, values).fetchall()

    @contextmanager
    def transaction(self) -> Generator[sqlite3.Connection]:
        """Run an atomic transaction, which is durable once the context exits."""
        with translate_store_errors(self.path), self._write_lock:
            self._writer.execute("BEGIN IMMEDIATE")
            try:
                yield self._writer
                self._writer.execute("COMMIT")
            finally:
                if self._writer.in_transaction:
                    self._writer.execute("ROLLBACK")

    def measure_used_bytes(self) -> int:
        """Return the database size, excluding free pages."""
        pages, free, size = (
            self.fetch_all(f"PRAGMA {name}")[0][0] for name in ("page_count", "freelist_count", "page_size")
        )
        return int((pages - free) * size)

    def is_low_on_space(self) -> bool:
        return shutil.disk_usage(self.path.parent).free < LOW_SPACE_BYTES

    def vacuum_step(self) -> bool:
        """Release some free pages to the file system, and return whether more remain."""
        with translate_store_errors(self.path), self._write_lock:
            if self.is_low_on_space():
                self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
            pages = min(VACUUM_STEP_PAGES, 1 + shutil.disk_usage(self.path.parent).free // _LOG_BYTES_PER_PAGE)
            self._writer.executescript(f"PRAGMA incremental_vacuum({pages})")
            free: int = self._writer.execute("PRAGMA freelist_count").fetchone()[0]
            if not free:
                self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        return free > 0

    def close(self) -> None:
        self._reader.close()
        self._writer.close()
