"""`coterie github status`: who looks after repositories, and what is in the way."""

from collections.abc import Generator
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster.triggers.polling_views import RunnerQueueView
from support.cli_runner import Cli, open_cli
from support.fake_daemon import OTHER, FakeDaemon, serve_fake_daemon
from support.fake_triggers import DISCOVERY, FakeTriggers


@pytest.fixture
def double() -> FakeTriggers:
    return FakeTriggers()


@pytest.fixture
def cli(
    double: FakeTriggers, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, double), capsys, monkeypatch) as call:
        yield call


def test_the_one_that_looks_tells_its_limits_and_what_is_due(cli: Cli) -> None:
    shown = cli("github", "status")
    assert shown.lines[0].split("  ")[0] == "OWNER"
    assert shown.lines[1].startswith("github.com/acme  this machine     in ")
    assert shown.lines[1].rstrip().endswith("4990 of 5000")
    assert "nightly.yml in " in shown.lines[4]
    assert shown.lines[-1] == "deliveries: 3 taken at 127.0.0.1:8099, 1 refused"
    assert cli("github", "status", "--json").json()["schema"] == "coterie.github/1"


def test_problems_are_told(cli: Cli, double: FakeTriggers) -> None:
    owner = replace(DISCOVERY.owners[0], problem="401 Bad credentials")
    double.discovery = replace(DISCOVERY, owners=(owner,), repositories=(), webhook=None, allow=())
    told = cli("github", "status")
    assert told.lines[-1].endswith("401 Bad credentials")
    assert "`allow` in the setting `policy` names no repository" in told.err


def test_the_others_name_who_looks(cli: Cli, double: FakeTriggers) -> None:
    elsewhere = replace(DISCOVERY.owners[0], member=OTHER, is_here=False, next_at=None, looked_at=None, limits=())
    double.discovery = replace(
        DISCOVERY, owners=(elsewhere, replace(elsewhere, member="")), repositories=(), webhook=None
    )
    assert [line.split()[1] for line in cli("github", "status").lines[1:]] == ["beta", "nobody"]
    double.discovery = replace(double.discovery, owners=())
    assert "no owners are named here" in cli("github", "status").err


def test_runs_that_could_not_be_reported_are_named(cli: Cli, double: FakeTriggers) -> None:
    double.discovery = replace(DISCOVERY, unreported={"bafyreigh2akiscaildc": "403 lacks a right"})
    assert cli("github", "status").lines[-1].split(maxsplit=1) == ["bafyreigh2ak", "403 lacks a right"]


def test_the_queues_that_get_runners_stand_beside_it(cli: Cli, double: FakeTriggers) -> None:
    here = RunnerQueueView("github.com/acme", "coterie", "me", True, 0.5, 3, 8, 0, 2, "")
    unread = replace(here, silent_s=245.0, problem="the server is away", is_unread=True)
    other = RunnerQueueView("github.com/acme/app", "gpu", OTHER)
    double.discovery = replace(DISCOVERY, owners=(), repositories=(), webhook=None, runner_queues=(here, unread, other))
    told = cli("github", "status")
    assert "no owners" not in told.err
    lines = [line.split("  ") for line in told.lines if line]
    assert [[cell.strip() for cell in line if cell] for line in lines[1:]] == [
        ["github.com/acme (coterie)", "this machine", "3", "2", "8"],
        ["github.com/acme (coterie)", "this machine", "3", "2", "8", "not read for 4 min; the server is away"],
        ["github.com/acme/app (gpu)", "beta"],
    ]
