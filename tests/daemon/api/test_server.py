"""Tests for the control server, over a real Unix socket."""

import json
import os
import socket
import stat
from collections.abc import Generator, MutableMapping
from contextlib import ExitStack
from pathlib import Path
from threading import Event

import pytest
from structlog.testing import capture_logs

from coterie.api import connections, guard, server, streams
from coterie.client.calls.client import Client, RequestRejected, StreamEnded
from coterie.cluster.requests import RerunRequest
from support.fake_daemon import OTHER, PEER, RUN, RUN_2, FakeDaemon, make_job_view, make_run_view, serve_fake_daemon

TIMEOUT_S = 60.0


@pytest.fixture(autouse=True)
def logged(caplog: pytest.LogCaptureFixture) -> Generator[list[MutableMapping[str, object]]]:
    """Capture the server's log entries and keep them off the terminal."""
    caplog.set_level("CRITICAL")
    with capture_logs() as entries:
        yield entries


@pytest.fixture
def path(fake_daemon: FakeDaemon, tmp_path: Path) -> Generator[Path]:
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        yield path


@pytest.fixture
def client(path: Path) -> Client:
    return Client(path)


def exchange(path: Path, request: bytes) -> bytes:
    """Send `request` and return everything received until the daemon closes the connection."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(path))
        connection.sendall(request)
        response = b""
        while chunk := connection.recv(65536):
            response += chunk
    return response


def send_request(
    path: Path, method: str, target: str, body: bytes = b"", *headers: str
) -> tuple[int, dict[str, str], bytes]:
    """Send one request and return the response's status, headers and body."""
    lines = [f"{method} {target} HTTP/1.1", "Host: x", "Connection: close", f"Content-Length: {len(body)}", *headers]
    head, _, content = exchange(path, "\r\n".join(lines).encode() + b"\r\n\r\n" + body).partition(b"\r\n\r\n")
    status_line, *header_lines = head.decode().split("\r\n")
    return (
        int(status_line.split()[1]),
        {k.lower(): v for k, v in (line.split(": ", 1) for line in header_lines)},
        content,
    )


def test_the_socket_is_private_and_removed_on_exit(fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert not path.exists()


def test_other_users_are_rejected_unless_a_group_is_configured(
    fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server.HttpConnection, "get_credentials", lambda _: (os.getpid(), os.geteuid() + 1))
    with (
        serve_fake_daemon(fake_daemon, tmp_path) as path,
        pytest.raises(RequestRejected, match="only the daemon's user and root"),
    ):
        Client(path).status()
    with serve_fake_daemon(fake_daemon, tmp_path, has_group=True) as path:
        assert Client(path).status()["peer"] == PEER


def test_rejects_a_client_whose_origin_is_hidden_by_proc(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "find_process_origin", lambda _: "unknown")
    monkeypatch.setattr(server.os, "geteuid", lambda: 4711)
    monkeypatch.setattr(server.HttpConnection, "get_credentials", lambda _: (1, 4711))
    with pytest.raises(RequestRejected, match="/proc hides your processes"):
        Client(path).status()


def test_a_rejected_client_that_disconnects_causes_no_error(
    fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, logged: list[MutableMapping[str, object]]
) -> None:
    disconnected = Event()
    monkeypatch.setattr(server, "find_process_origin", lambda _: "job" if disconnected.wait(TIMEOUT_S) else "elsewhere")
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(path))
            connection.sendall(b"GET /v1/status HTTP/1.1\r\n\r\n")
        disconnected.set()
        with pytest.raises(RequestRejected, match="job steps are not allowed"):
            Client(path).status()
    assert sorted(str(entry["log_level"]) for entry in logged) == ["debug", "warning", "warning"]


def test_rejected_clients_do_not_use_up_the_connections(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    count = 40
    origins = iter(["job"] * count + ["elsewhere"])
    monkeypatch.setattr(server, "find_process_origin", lambda _: next(origins))
    monkeypatch.setattr(server.ControlServer, "connections_max", count)
    with ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(socket.socket(socket.AF_UNIX)).connect(str(path))
        assert send_request(path, "GET", "/v1/health")[0] == 200


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"4"),
        (b"GET /v1/health HTTP/1.1\r\nHost: x\r\nUpgrade: h2c\r\nHTTP2-Settings: \r\n\r\n", b"200"),
    ],
)
def test_no_connection_switches_to_http2(path: Path, request_: bytes, status: bytes) -> None:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(path))
        connection.sendall(request_)
        assert connection.recv(100).startswith(b"HTTP/1.1 " + status)


