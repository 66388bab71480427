"""Tests what a machine reports while it waits to be admitted."""

import os
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from coterie.app import pending_join
from coterie.app.init_and_join import init_coterie, join
from coterie.cli.admin import detach
from coterie.client.calls.client import RequestRejected
from coterie.node.network.report import ConnectionsReport, DialReport, Reporters, UnreachedReport
from coterie_protocols.errors import TryLater
from coterie_protocols.identity import SigningKey
from daemon.app.test_init_and_join import make_short_token


def test_inviter_is_named_wherever_it_is_among_the_contacts(tmp_path: Path) -> None:
    """The membership file sorts the contacts."""
    office, other = init_coterie(tmp_path / "founder", "office"), SigningKey(bytes(32)).peer_id
    invited = join(tmp_path / "new", make_short_token(tmp_path / "founder", office), "new", (), 1)
    invited = replace(invited, contacts={other: (), **invited.contacts})
    dials = (DialReport("/ip4/9.9.9.1/tcp/7411", False),)
    connections = ConnectionsReport((), 0, unreached=tuple(UnreachedReport(peer, dials) for peer in invited.contacts))
    network = Mock(peer_id=invited.peer, report=lambda: Reporters().report((), connections))
    troubles = pending_join._JoinHandshake(invited, frozenset()).build_view(network).verdict.troubles
    assert [trouble.what.partition(":")[0] for trouble in troubles] == [
        f"No response from the machine …{other[-8:]}",
        "No response from the inviting machine",
    ]


def test_restart_reports_a_new_daemon_that_is_not_admitted(monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = (
        RequestRejected({"detail": f"still looking {place}", "hint": "add a relay", "uptime_s": uptime_s})
        for place, uptime_s in (("here", 3600), ("there", detach.ADMISSION_TIMEOUT_S))
    )
    client = Mock(status=Mock(side_effect=[old, new]), post=lambda _: {"pid": os.getpid()})
    monkeypatch.setattr(detach, "get_client", lambda _: client)
    monkeypatch.setattr(detach, "time", Mock(monotonic=Mock(side_effect=[0.0, 1.0, 1.0, 30.0, 30.0])))
    with pytest.raises(TryLater, match="has restarted, but is still looking there") as caught:
        detach.restart_daemon(None)
    assert caught.value.hint == "add a relay"


def test_background_start_prints_the_hint_of_a_waiting_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    client = Mock(status=Mock(side_effect=RequestRejected({"detail": "still looking", "hint": "add a relay"})))
    monkeypatch.setattr(detach, "Client", Mock(return_value=client))
    monkeypatch.setattr(detach, "is_running", Mock(return_value=False))
    monkeypatch.setattr(detach, "start_detached", Mock(return_value=os.getpid()))
    monkeypatch.setattr(detach, "time", Mock(monotonic=Mock(side_effect=[0.0, 0.0, detach.ADMISSION_TIMEOUT_S])))
    (tmp_path / "coterie.yaml").write_text("")
    detach.start_in_background(tmp_path / "coterie.yaml", {"data_dir": tmp_path, "socket": tmp_path / "control.sock"})
    assert "still looking\nhint: add a relay" in capsys.readouterr().err
