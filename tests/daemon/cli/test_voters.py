"""`coterie voters`."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.client.calls.client import Client
from coterie.cluster.members.views import MemberView
from coterie.cluster.members.voters import VotersView, VoterView
from support.cli_runner import Cli, open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.fake_membership import PEER, FakeMembership
from support.view_defaults import with_defaults


@pytest.fixture
def membership() -> FakeMembership:
    return FakeMembership()


@pytest.fixture
def cli(
    membership: FakeMembership, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, membership=membership), capsys, monkeypatch) as call:
        yield call


def test_list_explains_a_missing_quorum(cli: Cli, membership: FakeMembership) -> None:
    desk, laptop = VoterView(PEER, "desk", reachable=False), VoterView(PEER, "laptop", reachable=True)
    membership.voters = VotersView((desk, laptop), False, True, "desk", (laptop,), ("attic",))
    result = cli("voters", "list")
    assert [line.split()[::2] for line in result.out.splitlines()[1:]] == [
        ["desk", "unreachable"],
        ["laptop", "reachable"],
    ]
    for text in ("no quorum", "desk appointed", "change to laptop"):
        assert text in result.err


def test_list_explains_why_a_reachable_majority_is_no_quorum(cli: Cli, membership: FakeMembership) -> None:
    names = ("attic", "desk", "laptop")
    voters = tuple(VoterView(name, name, reachable=name != "attic", restored=name == "desk") for name in names)
    membership.voters = VotersView(voters, has_quorum=False, named=False)
    message = cli("voters", "list").err
    assert "desk was restored or lost its database, so its vote does not count yet" in message
    assert message.count("was restored") == 1


def test_only_a_forced_change_needs_confirmation(cli: Cli, membership: FakeMembership) -> None:
    assert cli("voters", "set", "desk", "laptop").code == 0
    assert "--yes" in cli("voters", "reset", "--force").err
    assert cli("voters", "reset", "--force", "--yes").code == 0
    assert membership.calls == [("voters", ("desk", "laptop"), False), ("voters", (), True)]


def test_recovery_does_not_ask_to_start_a_voter_that_was_removed(
    cli: Cli, membership: FakeMembership, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = with_defaults(MemberView, {"name": "desk", "peer": PEER, "roles": ["admin", "work"], "state": "self"})
    monkeypatch.setattr(Client, "members", lambda _: {"members": [member]})
    membership.voters = VotersView((VoterView("attic", "attic", reachable=False),), has_quorum=False, named=False)
    output = cli("recovery", "status").out
    assert "Start the other machines" not in output
    assert "replaced automatically" in output
