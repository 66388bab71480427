"""Opens a database and applies its schema migrations, with one transaction per numbered SQL file.

`user_version` holds the number of the last applied file. SQLite updates it in the same transaction.
"""

import os
import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path

from coterie.node.store.errors import StoreFailed, translate_store_errors
from coterie.system.disk import explain_newer_format

APPLICATION_ID = 0x436F7465
BUSY_TIMEOUT_S = 0.25  # short, because the whole daemon blocks and no other process should use the file
WAL_PAGES = 3_500  # 14 MB: a commit that grows the write-ahead log beyond this triggers a checkpoint
WAL_BYTES_MAX = 16 * 1024 * 1024  # a log that grew beyond this size in a burst is truncated
CACHE_KIB = 8 * 1024
QUICK_CHECK_BYTES_MAX = 32 * 1024 * 1024  # larger files are checked completely only on request


@dataclass(frozen=True, slots=True)
class Migration:
    """A schema migration."""

    version: int
    sql: str


def open_database(
    path: Path, migrations: Sequence[Migration] | None = None, any_thread: bool = False
) -> sqlite3.Connection:
    """Open the only connection to `path`, creating the file with mode 0600 if necessary, and upgrade its schema.

    With `any_thread`, the caller must ensure that only one thread uses the connection at a time.

    Every commit is fsynced, except inside `StoreFile.without_fsync` (WAL with synchronous=FULL; see
    sqlite.org/pragma.html#pragma_synchronous). Raise StoreFailed on failure.
    """
    with translate_store_errors(path):
        create_private_file(path)
        connection = sqlite3.connect(
            path, timeout=BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=not any_thread
        )
        try:
            _reject_foreign_database(connection, path)
            _configure(connection, path)
            upgrade(connection, path, load_migrations() if migrations is None else migrations)
            connection.execute("PRAGMA foreign_keys = ON")
            sync_directory(path.parent)
        except BaseException:  # including Ctrl+C: the file stays locked while it is open
            connection.close()
            raise
    return connection


def open_read_only(path: Path) -> sqlite3.Connection:
    """Open an existing database as it is. Raise StoreFailed on failure."""
    with translate_store_errors(path):
        return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", timeout=BUSY_TIMEOUT_S, uri=True)


def _reject_foreign_database(connection: sqlite3.Connection, path: Path) -> None:
    tables: int = connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()[0]
    owner: int = connection.execute("PRAGMA application_id").fetchone()[0]
    if tables and owner != APPLICATION_ID:
        raise StoreFailed(
            f"{path} is another program's database",
            f"move it out of {path.parent}, or set `data_dir` to another directory",
        )


def _configure(connection: sqlite3.Connection, path: Path) -> None:
    if not connection.execute("PRAGMA page_count").fetchone()[0]:
        connection.execute("PRAGMA auto_vacuum = INCREMENTAL")  # lets the file shrink
    mode: str = connection.execute("PRAGMA journal_mode = WAL").fetchone()[0]
    if mode != "wal":
        raise StoreFailed(
            f"the file system of {path} does not support a write-ahead log",
            "set `data_dir` to a directory on a local disk; network file systems are not supported",
        )
    connection.execute("PRAGMA synchronous = FULL")
    connection.execute(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
    connection.execute(f"PRAGMA journal_size_limit = {WAL_BYTES_MAX}")
    connection.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
    connection.execute("PRAGMA cell_size_check = ON")  # detects corrupt pages as they are read
    connection.execute("PRAGMA trusted_schema = OFF")


def load_migrations(package: str = "coterie.node.store") -> tuple[Migration, ...]:
    """Return the migrations shipped in `package`, which must be numbered consecutively from 1."""
    directory = files(package).joinpath("migrations")
    names = sorted(entry.name for entry in directory.iterdir() if entry.name.endswith(".sql"))
    migrations = tuple(Migration(int(name[:4]), directory.joinpath(name).read_text("utf-8")) for name in names)
    if [migration.version for migration in migrations] != list(range(1, len(migrations) + 1)):
        raise ValueError(f"migrations are not numbered consecutively from 1: {names}")
    return migrations


def upgrade(connection: sqlite3.Connection, path: Path, migrations: Sequence[Migration]) -> None:
    """Apply the pending migrations, after backing up an existing database to `<name>.v<version>.backup`.

    Foreign keys must be off, because migrations may rebuild tables. Raise StoreFailed if the schema is too new.
    """
    version = check_schema_version(connection, path, migrations)
    if 0 < version < len(migrations):
        _back_up(connection, path, version)
    for migration in migrations[version:]:
        _apply(connection, migration)


def check_schema_version(connection: sqlite3.Connection, path: Path, migrations: Sequence[Migration]) -> int:
    """Return the schema version without writing anything. Raise StoreFailed if it is newer than `migrations`."""
    version: int = connection.execute("PRAGMA user_version").fetchone()[0]
    if version > len(migrations):
        raise StoreFailed(*explain_newer_format(path, version, len(migrations)))
    return version


def sync_directory(directory: Path) -> None:
    """Fsync a directory, so that changes to its entries are durable. Raise OSError on failure."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def create_private_file(path: Path) -> None:
    """Create an empty file with mode 0600 unless it exists. Raise OSError on failure."""
    os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))


def _apply(connection: sqlite3.Connection, migration: Migration) -> None:
    try:
        connection.executescript(f"BEGIN IMMEDIATE;\n{migration.sql}\nPRAGMA user_version = {migration.version};")
        dangling = connection.execute("PRAGMA foreign_key_check").fetchall()
        if dangling:
            raise ValueError(f"migration {migration.version} leaves dangling references: {dangling[:3]}")
        connection.execute("COMMIT")
    finally:
        if connection.in_transaction:
            connection.execute("ROLLBACK")


def _back_up(connection: sqlite3.Connection, path: Path, version: int) -> None:
    temp_path = path.with_name(f"{path.name}.part")
    try:
        temp_path.unlink(missing_ok=True)
        create_private_file(temp_path)  # VACUUM INTO accepts an empty file and keeps its mode
        connection.execute("VACUUM INTO ?", (str(temp_path),))
        with temp_path.open("rb") as copy:
            os.fsync(copy.fileno())
        temp_path.replace(path.with_name(f"{path.name}.v{version}.backup"))
    finally:
        temp_path.unlink(missing_ok=True)
    sync_directory(path.parent)
