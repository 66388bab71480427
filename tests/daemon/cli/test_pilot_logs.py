"""A pilot whose claim lost a race has no log, which is no error. One on an unreachable machine may have had a log."""

from unittest.mock import Mock

import pytest

from coterie.cli.runs.command_logs import WorkLogs
from coterie.cli.runs.logs import JobLogSource, print_logs
from coterie.client.calls.client import RequestRejected
from coterie.cluster.views import MapView
from coterie_protocols.errors import NotFound, TryLater
from support.view_defaults import with_defaults

PILOT = {
    "id": "command--batch (001)",
    "job": "command--batch",
    "status": "success",
    "attempt": 0,
    "log": None,
    "attempts": [{"attempt": 1, "peer": "one", "status": "lost", "superseded": True}],
}
RUN = {
    "run": "run",
    "jobs": [PILOT],
    "maps": [with_defaults(MapView, {"id": "command", "dispatcher": "command", "parts": [PILOT["id"]]})],
}


def build_client(error) -> Mock:
    client = Mock()
    client.members.return_value = {"members": [], "former": []}
    client.log.side_effect = RequestRejected({"detail": "no log", "code": error.code, "exit_code": error.exit_code})
    return client


def list_gaps(client) -> list[str]:
    logs = WorkLogs(client, RUN)
    assert not [block for _, log in logs for block in log]
    return logs.list_gaps()


def test_a_claim_that_never_started_is_no_gap(capsys) -> None:
    client = build_client(NotFound)
    print_logs(JobLogSource(client, RUN), None, None, False, False, False)
    assert client.log.called
    assert capsys.readouterr().err == ""
    assert list_gaps(client) == []


def test_the_log_of_an_unreachable_machine_is_a_gap() -> None:
    client = build_client(TryLater)
    with pytest.raises(SystemExit, match=str(TryLater.exit_code)):
        print_logs(JobLogSource(client, RUN), None, None, False, False, False)
    assert list_gaps(client) == ["messages from one are missing: no log"]
