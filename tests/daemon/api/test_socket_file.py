"""Tests who may use the control socket."""

import grp
import os
import socket
import stat
import struct
from pathlib import Path

import pytest

from coterie.api.socket_file import open_control_socket, parse_credentials
from coterie_protocols.errors import UserError


def test_it_listens_with_mode_0600_in_a_private_directory(tmp_path: Path) -> None:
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


def test_a_living_daemon_keeps_its_socket(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    with open_control_socket(path):
        with pytest.raises(UserError, match="another daemon listens"), open_control_socket(path):
            pass
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))


def test_what_is_no_socket_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "control.sock"
    path.write_text("precious")
    with pytest.raises(UserError, match="no socket"), open_control_socket(path):
        pass
    assert path.read_text() == "precious"


def test_a_path_that_is_too_long_is_told_with_its_length(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="the system allows 107"), open_control_socket(tmp_path / ("x" * 120)):
        pass


def test_a_place_that_cannot_be_is_told(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with (
        pytest.raises(UserError, match="cannot make the control socket"),
        open_control_socket(tmp_path / "file" / "sock"),
    ):
        pass


def test_credentials_name_the_process_and_the_user() -> None:
    assert parse_credentials(struct.pack("3i", 1, os.geteuid(), 3)) == (1, os.geteuid())


def test_a_group_may_use_the_socket_where_one_is_named(tmp_path: Path) -> None:
    path, own = tmp_path / "run" / "control.sock", grp.getgrgid(os.getegid())
    with open_control_socket(path, own.gr_name):
        assert stat.S_IMODE(path.stat().st_mode) == 0o660
        assert path.stat().st_gid == own.gr_gid
        assert stat.S_IMODE(path.parent.stat().st_mode) == 0o755


def test_a_group_that_is_not_there_is_told(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="there is no group nobodies"), open_control_socket(tmp_path / "s", "nobodies"):
        pass
    assert not (tmp_path / "s").exists()
