"""Tests that only one daemon can use a data directory at a time."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.app.data_directory import instance_lock
from coterie_protocols.errors import UserError

HOLD_LOCK_SCRIPT = """
import sys, pathlib
from coterie.app.data_directory import instance_lock
with instance_lock(pathlib.Path(sys.argv[1])):
    print("held", flush=True)
    sys.stdin.read()
"""


def test_error_names_the_lock_holder(tmp_path: Path) -> None:
    with instance_lock(tmp_path), pytest.raises(UserError) as caught, instance_lock(tmp_path):
        pytest.fail("the lock was acquired twice")
    assert caught.value.message == f"another daemon is using {tmp_path} (pid {os.getpid()})"
    assert caught.value.hint


def test_lock_is_released_on_exit(tmp_path: Path) -> None:
    for _ in range(2):
        with instance_lock(tmp_path):
            pass


def test_creates_the_directory(tmp_path: Path) -> None:
    with instance_lock(tmp_path / "new"):
        assert (tmp_path / "new" / "lock").read_text() == f"{os.getpid()}\n"


def test_lock_is_released_when_the_holder_dies(tmp_path: Path) -> None:
    holder = subprocess.Popen(
        [sys.executable, "-c", HOLD_LOCK_SCRIPT, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "held\n"
        with pytest.raises(UserError, match=f"pid {holder.pid}"), instance_lock(tmp_path):
            pass
        holder.kill()
        holder.wait(10)
        with instance_lock(tmp_path):
            pass


def test_lock_file_with_garbage_can_be_locked(tmp_path: Path) -> None:
    (tmp_path / "lock").write_bytes(b"\xff\x00" * 100)
    with instance_lock(tmp_path):
        assert (tmp_path / "lock").read_text() == f"{os.getpid()}\n"
