"""A client refuses a daemon that is too old, except for the commands that replace it."""

import json
import os
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from socketserver import UnixStreamServer
from threading import Thread

import pytest

from coterie.cli.main import coterie, run_command
from coterie.client.calls.client import find_client


class _Handler(BaseHTTPRequestHandler):
    """Answers like a daemon before 0.8.0, whose health has no version."""

    def respond(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.paths.append(self.path)
        documents = {
            "/v1/status": {"version": self.server.version},
            "/v1/stop": {"pid": os.getpid()},
            "/v1/members/drain": {"name": "box", "running": []},
        }
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(documents.get(self.path, {})).encode())

    do_GET = do_POST = respond


@pytest.fixture
def old_daemon(tmp_path) -> Iterator[UnixStreamServer]:
    with UnixStreamServer(str(tmp_path / "s"), _Handler) as server:
        server.version, server.paths = "0.6.0", []
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def run(daemon, command: str) -> int:
    arguments = ["--socket", daemon.server_address, *command.split()]
    return run_command(lambda: coterie.main(arguments, "coterie", standalone_mode=False), as_json=False)


@pytest.mark.parametrize("command", ["status", "invite", "peer list", "secret list"])
def test_a_command_sends_nothing_to_an_old_daemon(old_daemon, capsys, command: str) -> None:
    assert run(old_daemon, command) == 2
    error = capsys.readouterr().err
    assert "release 0.6.0, which is too old" in error
    assert "coterie down" in error
    assert old_daemon.paths == ["/v1/health", "/v1/status"]


@pytest.mark.parametrize("command", ["exec true", "output"])
def test_a_daemon_that_could_not_read_the_results_is_refused(old_daemon, capsys, command: str) -> None:
    old_daemon.version = "0.7.0"
    assert run(old_daemon, command) == 2
    assert "needs a daemon with release 0.8.0 or later" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["down", "peer drain"])
def test_an_old_daemon_can_be_replaced(old_daemon, monkeypatch, command: str) -> None:
    monkeypatch.setattr("coterie.cli.admin.up.wait_for_exit", lambda pid: None)
    assert run(old_daemon, command) == 0


@pytest.mark.parametrize("version", ["0.7.0", "0.10.1"])
def test_a_supported_daemon_is_checked_once(old_daemon, tmp_path, version: str) -> None:
    old_daemon.version = version
    client = find_client(tmp_path / "s")
    client.clock()
    client.clock()
    assert old_daemon.paths == ["/v1/health", "/v1/status", "/v1/clock", "/v1/clock"]
