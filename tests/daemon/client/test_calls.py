"""The client's own side: finding the daemon, and what it says when that fails."""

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


def answer_once(path: Path, answer: bytes) -> threading.Thread:
    """A server that reads one request, says `answer` and closes."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    listener.listen()

    def serve() -> None:
        with listener, listener.accept()[0] as connection:
            connection.recv(65536)
            connection.sendall(answer)

    thread = threading.Thread(target=serve)
    thread.start()
    return thread


def test_where_a_client_looks() -> None:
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
def test_clients_look_where_the_settings_put_the_socket(tmp_path: Path, written: str, socket: str | None) -> None:
    (tmp_path / "c.yaml").write_text(written)
    environ = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": "/run/user/7"}
    looked = list_client_sockets(None, {**environ, "COTERIE_CONFIG": str(tmp_path / "c.yaml")})
    assert looked == ((Path(socket),) if socket else ()) + list_client_sockets(None, environ)


def test_where_a_unit_of_systemd_has_its_places() -> None:
    environ = {"STATE_DIRECTORY": "/var/lib/coterie:/other", "RUNTIME_DIRECTORY": "/run/coterie"}
    assert get_default_data_dir(environ) == Path("/var/lib/coterie")
    assert get_default_socket(environ) == Path("/run/coterie/control.sock")


def test_without_a_runtime_directory_the_socket_lies_beside_the_data() -> None:
    assert get_user_socket({"XDG_STATE_HOME": "/home/a/state"}) == Path("/home/a/state/coterie/control.sock")
    assert get_user_socket({"XDG_RUNTIME_DIR": "relative"}) == Path.home() / ".local/state/coterie/control.sock"


def test_no_daemon_is_told_with_the_paths_tried(tmp_path: Path) -> None:
    with pytest.raises(DaemonNotRunning, match=r"no daemon answers on .*none\.sock") as error:
        find_client(tmp_path / "none.sock").status()
    assert error.value.exit_code == 69
    assert "coterie up" in error.value.hint


def test_where_the_machine_has_a_service_that_is_to_be_started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "coterie.service").touch()
    monkeypatch.setattr(connection, "SYSTEM_UNITS", tmp_path)
    monkeypatch.setattr(connection, "SYSTEM_SOCKET", tmp_path / "none.sock")
    with pytest.raises(DaemonNotRunning) as error:
        find_client(tmp_path / "none.sock").status()
    assert "sudo coterie service install" in error.value.hint


def test_a_socket_that_others_own_is_told_with_the_way_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(socket.socket, "connect", refuse)
    (tmp_path / "s").touch(0o600)
    with pytest.raises(DaemonNotRunning, match="no permission to speak to the daemon on") as error:
        find_client(tmp_path / "s").status()
    assert error.value.hint == "run the command as the user of the daemon, or as root"
    (tmp_path / "s").chmod(0o660)
    with pytest.raises(DaemonNotRunning) as error:
        find_client(tmp_path / "s").status()
    group = grp.getgrgid(os.getegid()).gr_name
    assert f"sudo usermod -aG {group}" in error.value.hint or "log in again" in error.value.hint


def test_a_folder_that_cannot_be_looked_into_may_have_the_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    def stat(path: Path) -> os.stat_result:
        raise PermissionError(errno.EACCES, "Permission denied") if path == SYSTEM_SOCKET else FileNotFoundError

    monkeypatch.setattr(Path, "stat", stat)
    assert find_client(None, {"XDG_RUNTIME_DIR": "/run/user/7"}).path == SYSTEM_SOCKET


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (b"", StreamEnded),
        (b"SSH-2.0-OpenSSH_9.2\r\n", StreamEnded),
        (b"HTTP/1.1 500 Oops\r\nContent-Length: 4\r\n\r\noops", RequestRejected),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 400\r\n\r\n{}", StreamEnded),
    ],
)
def test_an_answer_that_is_no_answer(tmp_path: Path, answer: bytes, error: type[Exception]) -> None:
    server = answer_once(tmp_path / "s", answer)
    with pytest.raises(error):
        Client(tmp_path / "s").status()
    server.join()


def test_a_silent_daemon_is_not_waited_for_for_ever(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        client = Client(tmp_path / "s")
        with pytest.raises(TryLater, match="did not answer"):
            client._call("GET", "/v1/status", timeout_s=0.05)


def test_where_many_connect_at_once_a_client_waits_for_its_turn(tmp_path: Path) -> None:
    answers: list[object] = []
    with socket.socket(socket.AF_UNIX) as listener, ExitStack() as crowd:
        listener.bind(str(tmp_path / "s"))
        listener.listen(0)
        for each in iter(lambda: crowd.enter_context(socket.socket(socket.AF_UNIX)), None):
            each.setblocking(False)
            if each.connect_ex(str(tmp_path / "s")) == errno.EAGAIN:
                break  # there is no place left
        asking = threading.Thread(target=lambda: answers.append(Client(tmp_path / "s").status()))
        asking.start()
        asking.join(0.2)
        assert asking.is_alive(), "it gave up"
        crowd.close()
        while not answers:
            with listener.accept()[0] as connection:
                if connection.recv(65536):
                    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
                    asking.join()
    assert answers == [{}]


def test_the_client_loads_nothing_heavy() -> None:
    heavy = ("trio", "pydantic", "httpx", "fastapi", "libp2p", "rich", "asyncio")
    code = f"import sys, coterie.client.calls.client; print([m for m in {heavy!r} if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"
