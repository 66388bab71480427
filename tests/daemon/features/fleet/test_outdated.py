"""`peer upgrade` must be given every member that would put the upgraded ones on hold."""

from unittest.mock import Mock

import pytest

from coterie.features.fleet import session
from coterie.features.fleet.cluster import run_first_job


def build_client(**members: dict) -> Mock:
    listed = [{"peer": name, "name": name, "state": "alive", **fields} for name, fields in members.items()]
    return Mock(members=lambda: {"members": listed})


@pytest.fixture
def upgraded(monkeypatch) -> list[str]:
    """Each host is the member of the same name."""
    names = []
    monkeypatch.setattr(session, "build_payload", Mock())
    monkeypatch.setattr(session, "Host", lambda name: Mock(destination=name, facts={"status": {"peer": name}}))
    monkeypatch.setattr(session, "upgrade_host", lambda host, *_: names.append(host.destination))
    return names


@pytest.mark.parametrize("other", [{"version": "0.6"}, {"version": "0.1", "state": "gone"}, {}])
def test_nothing_changes_unless_every_outdated_member_is_given(upgraded, other: dict, capsys) -> None:
    client = build_client(a={"version": "0.6"}, b=other)
    assert session.upgrade_hosts(client, ["a"], as_json=True) == 1
    assert "coterie peer remove b" in capsys.readouterr().out
    assert upgraded == []

    session.upgrade_hosts(client, ["a", "b"], as_json=True)
    assert upgraded == ["a", "b"]


@pytest.mark.parametrize("other", [{"version": "0.7"}, {"version": "0.6", "state": "gone", "is_temporary": True}])
def test_other_members_need_not_be_given(upgraded, other: dict) -> None:
    session.upgrade_hosts(build_client(a={"version": "0.6"}, b=other), ["a"], as_json=True)
    assert upgraded == ["a"]


def test_no_check_is_submitted_during_the_hold() -> None:
    member = {"roles": ["work"], "slots": 1, "free": 1}
    assert run_first_job(build_client(b={"version": "0.6"}), member).endswith("before the upgrade of b")
