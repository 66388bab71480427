"""Looks for corruption in the databases of a stopped daemon, without writing to them or migrating them."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from coterie.node.store.database import QUICK_CHECK_BYTES_MAX, check_schema_version, load_migrations, open_read_only
from coterie.node.store.errors import build_corruption_error, is_corruption, translate_store_errors
from coterie.node.store.event_tables import EventTables
from coterie.node.store.store_file import StoreFile

_EMPTY_BYTES_MAX: Final = 1
"""SQLite accepts a file of this size as a new database. A database that a daemon has opened has at least one page."""


def is_checked_completely(path: Path) -> bool:
    """Return whether the file is small enough to read every page. Otherwise only the start of each table is read."""
    return path.stat().st_size <= QUICK_CHECK_BYTES_MAX


def find_page_damage(path: Path) -> str:
    """Describe the first corruption in an SQLite file, or return "". Raise StoreFailed if it cannot be read."""
    with translate_store_errors(path):
        if path.stat().st_size <= _EMPTY_BYTES_MAX:
            return "the file is empty"
    with translate_store_errors(path), closing(open_read_only(path)) as connection:
        try:
            if is_checked_completely(path):
                finding: str = connection.execute("PRAGMA quick_check(1)").fetchone()[0]
                return "" if finding == "ok" else finding.splitlines()[-1]
            tables = connection.execute("SELECT replace(name, '`', '``') FROM sqlite_schema WHERE type = 'table'")
            for (table,) in tables.fetchall():
                connection.execute(f"SELECT * FROM `{table}` LIMIT 1").fetchall()
        except sqlite3.Error as error:
            if not is_corruption(error):
                raise
            return str(error)
    return ""


def check_event_store(path: Path) -> None:
    """Raise StoreFailed if the event store is corrupt, unreadable or from a newer release."""
    if damage := find_page_damage(path):
        raise build_corruption_error(path, damage)
    file, migrations = StoreFile(path, is_read_only=True), load_migrations()
    with translate_store_errors(path), closing(file.connection):
        is_current = check_schema_version(file.connection, path, migrations) == len(migrations)
        if is_current and is_checked_completely(path):
            events = EventTables(file)
            events.check(events.get_last()[0])
