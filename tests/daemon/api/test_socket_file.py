"""Tests for the creation and permissions of the control socket file."""

import grp
import os
import socket
import stat
import struct
from pathlib import Path

import pytest

from coterie.api.socket_file import open_control_socket, parse_credentials
from coterie_protocols.errors import UserError


def test_listens_with_mode_0600_in_a_private_directory(tmp_path: Path) -> None:
    path = tmp_path / "run" / "control.sock"
    with open_control_socket(path):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))
    assert not path.exists()


def test_a_socket_left_by_a_dead_daemon_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
        dead.listen()
    with open_control_socket(path), socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))


def test_the_socket_of_a_running_daemon_is_not_replaced(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    with open_control_socket(path):
        with pytest.raises(UserError, match="another daemon is listening"), open_control_socket(path):
            pass
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))


def test_a_regular_file_is_not_replaced(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    path.write_text("precious")
    with pytest.raises(UserError, match="is not a socket"), open_control_socket(path):
        pass
    assert path.read_text() == "precious"


def test_an_overlong_path_error_states_the_limit(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="the system limit is 107"), open_control_socket(tmp_path / ("x" * 120)):
        pass


def test_reports_a_path_that_cannot_be_created(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with (
        pytest.raises(UserError, match="cannot create the control socket"),
        open_control_socket(tmp_path / "file" / "sock"),
    ):
        pass


def test_parses_the_pid_and_uid_from_credentials() -> None:
    assert parse_credentials(struct.pack("3i", 1, os.geteuid(), 3)) == (1, os.geteuid())


def test_a_configured_group_can_use_the_socket(tmp_path: Path) -> None:
    path, group = tmp_path / "run" / "control.sock", grp.getgrgid(os.getegid())
    with open_control_socket(path, group.gr_name):
        assert stat.S_IMODE(path.stat().st_mode) == 0o660
        assert path.stat().st_gid == group.gr_gid
        assert stat.S_IMODE(path.parent.stat().st_mode) == 0o755


def test_reports_an_unknown_group(tmp_path: Path) -> None:
    with (
        pytest.raises(UserError, match="the group nobodies does not exist"),
        open_control_socket(tmp_path / "s", "nobodies"),
    ):
        pass
    assert not (tmp_path / "s").exists()
