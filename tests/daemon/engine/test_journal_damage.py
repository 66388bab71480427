"""Tests that an unusable journal produces one clear error that names the file, without losing data."""

import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from coterie.engine.journal import file as journal_file
from coterie.engine.journal.errors import (
    JournalDamaged,
    JournalFailed,
    JournalInUse,
    convert_sqlite_error,
    translate_journal_errors,
)
from coterie.engine.journal.file import MIGRATIONS
from coterie.engine.journal.port import ExecutionChange, JournalNote
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.node.store.database import load_migrations
from coterie.system.disk import DiskFailed
from coterie_protocols.errors import UserError
from support.journal_model import (
    INLINE_BYTES_MAX,
    NOW_MS,
    make_completed_row,
    make_execution_record,
    open_journal_without_fsync,
)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "journal.db"


@pytest.fixture
def journal(path: Path) -> Iterator[SqliteJournal]:
    with closing(open_journal_without_fsync(path)) as opened:
        yield opened


def test_two_engines_do_not_share_a_file(journal: SqliteJournal, path: Path) -> None:
    with pytest.raises(JournalInUse, match=f"another engine is using {path} \\(process {os.getpid()}\\)") as caught:
        SqliteJournal(path)
    assert isinstance(caught.value, UserError)
    assert caught.value.hint
    journal.create(make_execution_record(1))
    journal.close()
    code = (
        "import sys, pathlib; from coterie.engine.journal.sqlite_journal import SqliteJournal\n"
        "journal = SqliteJournal(pathlib.Path(sys.argv[1])); print('open', flush=True); sys.stdin.read()"
    )
    other = subprocess.Popen(
        [sys.executable, "-c", code, str(path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    with other:
        assert other.stdout is not None
        assert other.stdout.readline() == "open\n"
        with pytest.raises(JournalInUse, match=f"process {other.pid}"):
            SqliteJournal(path)
        other.kill()
    with closing(open_journal_without_fsync(path)) as reopened:
        assert reopened.execution("ex-00000001").id == "ex-00000001"


def _get_open_error(path: Path) -> DiskFailed:
    with pytest.raises(DiskFailed) as caught:
        SqliteJournal(path)
    assert str(path) in caught.value.message
    assert caught.value.hint
    return caught.value


@pytest.mark.parametrize("content", [b"garbage", b"x" * 100_000, b"SQLite format 3\x00" + bytes(4080)])
def test_non_database_file_is_rejected_and_left_untouched(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    assert isinstance(_get_open_error(path), JournalDamaged)
    assert path.read_bytes() == content


def _fill(path: Path) -> None:
    with closing(open_journal_without_fsync(path)) as journal:
        for number in range(40):
            journal.create(
                make_execution_record(number), [make_completed_row(position, b"x" * 150) for position in range(50)]
            )


@pytest.mark.parametrize("keep", [0.9, 0.5, 0.1])
def test_truncated_file_is_rejected(path: Path, keep: float) -> None:
    _fill(path)
    os.truncate(path, int(path.stat().st_size * keep))
    assert isinstance(_get_open_error(path), JournalDamaged)


def test_corrupt_pages_are_detected_on_open(path: Path) -> None:
    _fill(path)
    _corrupt_page(path)
    assert isinstance(_get_open_error(path), JournalDamaged)


def _corrupt_page(path: Path) -> None:
    data = bytearray(path.read_bytes())
    middle = len(data) // 2 // 4096 * 4096
    data[middle : middle + 4096] = b"\xa5" * 4096
    path.write_bytes(data)


def test_corrupt_pages_in_a_large_file_are_detected_on_read(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _fill(path)
    _corrupt_page(path)
    monkeypatch.setattr(journal_file, "QUICK_CHECK_BYTES_MAX", 0)
    with closing(open_journal_without_fsync(path)) as journal:
        assert journal.quick_check()
        for use in (_read_all, _overwrite_all, _prune_all):
            with pytest.raises(JournalDamaged, match=str(path)):
                use(journal)


def _read_all(journal: SqliteJournal) -> None:
    for number in range(40):
        list(journal.rows(f"ex-{number:08d}"))


def _overwrite_all(journal: SqliteJournal) -> None:
    for number in range(40):
        journal.commit(f"ex-{number:08d}", [make_completed_row(position) for position in range(50)])


def _prune_all(journal: SqliteJournal) -> None:
    for number in range(40):
        journal.commit(f"ex-{number:08d}", change=ExecutionChange(state="completed", ended_ms=1))
    journal.prune(0, 0, NOW_MS * 2)


@pytest.mark.parametrize(
    "corruption",
    [
        "UPDATE step SET state = 'complefed'",
        "UPDATE execution SET state = 'runnind'",
        "UPDATE submission SET inputs = '{\"a'",
        "UPDATE execution SET counts = '[1]'",
        "UPDATE note SET kind = 'bailed'",
        "UPDATE note SET body = '{'",
        "UPDATE execution SET name = CAST(x'ff' AS TEXT)",
    ],
)
def test_corrupt_rows_are_reported_as_damage(path: Path, corruption: str) -> None:
    with closing(open_journal_without_fsync(path)) as journal:
        journal.create(make_execution_record(1), [make_completed_row(0)])
        journal.commit(
            "ex-00000001", notes=[JournalNote(NOW_MS, "failed", 0, {"name": "go"})], change=ExecutionChange("failed")
        )
    with closing(sqlite3.connect(path)) as database, database:
        database.execute(corruption)
    with closing(open_journal_without_fsync(path)) as journal, pytest.raises(JournalDamaged, match=str(path)):
        _read_one(journal)


def _read_one(journal: SqliteJournal) -> None:
    journal.execution("ex-00000001")
    journal.row("ex-00000001", 0)
    journal.notes("ex-00000001")


@pytest.mark.parametrize("method", ["attempts", "signals"])
def test_corrupt_notes_are_reported_as_damage(path: Path, method: str) -> None:
    with closing(open_journal_without_fsync(path)) as journal:
        journal.create(make_execution_record(1), [make_completed_row(0)])
        journal.commit(
            "ex-00000001", notes=[JournalNote(NOW_MS, kind, 0, {"name": "go"}) for kind in ("failed", "signalled")]
        )
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("UPDATE note SET body = '[\"go\"]'")
        database.execute("UPDATE note SET body = '{\"name\":\"go\",}' WHERE kind = 'signalled'")
    with closing(open_journal_without_fsync(path)) as journal, pytest.raises(DiskFailed, match=str(path)):
        list(journal.attempts("ex-00000001") if method == "attempts" else journal.signals("ex-00000001", "go"))


def test_database_of_another_program_is_rejected_and_left_untouched(path: Path) -> None:
    with closing(sqlite3.connect(path)) as foreign:
        foreign.execute("CREATE TABLE bookmark (url TEXT)")
    before = path.read_bytes()
    assert "another program" in _get_open_error(path).message
    assert path.read_bytes() == before


def test_journal_of_a_newer_version_is_rejected(path: Path) -> None:
    _fill(path)
    with closing(sqlite3.connect(path)) as database:
        database.execute(f"PRAGMA user_version = {len(load_migrations(MIGRATIONS)) + 1}")
    assert "newer coterie" in _get_open_error(path).message


def test_path_is_a_directory_or_has_no_parent(path: Path, tmp_path: Path) -> None:
    path.mkdir()
    assert "is a directory" in _get_open_error(path).message
    with pytest.raises(JournalFailed, match=r"^\. is a directory"):
        SqliteJournal(Path())
    with pytest.raises(JournalFailed, match=r"cannot open.*nowhere"):
        SqliteJournal(tmp_path / "nowhere" / "journal.db")


def test_file_system_without_wal_or_lock_support(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_lock(*_: object) -> None:
        raise OSError(37, "No locks available")

    with monkeypatch.context() as patched:
        patched.setattr("fcntl.flock", fail_lock)
        with pytest.raises(JournalFailed, match=r"cannot lock .*journal\.db\.lock: No locks available"):
            SqliteJournal(path)

    monkeypatch.setattr(journal_file, "_WRITE_AHEAD", "PRAGMA journal_mode = DELETE")
    with pytest.raises(JournalFailed, match="does not support a write-ahead log"):
        SqliteJournal(path)


@pytest.mark.slow
def test_concurrent_writer_is_reported_as_the_cause(journal: SqliteJournal, path: Path) -> None:
    journal.create(make_execution_record(1))
    with closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(JournalFailed, match="is locked by another program") as caught:
            journal.commit("ex-00000001", [make_completed_row(0)])
        assert "fuser" in caught.value.hint
        with pytest.raises(JournalFailed, match="is locked by another program"):
            journal.create(make_execution_record(2))
        other.execute("ROLLBACK")
    journal.commit("ex-00000001", [make_completed_row(0)])
    assert [row.position for row in journal.rows("ex-00000001")] == [0]


def test_programming_errors_are_not_reported_as_disk_errors(journal: SqliteJournal) -> None:
    journal.create(make_execution_record(1))
    with pytest.raises(sqlite3.IntegrityError):
        journal.create(make_execution_record(1))
    with pytest.raises(sqlite3.IntegrityError):
        journal.commit("ex-00000001", [make_completed_row(0, state=None)])
    with pytest.raises(sqlite3.OperationalError), translate_journal_errors("journal.db"):
        raise sqlite3.OperationalError("no such table: nonsense")
    journal.close()
    assert len(journal.executions(1)) == 1  # data cached in memory is still readable


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (sqlite3.SQLITE_FULL, "no disk space left for"),
        (sqlite3.SQLITE_IOERR_FSYNC, "disk I/O error"),
        (sqlite3.SQLITE_READONLY_DIRECTORY, "cannot open or write"),
    ],
)
def test_sqlite_disk_errors_are_translated(code: int, message: str) -> None:
    error = sqlite3.OperationalError("as SQLite says it")
    error.sqlite_errorcode, error.sqlite_errorname = code, "SQLITE_SOMETHING"
    failure = convert_sqlite_error("/data/journal.db", error)
    assert failure is not None
    assert message in failure.message
    assert "/data/journal.db" in failure.message
    assert (failure.code, failure.exit_code) == ("journal-failed", 74)


def test_journal_recovers_from_a_full_disk_without_loss(journal: SqliteJournal) -> None:
    journal.create(make_execution_record(1))
    connection = journal._file.connection
    pages = connection.execute("PRAGMA page_count").fetchone()[0]
    connection.execute(f"PRAGMA max_page_count = {pages + 4}")
    with pytest.raises(DiskFailed, match="no disk space left"):
        _write_many(journal)
    positions = [row.position for row in journal.rows("ex-00000001")]
    assert positions == list(range(len(positions)))
    connection.execute("PRAGMA max_page_count = 100000")
    journal.commit("ex-00000001", [make_completed_row(len(positions))])
    assert len(list(journal.rows("ex-00000001"))) == len(positions) + 1
    assert journal.quick_check() == ()


def _write_many(journal: SqliteJournal) -> None:
    for position in range(1_000):
        journal.commit("ex-00000001", [make_completed_row(position, b"x" * INLINE_BYTES_MAX)])
