"""Tests atomic file writes, and that files from a newer version are rejected and left untouched."""

import errno
import json
import os
import sqlite3
import stat
from collections.abc import Callable
from contextlib import closing
from importlib.metadata import version
from pathlib import Path

import pytest

from coterie.app.data_directory import IDENTITY_FILE, MEMBERSHIP_FILE, read_membership
from coterie.app.init_and_join import init_coterie
from coterie.app.local.store.directories import RUN_FILE
from coterie.app.local.store.run_file import load_run
from coterie.cluster.secrets.value_store import ValueStores
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.forge.repositories.watch_list import WatchList
from coterie.node.network.identity_file import load_identity
from coterie.node.store.sqlite import SqliteStore
from coterie.system.disk import DiskFailed, make_private_dir, record_version, write_file_durably
from coterie_protocols.encoding import decode_value_untrusted, encode
from coterie_protocols.errors import UserError


def test_a_file_is_written_with_its_mode(tmp_path: Path) -> None:
    write_file_durably(tmp_path / "f", b"one")
    write_file_durably(tmp_path / "f", b"two", mode=0o640)
    assert (tmp_path / "f").read_bytes() == b"two"
    assert stat.S_IMODE((tmp_path / "f").stat().st_mode) == 0o640
    assert os.listdir(tmp_path) == ["f"]


@pytest.mark.parametrize("call", ["fsync", "replace"])
def test_disk_failure_keeps_the_old_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str) -> None:
    write_file_durably(tmp_path / "f", b"old")

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, call, full)
    with pytest.raises(DiskFailed, match="the disk is full"):
        write_file_durably(tmp_path / "f", b"new")
    assert (tmp_path / "f").read_bytes() == b"old"
    assert os.listdir(tmp_path) == ["f"]


def test_leftover_temporary_file_is_overwritten(tmp_path: Path) -> None:
    (tmp_path / f".f.{os.getpid()}").write_bytes(b"half of something longer")
    write_file_durably(tmp_path / "f", b"new")
    assert (tmp_path / "f").read_bytes() == b"new"
    assert os.listdir(tmp_path) == ["f"]


def test_new_directory_is_private_and_existing_one_is_unchanged(tmp_path: Path) -> None:
    make_private_dir(tmp_path / "a" / "b")
    assert stat.S_IMODE((tmp_path / "a" / "b").stat().st_mode) == 0o700
    (tmp_path / "a").chmod(0o755)
    make_private_dir(tmp_path / "a")
    assert stat.S_IMODE((tmp_path / "a").stat().st_mode) == 0o755


@pytest.mark.parametrize("below", ["", "deeper"])
def test_reports_a_file_in_place_of_a_directory(tmp_path: Path, below: str) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(UserError, match="file"):
        make_private_dir(tmp_path / "file" / below)


CURRENT_VERSION = version("coterie")


def create_newer_database(path: Path, make: Callable[[Path], object]) -> None:
    """Create a database whose schema version is one ahead."""
    store = make(path)
    store.close()
    with closing(sqlite3.connect(path)) as database:
        (schema_version,) = database.execute("PRAGMA user_version").fetchone()
        database.execute(f"PRAGMA user_version = {schema_version + 1}")


def make_newer_store(directory: Path) -> object:
    create_newer_database(directory / "coterie.db", SqliteStore)
    return lambda: SqliteStore(directory / "coterie.db")


def make_newer_journal(directory: Path) -> object:
    create_newer_database(directory / "engine.db", SqliteJournal)
    return lambda: SqliteJournal(directory / "engine.db")


def make_newer_secrets(directory: Path) -> object:
    (directory / "secrets.json").write_text(json.dumps({"format": "coterie.secrets/3", "values": []}))
    return lambda: ValueStores.in_directory(directory, lambda: 0)


def make_newer_variables(directory: Path) -> object:
    (directory / "variables.json").write_text(json.dumps({"format": "coterie.variables/3"}))
    return lambda: ValueStores.in_directory(directory, lambda: 0)


def make_newer_watch_list(directory: Path) -> object:
    (directory / "repositories.json").write_text(json.dumps({"format": "coterie.repositories/2", "watched": []}))
    return lambda: WatchList(directory / "repositories.json")


def make_newer_membership(directory: Path) -> object:
    init_coterie(directory, "home")
    path = directory / MEMBERSHIP_FILE
    path.write_bytes(encode({**decode_value_untrusted(path.read_bytes(), 10**6), "format": "coterie.founding/2"}))
    return lambda: read_membership(directory, load_identity(directory / IDENTITY_FILE))


def make_newer_local_run(directory: Path) -> object:
    (directory / RUN_FILE).write_text(json.dumps({"schema": "coterie.local-run/2", "run": "1", "request": {}}) + "\n")
    return lambda: load_run(directory)


@pytest.mark.parametrize(
    "newer",
    [
        make_newer_store,
        make_newer_journal,
        make_newer_secrets,
        make_newer_variables,
        make_newer_watch_list,
        make_newer_membership,
        make_newer_local_run,
    ],
)
def test_newer_format_error_names_both_versions_and_a_fix(
    newer: Callable[[Path], Callable[[], object]], tmp_path: Path
) -> None:
    read = newer(tmp_path)
    (tmp_path / "version").write_text("9.8.7\n")
    before = {path: path.read_bytes() for path in tmp_path.iterdir() if path.suffix != ".lock"}
    with pytest.raises(UserError) as caught:
        read()
    assert "was written by coterie 9.8.7 in format " in caught.value.message
    assert f"; coterie {CURRENT_VERSION} supports up to format " in caught.value.message
    assert "reinstall coterie 9.8.7" in caught.value.hint
    assert {path: path.read_bytes() for path in before} == before


def test_record_version_overwrites_the_previous_version(tmp_path: Path) -> None:
    (tmp_path / "version").write_text("0.0.1\n")
    record_version(tmp_path)
    assert (tmp_path / "version").read_text() == f"{CURRENT_VERSION}\n"


@pytest.mark.parametrize("noted", [None, "", "\x1b[31mred\n", CURRENT_VERSION])
def test_error_is_generic_without_a_different_recorded_version(tmp_path: Path, noted: str | None) -> None:
    read = make_newer_secrets(tmp_path)
    if noted is not None:
        (tmp_path / "version").write_text(noted)
    with pytest.raises(UserError, match="written by a newer coterie in format 3"):
        read()