def test_every_view_names_its_schema(client: Client) -> None:
    documents = [client.status(), client.members(), client.clock(), client.runs(5), client.run(RUN), client.health()]
    names = [document["schema"] for document in documents]
    assert names == [f"coterie.{name}/1" for name in ("status", "members", "clock", "runs", "run", "health")]
    assert documents[0]["peer"] == PEER
    assert [member["peer"] for member in documents[1]["members"]] == [PEER, OTHER]
    assert documents[2]["frontier"] == {PEER: [7, "bafyreihead"]}
    assert documents[3]["runs"][0]["jobs"][0]["id"] == "build"


def test_actions_reach_the_daemon(client: Client, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status="running")
    assert client.cancel("abc", "why not")["status"] == "cancelled"
    assert fake_daemon.cancelled == [(RUN, "why not")]
    assert client.rerun("abc", {"job": "build", "secrets": {"A": "b"}})["rerun_of"] == RUN
    assert fake_daemon.reruns == [(RUN, RerunRequest(job="build", secrets={"A": "b"}))]
    assert client.invite({"roles": ["work"], "uses": 3, "valid_s": 60.0})["token"] == "coterie-token"
    assert fake_daemon.invitations == [(("work",), (), 3, 60.0)]
    assert client.post("/v1/store/verify")["problems"] == []
    assert client.post("/v1/stop") == {"schema": "coterie.stopping/1", "pid": os.getpid()}
    client.health()
    assert fake_daemon.stop_count == 1


def test_a_submission_uses_the_uploaded_source_and_deletes_the_upload(
    client: Client, fake_daemon: FakeDaemon, tmp_path: Path
) -> None:
    tar = tmp_path / "tree.tar"
    tar.write_bytes(os.urandom(300_000))
    name = client.upload(tar)
    submitted = client.submit(
        {"file": "ci.yml", "text": "on: push", "source": name, "inputs": {"a": "b"}, "priority": 1}
    )
    assert submitted["run"] == RUN
    assert fake_daemon.sources == [tar.read_bytes()]
    assert (fake_daemon.submitted[0].inputs, fake_daemon.submitted[0].priority) == ({"a": "b"}, 1.0)
    assert list((tmp_path / "incoming").iterdir()) == []
    with pytest.raises(RequestRejected, match=r"uploaded source '\w+' not found"):
        client.submit({"file": "ci.yml", "text": "on: push", "source": name})


def test_a_daemon_that_cannot_find_sources_gets_an_upload(
    client: Client, fake_daemon: FakeDaemon, tmp_path: Path
) -> None:
    (tmp_path / "tree.tar").write_bytes(b"tree")
    client.submit({"file": "ci.yml", "text": "on: push", **client.send_source(tmp_path / "tree.tar")})
    assert fake_daemon.sources == [b"tree"]


