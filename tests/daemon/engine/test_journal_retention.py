"""Tests for journal retention: old executions are pruned and their disk space is reclaimed."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from coterie.engine.journal import file as journal_file
from coterie.engine.journal import retention as journal_retention
from coterie.engine.journal.port import ExecutionRecord, JournalNote
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie_protocols.errors import NotFound
from support.journal_model import (
    INLINE_BYTES_MAX,
    NOW_MS,
    make_completed_row,
    make_execution_record,
    open_journal_without_fsync,
)

LARGE = b"x" * 1_000


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "journal.db"


@pytest.fixture
def journal(path: Path) -> Iterator[SqliteJournal]:
    with closing(open_journal_without_fsync(path)) as opened:
        yield opened


def _make_finished_record(number: int, key: str | None = None) -> ExecutionRecord:
    return make_execution_record(number, state="completed", ended_ms=NOW_MS + number, key=key)


def test_pruning_deletes_old_finished_executions(journal: SqliteJournal, path: Path) -> None:
    for number in range(5):
        journal.create(_make_finished_record(number, key=f"key {number}"), [make_completed_row(0)])
        journal.commit(f"ex-{number:08d}", notes=[JournalNote(NOW_MS, "paused", None, {})])
    journal.create(make_execution_record(9, state="running"), [make_completed_row(0)])
    assert journal.prune(2**40, 60, NOW_MS + 60_003) == 3
    assert [record.id[-1] for record in journal.executions(9)] == ["9", "4", "3"]
    with pytest.raises(NotFound):
        journal.commit("ex-00000000", [make_completed_row(0)])
    journal.create(make_execution_record(10, key="key 1"))
    assert journal.prune(2**40, 60, NOW_MS + 60_003) == 0
    assert journal.prune(0, 10**9, NOW_MS) == 2, "the size limit applies too, but never to unfinished executions"
    journal.close()
    with closing(sqlite3.connect(path)) as database:
        counts = [
            database.execute(f"SELECT count(*) FROM {table}").fetchone()[0]
            for table in ("execution", "submission", "step", "note", "remains", "plan")
        ]
    assert counts == [2, 2, 1, 0, 0, 1]


@pytest.mark.slow
def test_pruning_reclaims_pages_and_files(journal: SqliteJournal, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal_file, "VACUUM_PAGES_MAX", 16)
    monkeypatch.setattr(journal_retention, "BATCH_BYTES_MAX", 5_000)
    shared = b"s" * 30_000
    for number in range(20):
        results = [make_completed_row(position, b"r" * INLINE_BYTES_MAX) for position in range(200)]
        journal.create(
            _make_finished_record(number),
            [*results, make_completed_row(200, shared), make_completed_row(201, b"%d" % number * 20_000)],
        )
    journal.create(make_execution_record(90), [make_completed_row(0, shared)])
    before, used = _measure_size(path), journal.get_used_bytes()
    assert used > 20 * 200 * INLINE_BYTES_MAX
    assert journal.prune(used // 2, 10**9, NOW_MS) in range(8, 13)
    assert used // 3 < journal.get_used_bytes() <= used // 2
    assert _measure_size(path) < before * 0.6
    journal.prune(0, 0, NOW_MS * 2)
    assert _measure_size(path) < before * 0.1
    assert len(list(path.with_name("journal.db.results").glob("??/*"))) == 1
    assert journal.result("ex-00000090", 0) == shared
    assert journal.quick_check() == ()


def _measure_size(path: Path) -> int:
    return sum(file.stat().st_size for file in path.parent.rglob("*") if file.is_file() and "-shm" not in file.name)


def test_pruning_works_in_batches_and_resumes_after_restart(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal_retention, "BATCH_ROWS_MAX", 10)
    with closing(open_journal_without_fsync(path)) as journal:
        for number in range(3):
            journal.create(
                _make_finished_record(number),
                [make_completed_row(position, LARGE + bytes(position)) for position in range(15)],
            )
        batch = journal.prune_batch(0, 0, NOW_MS * 2)
        assert (batch.executions, batch.has_more) == (1, True)
        assert len(journal.executions(9)) == 2
    orphan = path.with_name("journal.db.results") / "ab" / ("b" * 57 + "ab")
    orphan.parent.mkdir(exist_ok=True)
    orphan.write_bytes(b"of a row that was never written")
    orphan.with_name("note").write_bytes(b"somebody else's")
    with closing(open_journal_without_fsync(path)) as journal:
        assert journal.prune(0, 0, NOW_MS * 2) == 2
        assert journal.quick_check() == ()
    assert [file.name for file in path.with_name("journal.db.results").glob("??/*")] == ["note"]


@pytest.mark.slow
def test_compact_truncates_a_large_wal(journal: SqliteJournal, path: Path) -> None:
    journal.create(make_execution_record(1), [make_completed_row(position, b"x" * 100) for position in range(10_000)])
    log = path.with_name("journal.db-wal")
    assert log.stat().st_size > journal_file.WAL_IDLE_BYTES_MAX
    assert not journal.compact()
    assert log.stat().st_size == 0
    assert not journal.compact()
    log.unlink()
    assert not journal.compact()
