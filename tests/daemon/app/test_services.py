"""Tests how the daemon's services are connected."""

from pathlib import Path
from unittest.mock import MagicMock

import pytest
import trio

from coterie.app import services
from coterie.settings.reloader import SettingsReloader
from protocols.builders import key


async def test_pollers_the_reporter_and_the_relay_share_write_budgets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    built = {}

    def record(cls: type) -> None:
        monkeypatch.setattr(services, cls.__name__, lambda *args, **kwargs: built.setdefault(cls, cls(*args, **kwargs)))

    classes = services.RepositoryService, services.CommitReportingService, services.RelayServer
    for cls in classes:
        record(cls)
    monkeypatch.setattr(services, "find_given_key", lambda *_: None)
    reloader = SettingsReloader(None, {"data_dir": tmp_path})
    services.build_services(reloader.initial, key(1), MagicMock(), MagicMock(), trio.Event(), reloader)
    repositories, reporting, relay = (built[cls] for cls in classes)
    assert repositories.clients.budgets is reporting.budgets is relay.budgets