def test_an_oversized_source_tree_is_rejected_and_removed(fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    with serve_fake_daemon(fake_daemon, tmp_path, source_bytes_max=100_000) as path:
        tar = tmp_path / "tree.tar"
        tar.write_bytes(bytes(5_000_000))
        with pytest.raises(RequestRejected, match="exceeds 100000 bytes") as raised:
            Client(path).upload(tar)
        assert raised.value.problem["status"] == 413
        assert Client(path).health()["status"] == "ok"
    assert list((tmp_path / "incoming").iterdir()) == []


def test_errors_are_problem_documents(path: Path, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN_2] = make_run_view(RUN_2)
    fake_daemon.admin = False
    for method, target, body, status, code, exit_code in (
        ("GET", "/v1/workflows/zz", b"", 404, "not-found", 5),
        ("GET", "/v1/workflows/abc", b"", 404, "not-found", 5),
        ("POST", "/v1/invites", b"{}", 403, "not-allowed", 4),
        ("GET", "/v1/workflows?limit=0", b"", 422, "bad-request", 2),
        ("POST", "/v1/invites", b'{"uses": 0}', 422, "bad-request", 2),
        ("POST", "/v1/invites", b'{"unknown": 0}', 422, "bad-request", 2),
        ("POST", "/v1/workflows", b"{", 422, "bad-request", 2),
        ("GET", "/nowhere", b"", 404, "bad-request", 2),
        ("DELETE", "/v1/status", b"", 405, "bad-request", 2),
        ("PUT", "/v1/sources", b"x" * 100_000, 405, "bad-request", 2),
    ):
        actual_status, headers, content = send_request(path, method, target, body, "Content-Type: application/json")
        problem = json.loads(content)
        assert (actual_status, headers["content-type"]) == (status, "application/problem+json"), target
        assert (problem["status"], problem["code"], problem["exit_code"]) == (status, code, exit_code), target
        assert problem["schema"] == "coterie.problem/1"
        assert problem["type"] == f"urn:coterie:problem:{code}"
        assert problem["title"]
        assert problem["detail"]


def test_an_internal_error_is_logged_but_not_exposed_to_the_client(
    client: Client, fake_daemon: FakeDaemon, logged: list[MutableMapping[str, object]]
) -> None:
    fake_daemon.broken = True
    with pytest.raises(RequestRejected) as raised:
        client.status()
    assert raised.value.problem["status"] == 500
    assert raised.value.exit_code == 70
    assert "on purpose" not in json.dumps(raised.value.problem)
    assert [(entry["event"], str(entry["exc_info"])) for entry in logged] == [("request failed", "a bug, on purpose")]
    assert client.health()["status"] == "ok"


@pytest.mark.slow
def test_openapi_describes_the_routes(path: Path) -> None:
    _, _, content = send_request(path, "GET", "/v1/openapi.json")
    document = json.loads(content)
    assert {"/v1/status", "/v1/events", "/v1/workflows/{run}/logs/{job}", "/metrics"} <= set(document["paths"])
    properties = document["components"]["schemas"]["RunView"]["properties"]
    assert properties["schema"]["const"] == "coterie.run/1"


def test_metrics_are_prometheus_text(path: Path) -> None:
    status, headers, content = send_request(path, "GET", "/metrics")
    assert status == 200
    assert headers["content-type"].startswith("text/plain")
    assert b"# HELP" in content


@pytest.mark.parametrize(
    "garbage",
    [
        b"\x16\x03\x01\x02\x00\x01\x00" * 10,
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /v1/status HTTP/1.1\r\n" + b"X-Long: " + b"y" * 100_000 + b"\r\n\r\n",
        b"POST /v1/stop HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
        b"GET /\xff\xfe HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 64,
        b"GET /v1/status HTTP/1.1\r\nHost: x\r\nUpgrade: h2c\r\nHTTP2-Settings: x\r\nConnection: upgrade\r\n\r\n\xff",
        b"GET /v1/events HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: x\r\n\r\n",
    ],
)
def test_a_malformed_request_affects_only_its_connection(path: Path, client: Client, garbage: bytes) -> None:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(path))
        try:
            connection.sendall(garbage)
            connection.shutdown(socket.SHUT_WR)
            while connection.recv(65536):
                pass
        except (ConnectionResetError, BrokenPipeError):
            pass
    assert client.health()["status"] == "ok"


def test_an_oversized_body_is_rejected(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guard, "BODY_BYTES_MAX", 1000)
    status, _, content = send_request(path, "POST", "/v1/workflows", b" " * 5000)
    assert (status, json.loads(content)["code"]) == (413, "bad-request")


def test_an_incomplete_body_times_out(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guard, "BODY_TIMEOUT_S", 0.05)
    request = b"POST /v1/stop HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 10\r\n\r\n{"
    assert b"408" in exchange(path, request).split(b"\r\n")[0]


def test_an_idle_connection_is_closed(fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "IDLE_TIMEOUT_S", 0.05)
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        assert exchange(path, b"GET /v1/sta") == b""


def test_connections_over_the_limit_are_closed(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server.ControlServer, "connections_max", 1)
    with socket.socket(socket.AF_UNIX) as first:
        first.settimeout(TIMEOUT_S)
        first.connect(str(path))
        first.sendall(b"GET /v1/health HTTP/1.1\r\nHost: x\r\n\r\n")
        assert first.recv(100).startswith(b"HTTP/1.1 200")
        with socket.socket(socket.AF_UNIX) as second:
            second.settimeout(TIMEOUT_S)
            second.connect(str(path))
            assert second.recv(100) == b""


def test_the_name_of_a_job_can_have_a_line_feed(fake_daemon: FakeDaemon, path: Path) -> None:
    fake_daemon.job_logs["a\nb"] = b"text"
    assert b"".join(Client(path).log(RUN, "a\nb", 1, follow=False)) == b"text"


