"""Tests the file in which a program keeps its own coterie."""

import gc
from pathlib import Path

import pytest

from coterie.node.store.sqlite import SqliteStore
from coterie.p2p.ledger_file import LedgerFile


def test_an_unreferenced_ledger_closes_its_database(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python 3.13 and later warn about a connection that the garbage collector has to close."""
    closed, close = [], SqliteStore.close
    monkeypatch.setattr(SqliteStore, "close", lambda store: (closed.append(store), close(store)))
    ledger = LedgerFile(tmp_path / "ledger.db")
    with ledger.lock():
        store = ledger._active_store
    assert store not in closed
    del ledger
    gc.collect()
    assert store in closed
