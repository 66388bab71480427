"""Tests that a run's number means the run that the screens show with it."""

from functools import partial
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.client.calls.connection import RequestRejected
from support.cli_runner import run_command
from support.daemon_with_history import OFFLINE_SETTINGS
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess, kill_on_exit

pytestmark = pytest.mark.daemons

BODY = "on: push\njobs: {a: {runs-on: linux, steps: [{run: 'false'}]}}"
FILES = {"ci.yml": f"name: CI\n{BODY}", "docs.yml": f"name: Build docs\n{BODY}"}


@pytest.fixture
def daemon(tmp_path: Path):
    """A daemon without slots, whose runs stay queued."""
    init_coterie(tmp_path / "data", "home")
    with kill_on_exit(daemon := DaemonProcess(tmp_path / "data", settings={**OFFLINE_SETTINGS, "slots": 0})):
        daemon.start().wait_until_ready()
        yield daemon


@pytest.fixture
def cli(daemon: DaemonProcess, tmp_path: Path, capsys, monkeypatch):
    for name in ("shop", "blog"):
        WorkTree.create(tmp_path / name).commit({**FILES, f"{name}/file": ""})
    WorkTree(tmp_path / "shop").git("remote", "add", "origin", "git@git.example.org:Acme/Shop.git")
    monkeypatch.setenv("COTERIE_SOCKET", str(daemon.socket))
    monkeypatch.setenv("COTERIE_ISOLATION", "host")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path / "shop")
    return partial(run_command, capsys)


def get_run(cli, *command: str) -> str:
    result = cli(*command, "--json")
    assert result.code == 0, result.out + result.err
    return result.json()["run"]


def test_a_number_selects_one_run_of_the_current_repository(cli, daemon, tmp_path, monkeypatch) -> None:
    first, second, docs = [get_run(cli, "submit", file) for file in ("ci.yml", "ci.yml", "docs.yml")]
    for name in ("2", "#2", "CI #2", " ci #2 "):
        assert get_run(cli, "status", name) == second
    assert get_run(cli, "status", "Build docs #1") == docs

    ambiguous = cli("cancel", "1")
    assert ambiguous.code == 5
    assert first[:12] in ambiguous.err
    assert docs[:12] in ambiguous.err

    monkeypatch.chdir(tmp_path / "blog/blog")
    assert cli("cancel", "2").code == 5
    other = get_run(cli, "submit", "../ci.yml")
    assert get_run(cli, "status", "1") == other

    monkeypatch.chdir(tmp_path)
    assert "ambiguous" in cli("cancel", "CI #1").err
    assert "cancelled CI #2 of git.example.org/acme/shop" in cli("cancel", "2").err
    assert [run["run"] for run in daemon.client.runs(10)["runs"] if run["status"] != "queued"] == [second]

    rerun = get_run(cli, "rerun", "2")
    assert get_run(cli, "status", "2") == rerun
    assert get_run(cli, "status", "CI #2 (attempt 1)") == second
    assert get_run(cli, "explain", "CI #2") == rerun
    assert "no poller has recorded" in cli("explain", "#2").err

    with pytest.raises(RequestRejected, match="number, not its ID"):
        daemon.client.cancel("2", "")


def test_local_runs_have_numbers_too(cli, daemon) -> None:
    local = cli("run", "ci.yml", "--json").json()["run"]
    assert get_run(cli, "status", "1") == local
    assert cli("status", local[:5]).code == 5
    assert "is a local run" in cli("cancel", "1").err
    get_run(cli, "submit", "ci.yml")
    assert "ambiguous" in cli("cancel", "1").err
    assert cli("run", "--resume", "CI #1", "--json").json()["run"] == local
    daemon.stop()
    assert get_run(cli, "status", "#1") == local
