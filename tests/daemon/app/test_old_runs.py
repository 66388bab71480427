"""Runs that an upgrade finds in the clock stay until the owner decides."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.event_factory import make_history
from coterie.app.peer_settings import resolve_retention_days
from coterie.retention.inventory import LEGACY_RUNS_KEY, PRUNE
from coterie.settings.settings import Settings
from coterie.store.sqlite import SqliteStore

FOUNDING_EVENTS = 2


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SqliteStore]:
    opened = SqliteStore(tmp_path / "coterie.db")
    opened.append(make_history(FOUNDING_EVENTS))
    yield opened
    opened.close()


def settings(folder: Path, **said: object) -> Settings:
    return Settings.model_validate({"data_dir": folder, **said})


def test_a_new_coterie_forgets_by_the_setting(store: SqliteStore, tmp_path: Path) -> None:
    assert resolve_retention_days(settings(tmp_path), store, FOUNDING_EVENTS) == 30
    store.append(make_history(40))
    assert resolve_retention_days(settings(tmp_path), store, FOUNDING_EVENTS) == 30


def test_an_old_one_keeps_all_until_somebody_decides(store: SqliteStore, tmp_path: Path) -> None:
    store.append(make_history(40))
    for _ in range(2):
        assert resolve_retention_days(settings(tmp_path), store, FOUNDING_EVENTS) is None
    store.set_metadata(LEGACY_RUNS_KEY, PRUNE)  # as `coterie disk free` does
    assert resolve_retention_days(settings(tmp_path), store, FOUNDING_EVENTS) == 30


def test_the_setting_decides(store: SqliteStore, tmp_path: Path) -> None:
    store.append(make_history(40))
    assert resolve_retention_days(settings(tmp_path, keep={"days": 7}), store, FOUNDING_EVENTS) == 7
    assert resolve_retention_days(settings(tmp_path, keep="all"), store, FOUNDING_EVENTS) is None
    assert resolve_retention_days(settings(tmp_path), store, FOUNDING_EVENTS) == 30
