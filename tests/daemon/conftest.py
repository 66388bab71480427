"""Fixtures that run commands against a control socket backed by a fake daemon."""

import pytest

from support.cli_runner import open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.fake_triggers import FakeTriggers
from support.lazy_validators import defer_validators


@pytest.fixture(autouse=True, scope="session")
def lazy_validators():
    with defer_validators():
        yield


@pytest.fixture
def fake_daemon() -> FakeDaemon:
    return FakeDaemon()


@pytest.fixture
def cli(fake_daemon, tmp_path, capsys, monkeypatch):
    with open_cli(serve_fake_daemon(fake_daemon, tmp_path, FakeTriggers()), capsys, monkeypatch) as call:
        yield call
