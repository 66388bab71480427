"""Tests that migrations run in order and atomically, after a backup of the old file."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from contracts.event_factory import get_cids, make_history
from contracts.store_contract import read_stored_events
from coterie.node.ports.network import KnownAddress, KnownPeer
from coterie.node.store.database import APPLICATION_ID, Migration, load_migrations, open_database
from coterie.node.store.errors import StoreFailed
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.encoding import get_event_digest
from coterie_protocols.identity import PeerId

NEXT_VERSION = len(load_migrations()) + 1
ADD_TABLE_MIGRATION = Migration(
    NEXT_VERSION, "CREATE TABLE extra (id INTEGER PRIMARY KEY) STRICT;\nINSERT INTO extra VALUES (7);"
)


def _read_pragma(connection: sqlite3.Connection, name: str) -> object:
    return connection.execute(f"PRAGMA {name}").fetchone()[0]


def test_new_file_has_the_current_schema_and_safe_pragmas(tmp_path: Path) -> None:
    with closing(open_database(tmp_path / "coterie.db")) as connection:
        assert _read_pragma(connection, "user_version") == len(load_migrations())
        assert _read_pragma(connection, "application_id") == APPLICATION_ID
        assert _read_pragma(connection, "journal_mode") == "wal"
        assert _read_pragma(connection, "synchronous") == 2  # FULL: every commit is fsynced
        assert _read_pragma(connection, "foreign_keys") == 1
        tables = connection.execute(
            "SELECT name, strict FROM pragma_table_list WHERE name NOT LIKE 'sqlite%'"
        ).fetchall()
        assert tables
        assert all(strict for _, strict in tables)
    assert [path.name for path in tmp_path.iterdir()] == ["coterie.db"]


def test_upgrade_keeps_the_events_and_writes_a_backup(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    events = make_history(30)
    with closing(SqliteStore(path)) as store:
        store.append(events)
    with closing(open_database(path, [*load_migrations(), ADD_TABLE_MIGRATION])) as connection:
        assert _read_pragma(connection, "user_version") == NEXT_VERSION
        assert connection.execute("SELECT id FROM extra").fetchall() == [(7,)]
        assert connection.execute("SELECT count(*) FROM event").fetchone() == (30,)
    copy = tmp_path / f"coterie.db.v{NEXT_VERSION - 1}.backup"
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["coterie.db", copy.name]
    assert copy.stat().st_mode & 0o777 == 0o600
    with closing(SqliteStore(copy)) as old:
        assert get_cids(read_stored_events(old)) == get_cids(events)


def test_contacts_migrate_to_the_address_book(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    with closing(open_database(path, load_migrations()[:1])) as connection:
        rows = [("one", 1, "/dns4/b/tcp/1"), ("one", 0, "/dns4/a/tcp/1"), ("two", 0, "/dns4/c/tcp/1")]
        connection.executemany("INSERT INTO contact (peer, rank, address) VALUES (?, ?, ?)", rows)
    with closing(SqliteStore(path)) as store:
        assert set(store.load_peers()) == {
            KnownPeer(PeerId("one"), addresses=(KnownAddress("/dns4/a/tcp/1"), KnownAddress("/dns4/b/tcp/1"))),
            KnownPeer(PeerId("two"), addresses=(KnownAddress("/dns4/c/tcp/1"),)),
        }


def test_uncompressed_events_from_an_old_schema_are_readable(tmp_path: Path) -> None:
    path, events = tmp_path / "coterie.db", make_history(40)
    with closing(open_database(path, load_migrations()[:2])) as connection:
        chains = list(dict.fromkeys(event.header.author for event in events))
        connection.executemany("INSERT INTO chain (author) VALUES (?)", [(author,) for author in chains])
        connection.executemany(
            "INSERT INTO event (digest, chain, seq, data) VALUES (?, ?, ?, ?)",
            [
                (get_event_digest(event.cid), chains.index(event.header.author) + 1, event.header.seq, event.data)
                for event in events[:30]
            ],
        )
    for _ in range(2):
        with closing(SqliteStore(path)) as store:
            store.append(events)
            assert get_cids(read_stored_events(store)) == get_cids(events)
            assert list(store.replay_verified()) == [event.data for event in events]


def test_newer_file_is_rejected_and_untouched(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    open_database(path, [*load_migrations(), ADD_TABLE_MIGRATION]).close()
    before = path.read_bytes()
    with pytest.raises(
        StoreFailed, match=f"a newer coterie in format {NEXT_VERSION}; .* supports up to format {NEXT_VERSION - 1}"
    ) as caught:
        SqliteStore(path)
    assert "reinstall a newer coterie" in caught.value.hint
    assert path.read_bytes() == before


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("CREATE TABLE extra (id INTEGER) STRICT; INSERT INTO nowhere VALUES (1);", sqlite3.OperationalError),
        ("CREATE TABLE extra (id INTEGER) STRICT; INSERT INTO chain (author, base) VALUES ('x', 999);", ValueError),
    ],
    ids=["an error in the middle", "a dangling reference"],
)
def test_failed_migration_is_rolled_back(tmp_path: Path, sql: str, error: type[Exception]) -> None:
    path = tmp_path / "coterie.db"
    with closing(SqliteStore(path)) as store:
        store.append(make_history(10))
    with pytest.raises(error):
        open_database(
            path, [*load_migrations(), ADD_TABLE_MIGRATION, Migration(NEXT_VERSION + 1, sql.replace("extra", "second"))]
        )
    with closing(open_database(path, [*load_migrations(), ADD_TABLE_MIGRATION])) as connection:
        assert _read_pragma(connection, "user_version") == NEXT_VERSION
        assert connection.execute("SELECT name FROM sqlite_schema WHERE name = 'second'").fetchall() == []
        assert connection.execute("SELECT count(*), max(position) FROM event").fetchone() == (10, 10)


def test_partial_backup_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    SqliteStore(path).close()
    (tmp_path / "coterie.db.part").write_bytes(b"half")
    open_database(path, [*load_migrations(), ADD_TABLE_MIGRATION]).close()
    assert not (tmp_path / "coterie.db.part").exists()
    SqliteStore(tmp_path / f"coterie.db.v{NEXT_VERSION - 1}.backup").close()


def test_gap_in_migration_numbers_raises_value_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path / "migrations"
    directory.mkdir()
    (directory / "0002_late.sql").write_text("")
    (directory / "README").write_text("")

    def package(_: str) -> Path:
        return tmp_path

    monkeypatch.setattr("coterie.node.store.database.files", package)
    with pytest.raises(ValueError, match="not numbered consecutively"):
        load_migrations()
