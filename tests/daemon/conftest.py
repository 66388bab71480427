"""Fixtures that run commands against a control socket backed by a fake daemon."""

import pytest

from support.cli_runner import cli_for
from support.control_double import DaemonDouble, served
from support.trigger_double import TriggerDouble


@pytest.fixture
def double() -> DaemonDouble:
    return DaemonDouble()


@pytest.fixture
def cli(double, tmp_path, capsys, monkeypatch):
    with cli_for(served(double, tmp_path, TriggerDouble()), capsys, monkeypatch) as call:
        yield call
