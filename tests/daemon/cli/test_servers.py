"""What `invite`, `join` and `peer role` say about servers and voters."""

import os
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import click
import pytest

from coterie.app.init_and_join import init_coterie_with_recovery_key
from coterie.cli.cluster.servers import warn_about_voters
from coterie.client.calls.client import Client
from coterie.cluster.members.voters import VoterView
from coterie_protocols.clock.ops import SERVER_LABEL
from support.cli_runner import Cli, open_cli
from support.fake_daemon import RUN, FakeDaemon, serve_fake_daemon
from support.fake_membership import PEER, FakeMembership

DESK = VoterView(PEER, "desk", reachable=True)


@pytest.fixture
def daemon() -> FakeDaemon:
    return FakeDaemon()


@pytest.fixture
def membership() -> FakeMembership:
    membership = FakeMembership()
    membership.voters = replace(membership.voters, servers=(DESK,))
    return membership


@pytest.fixture
def cli(
    daemon: FakeDaemon,
    membership: FakeMembership,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Cli]:
    with open_cli(serve_fake_daemon(daemon, tmp_path, membership=membership), capsys, monkeypatch) as call:
        yield call


def test_invite_mentions_servers_and_says_what_they_survive(
    cli: Cli, daemon: FakeDaemon, membership: FakeMembership
) -> None:
    assert "coterie invite --server" in cli("invite").err
    result = cli("invite", "--server", "--label", "gpu")
    assert daemon.invitations[-1][:3] == (("submit", "work"), ("gpu", SERVER_LABEL), 1)
    assert "deployments wait while the first is down" in result.err
    assert "coterie voters set desk NAME" in result.err
    membership.voters = replace(membership.voters, servers=(DESK, DESK))
    assert "becomes a voter automatically" in cli("invite", "--server").err


def test_making_a_server_offers_to_make_it_the_voter(
    cli: Cli, membership: FakeMembership, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = cli("peer", "role", "desk", "server")
    assert "deployments wait while that server is down" in result.err
    assert "coterie voters set desk" in result.err
    assert [call[0] for call in membership.calls] == ["role"]
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(click, "confirm", lambda *_, **__: True)
    assert "the servers are the voters" in cli("peer", "role", "desk", "server").err
    assert membership.calls[-1] == ("voters", (PEER,), False)


def test_a_new_machine_warns_once_it_knows_the_others(
    cli: Cli, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    status = daemon.get_status()
    statuses = iter((status, replace(status, is_synced=True, voters_warning="laptops vote", voters_fix="name desk")))
    monkeypatch.setattr(daemon, "get_status", lambda: next(statuses))
    assert warn_about_voters(Client(Path(os.environ["COTERIE_SOCKET"])))
    assert capsys.readouterr().err == "warning: laptops vote\nhint: name desk\n"


@pytest.mark.parametrize("has_battery", [True, False])
def test_join_without_a_daemon_warns_on_a_laptop(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_battery: bool
) -> None:
    monkeypatch.setattr("coterie.cli.cluster.init.is_portable", lambda: has_battery)
    _, token = init_coterie_with_recovery_key(tmp_path / "founder", "team")
    result = cli("join", token, "--yes", "--data-dir", str(tmp_path / "laptop"))
    assert (result.code, "coterie voters set" in result.err) == (0, has_battery)


def test_approve_says_that_the_deployment_waits_for_a_quorum(cli: Cli, daemon: FakeDaemon) -> None:
    note = "waiting for a quorum: deploy will start when the voters return"
    daemon.run_views[RUN] = replace(daemon.run_views[RUN], finality_note=note, missing_voters=(PEER,))
    assert note in cli("approve", RUN).err
