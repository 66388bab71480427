"""Tests that the commands that start a daemon say what a weaker sandbox loses, and how to fix it.

tests/testnet/test_no_sandbox.py covers `up` in the foreground and `coterie run`.
"""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from coterie.app.install.paths import ServicePaths
from coterie.client.calls.client import Client
from coterie.cluster.health_checks import check_isolation
from coterie.cluster.status_views import IsolationView, StatusView
from coterie_protocols.errors import TryLater
from support.cli_runner import Cli
from support.fake_daemon import FakeDaemon

WEAKER = IsolationView("landlock", "out of reach", {"bwrap": "denied"}, "", "turn it on", loss="no packages")
WARNING = "warning: no packages\nfix: turn it on\n"
COMMANDS = ["up -d", "restart", "restart --json", "service install", "service install --json"]


@pytest.fixture(autouse=True)
def start_nothing(fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each command take the fake daemon for the one that it has started."""
    get_status: Callable[[], StatusView] = fake_daemon.get_status
    monkeypatch.setattr(fake_daemon, "get_status", lambda: replace(get_status(), uptime_s=0.0))
    monkeypatch.setattr("coterie.cli.admin.up._initialize_new_machine", Mock())
    monkeypatch.setattr("coterie.cli.admin.detach.is_running", lambda _: False)
    monkeypatch.setattr("coterie.cli.admin.detach.start_detached", lambda *_: os.getpid())
    monkeypatch.setattr(Client, "post", lambda *_: {"pid": os.getpid()})
    paths = ServicePaths(tmp_path / "units", tmp_path / "coterie.yaml", tmp_path / "data", None)
    paths.settings.write_text("slots: 1\n")
    monkeypatch.setattr("coterie.cli.admin.service._get_service_paths", lambda _: paths)
    monkeypatch.setattr("coterie.app.install.install.install", lambda *_: Mock(roles=()))
    systemd = Mock(get_properties=lambda _: {"MainPID": str(os.getpid())})
    monkeypatch.setattr("coterie.app.install.systemd.Systemd", lambda user: systemd)


@pytest.mark.parametrize("command", COMMANDS)
def test_a_start_warns_only_about_a_weaker_sandbox(cli: Cli, fake_daemon: FakeDaemon, command: str) -> None:
    fake_daemon.isolation = WEAKER
    result = cli(*command.split())
    assert (result.code, result.err.count(WARNING)) == (0, 1), result.err
    fake_daemon.isolation = IsolationView("bwrap", "private", {}, "", "")
    assert "warning" not in cli(*command.split()).err


@pytest.mark.parametrize("command", ["up -d", "service install"])
def test_a_start_waits_for_the_admission_to_warn(
    cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    fake_daemon.isolation = WEAKER
    joining = [TryLater("still looking for a machine", "wait")]
    get_status = fake_daemon.get_status

    def admit_later() -> StatusView:
        if joining:
            raise joining.pop()
        return get_status()

    monkeypatch.setattr(fake_daemon, "get_status", admit_later)
    assert WARNING in cli(*command.split()).err
    assert not joining


def test_status_says_it_too(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.isolation = WEAKER
    output = cli("status").out
    assert "no packages" in output
    assert "turn it on" in output


def test_doctor_warns_about_a_loss_at_the_best_level() -> None:
    check = check_isolation(replace(WEAKER, level="bwrap", refused={}))
    assert (check.level, check.value, check.fix) == ("warn", "bwrap: no packages", "turn it on")


def test_a_testnet_warns_once(cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_daemon.isolation = WEAKER
    peer = Mock(socket=os.environ["COTERIE_SOCKET"], pid=os.getpid())
    monkeypatch.setattr("coterie.app.testnet.lifecycle.start", lambda *_: Mock(peers=[peer, peer]))
    monkeypatch.setattr("coterie.app.testnet.lifecycle.describe", lambda _: {})
    assert cli("testnet", "up", "--json").err.count(WARNING) == 1
