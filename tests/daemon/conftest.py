"""Fixtures that run commands against a control socket backed by a fake daemon."""

from functools import cache
from unittest.mock import patch

import pytest

from coterie.cli.admin import doctor_checks
from support.cli_runner import open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.fake_triggers import FakeTriggers


@pytest.fixture(autouse=True, scope="session")
def _import_libp2p_once():
    """Run this check of `doctor` once. It starts an interpreter for seconds, and no test changes its result."""
    with patch.object(doctor_checks, "_check_libp2p", cache(doctor_checks._check_libp2p)):
        yield


@pytest.fixture
def fake_daemon() -> FakeDaemon:
    return FakeDaemon()


@pytest.fixture
def cli(fake_daemon, tmp_path, capsys, monkeypatch):
    with open_cli(serve_fake_daemon(fake_daemon, tmp_path, FakeTriggers()), capsys, monkeypatch) as call:
        yield call
