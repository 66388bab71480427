"""Tests that runs from before an upgrade are retained until the owner chooses a retention period."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.event_factory import make_history
from coterie.app.peer_settings import resolve_retention_days
from coterie.cluster.retention.inventory import LEGACY_RUNS_KEY, PRUNE
from coterie.node.store.sqlite import SqliteStore
from coterie.settings.settings import Settings

INITIAL_EVENTS = 2


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SqliteStore]:
    opened = SqliteStore(tmp_path / "coterie.db")
    opened.append(make_history(INITIAL_EVENTS))
    yield opened
    opened.close()


def make_settings(directory: Path, **overrides: object) -> Settings:
    return Settings.model_validate({"data_dir": directory, **overrides})


def test_new_coterie_uses_the_default_retention(store: SqliteStore, tmp_path: Path) -> None:
    assert resolve_retention_days(make_settings(tmp_path), store, INITIAL_EVENTS) == 30
    store.append(make_history(40))
    assert resolve_retention_days(make_settings(tmp_path), store, INITIAL_EVENTS) == 30


def test_upgraded_coterie_keeps_all_runs_until_the_owner_decides(store: SqliteStore, tmp_path: Path) -> None:
    store.append(make_history(40))
    for _ in range(2):
        assert resolve_retention_days(make_settings(tmp_path), store, INITIAL_EVENTS) is None
    store.set_metadata(LEGACY_RUNS_KEY, PRUNE)  # as `coterie disk free` does
    assert resolve_retention_days(make_settings(tmp_path), store, INITIAL_EVENTS) == 30


def test_explicit_setting_takes_precedence(store: SqliteStore, tmp_path: Path) -> None:
    store.append(make_history(40))
    assert resolve_retention_days(make_settings(tmp_path, keep={"days": 7}), store, INITIAL_EVENTS) == 7
    assert resolve_retention_days(make_settings(tmp_path, keep="all"), store, INITIAL_EVENTS) is None
    assert resolve_retention_days(make_settings(tmp_path), store, INITIAL_EVENTS) == 30
