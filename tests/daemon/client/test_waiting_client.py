"""A `WaitingClient` against a scripted server, which breaks off its responses and goes away."""

import socket
import threading
from contextlib import closing
from pathlib import Path

import pytest

from coterie.client.calls import waiting_client
from coterie.client.calls.client import Client, DaemonNotRunning, RequestRejected, StreamEnded
from coterie.client.calls.waiting_client import WaitingClient
from coterie_protocols.errors import UserError


def respond(body: bytes, size: int | None = None, status: int = 200) -> bytes:
    return b"HTTP/1.1 %d OK\r\nContent-Length: %d\r\n\r\n%s" % (status, size or len(body), body)


HEALTHY = respond(b"{}")
AWAY = b""
BUSY = respond(b'{"detail": "no peer has it", "exit_code": 75}', status=503)


class Daemon:
    """Gives each connection the next response, and then stops listening."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.requests: list[str] = []
        self.notices: list[str] = []
        self.client = WaitingClient(Client(path), self.notices.append)

    def serve(self, *responses: bytes) -> None:
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(str(self.path))
        listener.listen()

        def run() -> None:
            with listener:
                for response in responses:
                    with closing(listener.accept()[0]) as connection:
                        self.requests.append(connection.recv(65536).split()[1].decode())
                        connection.sendall(response)

        threading.Thread(target=run, daemon=True).start()


@pytest.fixture
def daemon(tmp_path, monkeypatch) -> Daemon:
    monkeypatch.setattr(waiting_client, "PROBE_INTERVAL_S", 0.001)
    return Daemon(tmp_path / "s")


def test_a_truncated_body_is_an_error(daemon) -> None:
    daemon.serve(respond(b"abc", 6))
    with pytest.raises(StreamEnded):
        Client(daemon.path).get_bytes("/page", 30, {})


def test_a_download_continues_with_one_notice(daemon) -> None:
    daemon.serve(respond(b"abc", 6), AWAY, AWAY, HEALTHY, BUSY, respond(b"abcdef"))
    assert b"".join(daemon.client.artifact("run", "name")) == b"abcdef"
    assert len(daemon.notices) == 1
    assert daemon.client.away_since is None


@pytest.mark.parametrize("other", [b"abXdef", b"abX", b"ab"])
def test_two_versions_of_a_download_are_not_joined(daemon, other: bytes) -> None:
    daemon.serve(respond(b"abc", 6), AWAY, HEALTHY, respond(other))
    with pytest.raises(UserError, match="has changed"):
        list(daemon.client.artifact("run", "name"))


def test_a_page_starts_over(daemon) -> None:
    daemon.serve(respond(b"old", 6), AWAY, HEALTHY, respond(b"new page"))
    assert daemon.client.get_bytes("/page", 30, {}) == b"new page"


def test_a_log_continues_at_its_offset(daemon) -> None:
    daemon.serve(respond(b"abc", 6), AWAY, HEALTHY, respond(b"def"))
    assert b"".join(daemon.client.log("run", "job", 1, follow=True)) == b"abcdef"
    assert "offset=3" in daemon.requests[-1]


def test_a_daemon_that_answers_is_not_waited_for(daemon) -> None:
    daemon.serve(AWAY, HEALTHY, AWAY, HEALTHY, BUSY)
    with pytest.raises(StreamEnded, match="closed the connection"):
        daemon.client.run("run")
    with pytest.raises(RequestRejected):
        daemon.client.run("run")
    assert daemon.notices == []


def test_a_submission_is_not_repeated(daemon) -> None:
    daemon.serve(AWAY, HEALTHY, HEALTHY)
    with pytest.raises(StreamEnded):
        daemon.client.submit({})
    assert daemon.requests == ["/v1/workflows"]


def test_the_wait_has_a_limit(daemon, monkeypatch) -> None:
    monkeypatch.setattr(waiting_client, "RESTART_WAIT_S_MAX", 0.05)
    for _ in range(2):
        with pytest.raises(StreamEnded, match="has not returned"):
            daemon.client.run("run")
    assert len(daemon.notices) == 1
    with pytest.raises(DaemonNotRunning):
        daemon.client.cancel("run", "it was interrupted")
