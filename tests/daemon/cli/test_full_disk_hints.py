"""The messages for a disk that is too full for the daemon to start."""

import os
import sqlite3
import sys
from pathlib import Path

import pytest

from coterie.app.data_directory import STORE_FILE
from coterie.app.detached_daemon import start_detached
from coterie.cli.admin import doctor_machine
from coterie.engine.journal.errors import convert_sqlite_error
from coterie.system.disk import DISK_FULL_HINT
from coterie_protocols.errors import UserError


@pytest.mark.parametrize("free_blocks", [10, 1000])
def test_journal_io_error_is_a_full_disk_only_without_free_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free_blocks: int
) -> None:
    disk = os.statvfs_result((4096, 4096, 4096, free_blocks, free_blocks, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_IOERR_SHMSIZE, "SQLITE_IOERR_SHMSIZE"
    (journal := tmp_path / "engine.db").touch()
    failure = convert_sqlite_error(str(journal), error)
    assert failure is not None
    assert (failure.hint == DISK_FULL_HINT) == (free_blocks == 10)


def test_doctor_suggests_disk_free_only_after_the_first_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor_machine, "FREE_WARN_BYTES", 2**80)
    assert "coterie config set data_dir" in next(doctor_machine._check_disk(tmp_path)).fix
    (tmp_path / STORE_FILE).touch()
    assert next(doctor_machine._check_disk(tmp_path)).fix == "coterie disk free 5GiB"


def test_failed_start_reports_the_error_without_the_log_before_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon = tmp_path / "daemon"
    daemon.write_text("#!/bin/sh\nprintf '[info] starting\\nerror: no space\\nhint: free some\\n'; exit 74\n")
    daemon.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(daemon))
    with pytest.raises(UserError) as raised:
        start_detached([], tmp_path / "log")
    assert raised.value.message == "the daemon failed to start:\nno space"
