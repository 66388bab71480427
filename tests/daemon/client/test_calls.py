"""Tests for how the client finds the daemon and reports connection errors."""

import errno
import grp
import os
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

from coterie.client.calls import connection
from coterie.client.calls.client import Client, DaemonNotRunning, RequestRejected, StreamEnded, find_client
from coterie.system.locations import (
    SYSTEM_SOCKET,
    get_default_data_dir,
    get_default_socket,
    get_user_socket,
    list_client_sockets,
)
from coterie_protocols.errors import TryLater


def respond_once(path: Path, response: bytes) -> threading.Thread:
    """Start a server that reads one request, sends `response` and closes the connection."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    listener.listen()

    def serve() -> None:
        with listener, listener.accept()[0] as connection:
            connection.recv(65536)
            connection.sendall(response)

    thread = threading.Thread(target=serve)
    thread.start()
    return thread


def test_socket_search_order() -> None:
    environ = {"XDG_RUNTIME_DIR": "/run/user/7", "COTERIE_SOCKET": "/tmp/mine.sock"}
    assert list_client_sockets(Path("/told"), environ) == (Path("/told"),)
    assert list_client_sockets(None, environ) == (Path("/tmp/mine.sock"),)
    del environ["COTERIE_SOCKET"]
    assert {Path("/run/user/7/coterie/control.sock"), SYSTEM_SOCKET} == set(list_client_sockets(None, environ))


@pytest.mark.parametrize(
    ("written", "socket"),
    [
        ("slots: 2\nsocket: /tmp/mine.sock\n", "/tmp/mine.sock"),
        ("socket: '/tmp/my own.sock'   # here\r\nslots: 2\r\n", "/tmp/my own.sock"),
        ("socket: null\n", None),
        ("# socket: /tmp/mine.sock\nlisten: []\n", None),
    ],
)
def test_client_uses_the_socket_from_the_settings(tmp_path: Path, written: str, socket: str | None) -> None:
    (tmp_path / "c.yaml").write_text(written)
    environ = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": "/run/user/7"}
    sockets = list_client_sockets(None, {**environ, "COTERIE_CONFIG": str(tmp_path / "c.yaml")})
    assert sockets == ((Path(socket),) if socket else ()) + list_client_sockets(None, environ)


def test_uses_the_systemd_unit_directories() -> None:
    environ = {"STATE_DIRECTORY": "/var/lib/coterie:/other", "RUNTIME_DIRECTORY": "/run/coterie"}
    assert get_default_data_dir(environ) == Path("/var/lib/coterie")
    assert get_default_socket(environ) == Path("/run/coterie/control.sock")


def test_socket_falls_back_to_the_state_directory() -> None:
    assert get_user_socket({"XDG_STATE_HOME": "/home/a/state"}) == Path("/home/a/state/coterie/control.sock")
    assert get_user_socket({"XDG_RUNTIME_DIR": "relative"}) == Path.home() / ".local/state/coterie/control.sock"


def test_missing_daemon_error_lists_the_paths_tried(tmp_path: Path) -> None:
    with pytest.raises(DaemonNotRunning, match=r"no daemon is listening on .*none\.sock") as error:
        find_client(tmp_path / "none.sock").status()
    assert error.value.exit_code == 69
    assert "coterie up" in error.value.hint


def test_missing_daemon_hint_mentions_the_system_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "coterie.service").touch()
    monkeypatch.setattr(connection, "SYSTEM_UNITS", tmp_path)
    monkeypatch.setattr(connection, "SYSTEM_SOCKET", tmp_path / "none.sock")
    with pytest.raises(DaemonNotRunning) as error:
        find_client(tmp_path / "none.sock").status()
    assert "sudo coterie service install" in error.value.hint


def test_permission_error_explains_how_to_get_access(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(socket.socket, "connect", refuse)
    (tmp_path / "s").touch(0o600)
    with pytest.raises(DaemonNotRunning, match="permission denied for the daemon's socket") as error:
        find_client(tmp_path / "s").status()
    assert error.value.hint == "run the command as the daemon's user or as root"
    (tmp_path / "s").chmod(0o660)
    with pytest.raises(DaemonNotRunning) as error:
        find_client(tmp_path / "s").status()
    group = grp.getgrgid(os.getegid()).gr_name
    assert f"sudo usermod -aG {group}" in error.value.hint or "log in again" in error.value.hint


def test_inaccessible_directory_may_contain_the_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    def stat(path: Path) -> os.stat_result:
        raise PermissionError(errno.EACCES, "Permission denied") if path == SYSTEM_SOCKET else FileNotFoundError

    monkeypatch.setattr(Path, "stat", stat)
    assert find_client(None, {"XDG_RUNTIME_DIR": "/run/user/7"}).path == SYSTEM_SOCKET


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (b"", StreamEnded),
        (b"SSH-2.0-OpenSSH_9.2\r\n", StreamEnded),
        (b"HTTP/1.1 500 Oops\r\nContent-Length: 4\r\n\r\noops", RequestRejected),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 400\r\n\r\n{}", StreamEnded),
    ],
)
def test_malformed_response_raises(tmp_path: Path, response: bytes, error: type[Exception]) -> None:
    server = respond_once(tmp_path / "s", response)
    with pytest.raises(error):
        Client(tmp_path / "s").status()
    server.join()


def test_request_times_out(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        client = Client(tmp_path / "s")
        with pytest.raises(TryLater, match="did not respond"):
            client._call("GET", "/v1/status", timeout_s=0.05)


def test_client_waits_while_the_listen_backlog_is_full(tmp_path: Path) -> None:
    responses: list[object] = []
    with socket.socket(socket.AF_UNIX) as listener, ExitStack() as connections:
        listener.bind(str(tmp_path / "s"))
        listener.listen(0)
        for filler in iter(lambda: connections.enter_context(socket.socket(socket.AF_UNIX)), None):
            filler.setblocking(False)
            if filler.connect_ex(str(tmp_path / "s")) == errno.EAGAIN:
                break  # the backlog is full
        thread = threading.Thread(target=lambda: responses.append(Client(tmp_path / "s").status()))
        thread.start()
        thread.join(0.2)
        assert thread.is_alive(), "the client did not wait"
        connections.close()
        while not responses:
            with listener.accept()[0] as connection:
                if connection.recv(65536):
                    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
                    thread.join()
    assert responses == [{}]


def test_the_client_loads_nothing_heavy() -> None:
    heavy = ("trio", "pydantic", "httpx", "fastapi", "libp2p", "rich", "asyncio")
    code = f"import sys, coterie.client.calls.client; print([m for m in {heavy!r} if m in sys.modules])"
    process = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert process.stdout.strip() == "[]"