def test_a_stalled_client_does_not_block_shutdown(fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    fake_daemon.job_logs["big"] = bytes(8_000_000)
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        stuck = socket.socket(socket.AF_UNIX)
        stuck.settimeout(TIMEOUT_S)
        stuck.connect(str(path))
        stuck.sendall(f"GET /v1/workflows/{RUN}/logs/big HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        assert stuck.recv(10)
        Client(path).health()
    stuck.close()


def test_a_client_that_stops_reading_is_dropped(
    fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "SEND_TIMEOUT_S", 0.05)
    fake_daemon.job_logs["big"] = bytes(8_000_000)
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        chunks = Client(path).log(RUN, "big", None, False)
        next(chunks)
        while fake_daemon.log_reader_count:  # The stream is not read during this loop.
            Client(path).health()
        with pytest.raises(StreamEnded):
            b"".join(chunks)


def test_the_event_stream_starts_with_the_current_state(client: Client, fake_daemon: FakeDaemon) -> None:
    events = client.events()
    assert next(events) == ("coterie", client.status())
    fake_daemon.update_run(make_run_view(status="running"))
    name, document = next(events)
    assert (name, document["run"], document["status"]) == ("run", RUN, "running")
    fake_daemon.notify(None)
    assert next(events)[0] == "coterie"
    events.close()


def test_the_event_stream_can_be_filtered_by_run(client: Client, fake_daemon: FakeDaemon) -> None:
    events = client.events("abc")
    assert next(events)[1]["status"] == "success"
    fake_daemon.update_run(make_run_view(RUN_2, "running"))
    fake_daemon.notify(None)
    fake_daemon.update_run(make_run_view(RUN, "failure"))
    assert next(events)[1]["status"] == "failure"
    with pytest.raises(RequestRejected, match="no run begins"):
        next(client.events("zz"))


def test_the_client_raises_when_the_daemon_ends_a_stream(fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    with serve_fake_daemon(fake_daemon, tmp_path) as path:
        events = Client(path).events()
        next(events)
    with pytest.raises(StreamEnded):
        next(events)


def test_an_idle_event_stream_sends_heartbeats(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "HEARTBEAT_S", 0.02)
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(path))
        connection.sendall(b"GET /v1/events HTTP/1.1\r\nHost: x\r\n\r\n")
        received = b""
        while received.count(b": still here") < 2:
            received += connection.recv(4096)
    assert b"content-type: text/event-stream" in received


def test_disconnecting_from_an_event_stream_removes_the_listener(client: Client, fake_daemon: FakeDaemon) -> None:
    events = client.events()
    next(events)
    assert fake_daemon.listener_count == 1
    events.close()
    while fake_daemon.listener_count:  # The daemon detects the disconnect asynchronously.
        client.health()


def test_reads_a_log_from_an_offset(client: Client) -> None:
    assert b"".join(client.log(RUN, "build", None, False)).endswith(b"hello\n")
    assert b"".join(client.log(RUN, "build", None, False, offset=25)) == b"hello\n"
    with pytest.raises(RequestRejected, match="offset"):
        list(client.log(RUN, "build", None, False, offset=2**45))
    with pytest.raises(RequestRejected, match="no job"):
        list(client.log(RUN, "other", None, False))


def test_job_names_may_contain_special_characters(client: Client, fake_daemon: FakeDaemon) -> None:
    name = "test (a/b, 100%, ünï?&#)"
    fake_daemon.job_logs[name] = b"found\n"
    assert list(client.log(RUN, name, None, False)) == [b"found\n"]


def test_logs_are_followed_to_their_end(client: Client, fake_daemon: FakeDaemon) -> None:
    chunks = client.log(RUN, "build", None, True)
    assert next(chunks).endswith(b"hello\n")
    fake_daemon.append_log("build", b"more\n")
    assert next(chunks) == b"more\n"
    fake_daemon.append_log("build", b"last\n", finished=True)
    assert list(chunks) == [b"last\n"]


def test_a_log_stream_fails_when_its_peer_goes_offline(client: Client, fake_daemon: FakeDaemon) -> None:
    fake_daemon.logs_fail_after = 0
    with pytest.raises(RequestRejected, match="can't be reached") as raised:
        list(client.log(RUN, "build", None, True))
    assert (raised.value.exit_code, raised.value.problem["status"]) == (75, 503)
    fake_daemon.logs_fail_after = 1
    with pytest.raises(StreamEnded):
        list(client.log(RUN, "build", None, True))


def test_an_empty_log_returns_an_empty_response(path: Path, fake_daemon: FakeDaemon) -> None:
    fake_daemon.job_logs["silent"] = b""
    status, headers, _ = send_request(path, "GET", f"/v1/workflows/{RUN}/logs/silent")
    assert (status, headers["content-type"]) == (200, "text/plain; charset=utf-8")


def test_disconnecting_from_a_followed_log_releases_the_reader(client: Client, fake_daemon: FakeDaemon) -> None:
    chunks = client.log(RUN, "build", None, True)
    next(chunks)
    chunks.close()
    while fake_daemon.log_reader_count:
        client.health()


def test_a_run_with_many_jobs_is_not_truncated(client: Client, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = make_run_view(jobs=tuple(make_job_view(f"test ({number})") for number in range(512)))
    assert len(client.run(RUN)["jobs"]) == 512


def test_stream_responses_have_no_content_length() -> None:
    response = streams.StreamResponse(lambda: FakeDaemon().open_log(RUN, "x", None, 0, False), "text/plain")
    assert "content-length" not in response.headers
