"""Tests that an unusable database file raises a clear StoreFailed and loses no data."""

import os
import resource
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from contracts.event_factory import get_cids, make_history
from contracts.store_contract import read_stored_events
from coterie.node.store.errors import StoreFailed, translate_store_errors
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event
from coterie_protocols.errors import UserError
from support.tools import run_privileged


def _fill_store(path: Path, count: int = 400) -> None:
    with closing(SqliteStore(path)) as store:
        store.append(make_history(count))


def _get_open_error(path: Path) -> StoreFailed:
    with pytest.raises(StoreFailed) as caught:
        SqliteStore(path)
    failure = caught.value
    assert isinstance(failure, UserError)
    assert (failure.code, failure.exit_code) == ("store-failed", 74)
    assert str(path) in failure.message
    assert failure.hint
    return failure


@pytest.mark.parametrize("content", [b"garbage", b"x" * 100_000, b"SQLite format 3\x00" + bytes(4080)])
def test_non_database_file_is_rejected_and_untouched(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "coterie.db"
    path.write_bytes(content)
    failure = _get_open_error(path)
    assert "corrupt or not a database" in failure.message
    assert "move the database aside" in failure.hint
    assert path.read_bytes() == content


def test_an_empty_file_becomes_a_store(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    path.touch()
    _fill_store(path, 5)
    with closing(SqliteStore(path)) as store:
        assert store.count() == 5


@pytest.mark.parametrize("keep", [0.9, 0.5, 0.1])
def test_truncated_file_is_rejected(tmp_path: Path, keep: float) -> None:
    path = tmp_path / "coterie.db"
    _fill_store(path)
    os.truncate(path, int(path.stat().st_size * keep))
    assert "corrupt" in _get_open_error(path).message


def test_foreign_database_is_rejected_and_untouched(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    with closing(sqlite3.connect(path)) as foreign:
        foreign.execute("CREATE TABLE bookmark (url TEXT)")
    before = path.read_bytes()
    assert "another program" in _get_open_error(path).message
    assert path.read_bytes() == before


def test_corrupt_pages_are_reported(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    events = make_history(400)
    _fill_store(path)
    data = bytearray(path.read_bytes())
    middle = len(data) // 2 // 4096 * 4096
    data[middle : middle + 4096] = b"\xa5" * 4096
    path.write_bytes(data)
    with closing(SqliteStore(path)) as store:
        assert store.quick_check()
        with pytest.raises(StoreFailed, match="corrupt"):
            _read_all(store, events)


def _read_all(store: SqliteStore, events: list[Event]) -> None:
    for event in events:
        assert store.header(event.cid) == event.header
    assert get_cids(read_stored_events(store)) == get_cids(events)


def test_flipped_bit_is_detected_on_read(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    events = make_history(5)
    _fill_store(path, 5)
    data = path.read_bytes()
    with closing(sqlite3.connect(path)) as connection:
        [packed] = connection.execute("SELECT data FROM event WHERE position = 3").fetchone()
    offset = data.index(packed) + len(packed) - 10  # in the signature: the map still decodes
    path.write_bytes(data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :])
    with (
        closing(SqliteStore(path)) as store,
        pytest.raises(StoreFailed, match="does not match its hash"),
    ):
        store.header(events[2].cid)


def test_reports_a_directory_or_missing_parent(tmp_path: Path) -> None:
    (tmp_path / "coterie.db").mkdir()
    assert "cannot open" in _get_open_error(tmp_path / "coterie.db").message
    assert "cannot open" in _get_open_error(tmp_path / "nowhere" / "coterie.db").message


def test_reports_a_concurrent_writer(tmp_path: Path) -> None:
    path = tmp_path / "coterie.db"
    events = make_history(6)
    _fill_store(path, 3)
    with closing(SqliteStore(path)) as store, closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(StoreFailed, match="is locked by another program") as caught:
            store.append(events[3:])
        assert "fuser" in caught.value.hint
        other.execute("ROLLBACK")
        store.append(events[3:])
        assert get_cids(read_stored_events(store)) == get_cids(events)


def test_programming_errors_are_not_translated(tmp_path: Path) -> None:
    with closing(sqlite3.connect(":memory:")) as connection, pytest.raises(sqlite3.OperationalError):
        with translate_store_errors(tmp_path):
            connection.execute("SELECT nonsense")


@pytest.mark.skipif(os.geteuid() == 0, reason="root may write anywhere; see the mounted file system below")
def test_a_directory_without_write_permission(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    directory.mkdir(mode=0o500)
    assert "cannot open" in _get_open_error(directory / "coterie.db").message


def _run_in_child(scenario: str, directory: Path, *wrapper: str) -> subprocess.CompletedProcess[str]:
    paths = os.pathsep.join([str(Path(__file__).parents[3]), *sys.path])
    return subprocess.run(
        [*wrapper, sys.executable, __file__, scenario, str(directory)],
        env={**os.environ, "PYTHONPATH": paths},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.slow
def test_file_size_limit_loses_nothing(tmp_path: Path) -> None:
    result = _run_in_child("limit", tmp_path)
    assert (result.returncode, result.stdout) == (0, "the disk failed; nothing lost; recovered\n"), result.stderr


@pytest.mark.system
@pytest.mark.parametrize("scenario", ["full", "read-only"])
def test_full_or_read_only_file_system_loses_nothing(tmp_path: Path, scenario: str) -> None:
    run_privileged("unshare", "-m", "true")
    mount = 'mount -t tmpfs -o size=1m none "$3" && exec "$0" "$@"'
    result = _run_in_child(scenario, tmp_path, "unshare", "-m", "sh", "-c", mount)
    assert (result.returncode, result.stdout) == (0, "nothing lost; recovered\n"), result.stderr


def _fill_until_it_fails(store: SqliteStore) -> tuple[StoreFailed, int]:
    """Append batches until the store fails. Return the error and the number of acknowledged events."""
    events = make_history(6000)
    for start in range(0, len(events), 50):
        try:
            store.append(events[start : start + 50])
        except StoreFailed as failure:
            assert get_cids(read_stored_events(store)) == get_cids(events[:start])
            assert store.count() == start
            return failure, start
    raise AssertionError("the store never failed")


def _assert_recovers(path: Path, acknowledged: int) -> None:
    events = make_history(6000)
    with closing(SqliteStore(path)) as store:
        assert get_cids(read_stored_events(store)) == get_cids(events[:acknowledged])
        store.append(events[acknowledged : acknowledged + 50])
        assert store.count() == acknowledged + 50
        assert store.quick_check() == ()


def _scenario_limit(path: Path) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (600_000, limits[1]))
    with closing(SqliteStore(path)) as store:
        failure, acknowledged = _fill_until_it_fails(store)
    assert "disk I/O error" in failure.message, failure.message
    resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    _assert_recovers(path, acknowledged)
    print("the disk failed; nothing lost; recovered")


def _scenario_full(path: Path) -> None:
    with closing(SqliteStore(path)) as store:
        failure, acknowledged = _fill_until_it_fails(store)
        assert "no disk space left" in failure.message, failure.message
        assert acknowledged > 0
    subprocess.run(["mount", "-o", "remount,size=4m", str(path.parent)], check=True)
    _assert_recovers(path, acknowledged)
    print("nothing lost; recovered")


def _scenario_read_only(path: Path) -> None:
    _fill_store(path, 100)
    subprocess.run(["mount", "-o", "remount,ro", str(path.parent)], check=True)
    failure = _get_open_error(path)
    assert "cannot open" in failure.message, failure.message
    subprocess.run(["mount", "-o", "remount,rw", str(path.parent)], check=True)
    with closing(SqliteStore(path)) as store:
        assert store.count() == 100
    print("nothing lost; recovered")


if __name__ == "__main__":
    scenarios = {"limit": _scenario_limit, "full": _scenario_full, "read-only": _scenario_read_only}
    scenarios[sys.argv[1]](Path(sys.argv[2]) / "coterie.db")


@pytest.mark.parametrize("place", [5, -1])
def test_modified_event_fails_verification(tmp_path: Path, place: int) -> None:
    """Even if the event still decodes, its signature is invalid and other peers would disconnect this one."""
    path = tmp_path / "coterie.db"
    events = make_history(3)
    with closing(SqliteStore(path)) as store:
        store.append(events)
        assert list(store.replay_verified()) == [event.data for event in events]
    data = bytearray(events[1].data)
    data[place] ^= 1
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("UPDATE event SET data = ? WHERE position = 2", (bytes(data),))
    with (
        closing(SqliteStore(path)) as reopened,
        pytest.raises(StoreFailed, match="position 2 does not match its hash"),
    ):
        list(reopened.replay_verified())
