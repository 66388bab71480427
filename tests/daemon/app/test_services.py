"""Tests how the daemon's services are connected."""

from pathlib import Path

import pytest

from coterie.app import services
from support.assembly import assemble


def test_pollers_the_reporter_and_the_relay_share_write_budgets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    built = {}

    def record(cls: type) -> None:
        monkeypatch.setattr(services, cls.__name__, lambda *args, **kwargs: built.setdefault(cls, cls(*args, **kwargs)))

    classes = services.RepositoryService, services.CommitReportingService, services.RelayServer
    for cls in classes:
        record(cls)
    assemble(tmp_path)
    repositories, reporting, relay = (built[cls] for cls in classes)
    assert repositories.clients.budgets is reporting.budgets is relay.budgets
