"""`coterie peer remove`, `peer role`, `peer heir` and `leave`."""

import io
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.cli import options
from coterie.cli.cluster import drain
from coterie.cluster.members.views import HeldTaskView
from support.cli_runner import Cli, open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.fake_membership import FakeMembership


@pytest.fixture
def membership() -> FakeMembership:
    return FakeMembership()


@pytest.fixture
def cli(
    membership: FakeMembership,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, membership=membership), capsys, monkeypatch) as call:
        yield call


def test_remove_lists_the_secrets_to_rotate(cli: Cli, membership: FakeMembership) -> None:
    result = cli("peer", "remove", "laptop", "--since", "abc", "--reason", "stolen", "--yes")
    assert result.code == 0, result.err
    assert membership.calls == [("remove", "laptop", "abc", "stolen")]
    assert result.out.splitlines() == ["DEPLOY_KEY (environment prod), set on alpha", "TOKEN, set on alpha, beta"]
    assert "removed laptop" in result.err
    assert "rotate them" in result.err
    assert "the secrets of 2 runs that this machine cannot decrypt" in result.err
    assert "the shared secrets that those runs received" in result.err


def test_replace_prints_a_token_and_the_secrets_to_rotate(cli: Cli, membership: FakeMembership) -> None:
    result = cli("peer", "replace", "laptop", "--yes")
    assert result.out == "coterie2Word\n"
    assert ("coterie join -d TOKEN" in result.err, "DEPLOY_KEY (environment prod)" in result.err) == (True, True)
    assert membership.calls == [("remove", "laptop", "", "")]


def test_replace_says_how_to_restore_the_role_vouch(cli: Cli) -> None:
    cli("peer", "role", "laptop", "vouch", "work")
    assert "coterie peer role laptop vouch work" in cli("peer", "replace", "laptop", "--yes").err


def test_removal_requires_confirmation(cli: Cli, membership: FakeMembership, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(""))
    for command in (("peer", "remove", "laptop"), ("leave",)):
        result = cli(*command)
        assert (result.code, "--yes" in result.err) == (2, True)
    assert membership.calls == []


def test_sets_roles_and_a_successor(cli: Cli, membership: FakeMembership) -> None:
    result = cli("peer", "role", "laptop", "admin", "work")
    assert "laptop now has the roles admin, work" in result.err
    assert "cannot grant the right to invite" in result.err
    assert "is now the next-ranking admin after this machine" in cli("peer", "heir", "laptop").err
    assert cli("peer", "role", "laptop", "king").code == 2
    assert [call[0] for call in membership.calls] == ["role", "heir"]


def test_daemon_stops_after_responding_to_leave(cli: Cli, membership: FakeMembership) -> None:
    result = cli("leave", "--reason", "sold", "--yes")
    assert "this machine has left home; its data is still in /var/lib/coterie" in result.err
    assert result.out == "the token: coterie add\n"
    assert membership.calls == [("leave", "sold")]
    assert membership.has_left.wait(10)


@pytest.mark.parametrize(
    ("command", "schema"),
    [
        ("peer remove laptop --yes", "removal"),
        ("peer role laptop work", "roles"),
        ("peer heir laptop", "heir"),
        ("recovery new", "recovery"),
        ("peer drain", "drain"),
    ],
)
def test_json(cli: Cli, command: str, schema: str) -> None:
    assert cli(*command.split(), "--json").json()["schema"] == f"coterie.{schema}/1"


def test_drain_lists_running_tasks_and_waits_for_them(
    cli: Cli, membership: FakeMembership, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drain, "POLL_INTERVAL_S", 0.0)
    membership.held_tasks = [HeldTaskView("47qrdlgfe6putx4solk72pycww", "ci.yml", "test")]
    result = cli("peer", "drain", "--keep")
    assert result.err.splitlines() == [
        "laptop is draining",
        "laptop is still running:",
        "  ci.yml  test  47qrdlgfe6pu",
        "laptop has no running tasks",
    ]
    assert "is accepting work again" in cli("peer", "drain", "desk", "--end").err
    assert membership.calls == [("drain", "", True, True), ("drain", "desk", False, False)]
    assert cli("peer", "drain", "--end", "--keep").code == 2


def test_commands_print_daemon_warnings(cli: Cli, membership: FakeMembership) -> None:
    membership.warning_text = "another machine has the key of this one: kopie \x1b[2J im Büro"
    options._warn.cache_clear()
    result = cli("peer", "role", "laptop", "work")
    assert "warning: another machine has the key of this one: kopie" in result.err
    assert ("im Büro" in result.err, "\x1b[2J" in result.err) == (True, False)
    options._warn.cache_clear()
    assert "warning" not in cli("peer", "role", "laptop", "work", "--json").err


def test_a_drain_need_not_wait(cli: Cli, membership: FakeMembership) -> None:
    membership.held_tasks = [HeldTaskView("47qrdlgfe6putx4solk72pycww", "ci.yml", "test")]
    document = cli("peer", "drain", "desk", "--no-wait", "--json").json()
    assert [task["workflow"] for task in document["running"]] == ["ci.yml"]


def test_a_recovery_key_goes_to_standard_output_alone(cli: Cli) -> None:
    result = cli("recovery", "new")
    assert (result.out, "store it safely" in result.err) == ("coterie2Word\n", True)


def test_an_unknown_member(cli: Cli) -> None:
    result = cli("peer", "remove", "moon", "--yes")
    assert (result.code, "coterie peer list" in result.err) == (5, True)
