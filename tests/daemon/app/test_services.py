"""Tests how the daemon's services are connected."""

from pathlib import Path

import pytest

from coterie.app import services
from coterie.features.relay import install
from support.assembly import assemble


def test_pollers_the_reporter_and_the_relay_share_write_budgets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    built = {}

    def record(module: object, cls: type) -> None:
        monkeypatch.setattr(module, cls.__name__, lambda *args, **kwargs: built.setdefault(cls, cls(*args, **kwargs)))

    classes = services.RepositoryService, services.CommitReportingService, install.RelayServer
    for module, cls in zip((services, services, install), classes, strict=True):
        record(module, cls)
    assemble(tmp_path)
    repositories, reporting, relay = (built[cls] for cls in classes)
    assert repositories.clients.budgets is reporting.budgets is relay.budgets
