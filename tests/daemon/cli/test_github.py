"""Tests for `coterie github status`, which shows who polls repositories and any problems."""

from collections.abc import Generator
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster.triggers.polling_views import RunnerQueueView
from support.cli_runner import Cli, open_cli
from support.fake_daemon import OTHER, FakeDaemon, serve_fake_daemon
from support.fake_triggers import DISCOVERY, FakeTriggers


@pytest.fixture
def triggers() -> FakeTriggers:
    return FakeTriggers()


@pytest.fixture
def cli(
    triggers: FakeTriggers, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, triggers), capsys, monkeypatch) as call:
        yield call


def test_polling_member_shows_rate_limits_and_schedules(cli: Cli) -> None:
    result = cli("github", "status")
    assert result.lines[0].split("  ")[0] == "OWNER"
    assert result.lines[1].startswith("github.com/acme  this machine  in ")
    assert result.lines[1].rstrip().endswith("4990 of 5000")
    assert "nightly.yml in " in result.lines[4]
    assert result.lines[-1] == "webhook deliveries: 3 accepted at 127.0.0.1:8099, 1 rejected"
    assert cli("github", "status", "--json").json()["schema"] == "coterie.github/1"


def test_schedule_without_a_next_time_is_not_shown_as_due(cli: Cli, triggers: FakeTriggers) -> None:
    repository = DISCOVERY.repositories[0]
    schedule = replace(repository.schedules[0], next_at=None)
    triggers.discovery = replace(DISCOVERY, repositories=(replace(repository, schedules=(schedule,)),))
    assert cli("github", "status").lines[4].endswith("nightly.yml (no upcoming run)")


def test_shows_problems(cli: Cli, triggers: FakeTriggers) -> None:
    owner = replace(DISCOVERY.owners[0], problem="401 Bad credentials")
    triggers.discovery = replace(DISCOVERY, owners=(owner,), repositories=(), webhook=None, allow=())
    result = cli("github", "status")
    assert result.lines[-1].endswith("401 Bad credentials")
    assert "`allow` in the `policy` setting lists no repositories" in result.err


def test_other_members_name_the_polling_member(cli: Cli, triggers: FakeTriggers) -> None:
    elsewhere = replace(DISCOVERY.owners[0], member=OTHER, is_here=False, next_at=None, looked_at=None, limits=())
    triggers.discovery = replace(
        DISCOVERY, owners=(elsewhere, replace(elsewhere, member="")), repositories=(), webhook=None
    )
    assert [line.split()[1] for line in cli("github", "status").lines[1:]] == ["beta", "none"]
    triggers.discovery = replace(triggers.discovery, owners=())
    assert "no owners are configured" in cli("github", "status").err


def test_lists_runs_whose_status_could_not_be_reported(cli: Cli, triggers: FakeTriggers) -> None:
    triggers.discovery = replace(DISCOVERY, unreported={"bafyreigh2akiscaildc": "403 lacks a right"})
    assert cli("github", "status").lines[-1].split(maxsplit=1) == ["bafyreigh2ak", "403 lacks a right"]


def test_lists_runner_queues(cli: Cli, triggers: FakeTriggers) -> None:
    local = RunnerQueueView("github.com/acme", "coterie", "me", True, 0.5, 3, 8, 0, 2, "")
    unread = replace(local, silent_s=245.0, problem="the server is away", is_unread=True)
    other = RunnerQueueView("github.com/acme/app", "gpu", OTHER)
    triggers.discovery = replace(
        DISCOVERY, owners=(), repositories=(), webhook=None, runner_queues=(local, unread, other)
    )
    result = cli("github", "status")
    assert "no owners" not in result.err
    lines = [line.split("  ") for line in result.lines if line]
    assert [[cell.strip() for cell in line if cell] for line in lines[1:]] == [
        ["github.com/acme (coterie)", "this machine", "3", "2", "8"],
        ["github.com/acme (coterie)", "this machine", "3", "2", "8", "not read for 4 min; the server is away"],
        ["github.com/acme/app (gpu)", "beta"],
    ]
