"""Tests the table that `coterie peer list` shows on a terminal."""

from coterie.cli.cluster.member_tables import print_overview
from coterie.cluster.members.views import MemberView
from support.view_defaults import with_defaults


def make_member(name: str, state: str, **changes) -> dict:
    member = {"name": name, "peer": name, "state": state, "roles": ["work"], "labels": ["linux", "containers"]}
    return with_defaults(MemberView, member | {"slots": 2, "free": 2, "connected": True, "seen_s": None} | changes)


def test_a_machine_that_has_not_returned_since_a_restart_is_offline(capsys) -> None:
    away = make_member("gamma", "unknown", labels=["linux"], seen_s=60)
    new = make_member("delta", "unknown", labels=["linux"])
    print_overview([make_member("own", "self"), away, new, make_member("beta", "alive")])
    rows = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert rows == [
        "NAME STATE NOTE",
        "own idle this machine",
        "beta idle",
        "delta never seen",
        "gamma offline last seen 1 min ago",
    ]
