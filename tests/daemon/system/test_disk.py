"""Small files are whole or not there, and an older version changes nothing that a newer one left, but says who did."""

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
from coterie.cluster.secrets.value_store import ValueStores
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.forge.repositories.watch_list import WatchList
from coterie.local.store.directories import RUN_FILE
from coterie.local.store.run_file import load_run
from coterie.network.identity_file import load_identity
from coterie.store.sqlite import SqliteStore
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
def test_a_disk_that_fails_leaves_the_old_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str) -> None:
    write_file_durably(tmp_path / "f", b"old")

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, call, full)
    with pytest.raises(DiskFailed, match="the disk is full"):
        write_file_durably(tmp_path / "f", b"new")
    assert (tmp_path / "f").read_bytes() == b"old"
    assert os.listdir(tmp_path) == ["f"]


def test_what_a_crash_left_beside_is_no_obstacle(tmp_path: Path) -> None:
    (tmp_path / f".f.{os.getpid()}").write_bytes(b"half of something longer")
    write_file_durably(tmp_path / "f", b"new")
    assert (tmp_path / "f").read_bytes() == b"new"
    assert os.listdir(tmp_path) == ["f"]


def test_a_directory_is_made_private_and_one_that_exists_is_left_alone(tmp_path: Path) -> None:
    make_private_dir(tmp_path / "a" / "b")
    assert stat.S_IMODE((tmp_path / "a" / "b").stat().st_mode) == 0o700
    (tmp_path / "a").chmod(0o755)
    make_private_dir(tmp_path / "a")
    assert stat.S_IMODE((tmp_path / "a").stat().st_mode) == 0o755


@pytest.mark.parametrize("below", ["", "deeper"])
def test_a_file_in_the_place_of_a_directory_is_told(tmp_path: Path, below: str) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(UserError, match="file"):
        make_private_dir(tmp_path / "file" / below)


HERE = version("coterie")


def raised(path: Path, make: Callable[[Path], object]) -> None:
    """A database as a version with one more migration leaves it."""
    made = make(path)
    made.close()
    with closing(sqlite3.connect(path)) as database:
        (now,) = database.execute("PRAGMA user_version").fetchone()
        database.execute(f"PRAGMA user_version = {now + 1}")


def newer_store(folder: Path) -> object:
    raised(folder / "coterie.db", SqliteStore)
    return lambda: SqliteStore(folder / "coterie.db")


def newer_journal(folder: Path) -> object:
    raised(folder / "engine.db", SqliteJournal)
    return lambda: SqliteJournal(folder / "engine.db")


def newer_secrets(folder: Path) -> object:
    (folder / "secrets.json").write_text(json.dumps({"format": "coterie.secrets/3", "values": []}))
    return lambda: ValueStores.in_directory(folder, lambda: 0)


def newer_variables(folder: Path) -> object:
    (folder / "variables.json").write_text(json.dumps({"format": "coterie.variables/3"}))
    return lambda: ValueStores.in_directory(folder, lambda: 0)


def newer_watch_list(folder: Path) -> object:
    (folder / "repositories.json").write_text(json.dumps({"format": "coterie.repositories/2", "watched": []}))
    return lambda: WatchList(folder / "repositories.json")


def newer_founding(folder: Path) -> object:
    init_coterie(folder, "home")
    path = folder / MEMBERSHIP_FILE
    path.write_bytes(encode({**decode_value_untrusted(path.read_bytes(), 10**6), "format": "coterie.founding/2"}))
    return lambda: read_membership(folder, load_identity(folder / IDENTITY_FILE))


def newer_local_run(folder: Path) -> object:
    (folder / RUN_FILE).write_text(json.dumps({"schema": "coterie.local-run/2", "run": "1", "request": {}}) + "\n")
    return lambda: load_run(folder)


@pytest.mark.parametrize(
    "newer",
    [
        newer_store,
        newer_journal,
        newer_secrets,
        newer_variables,
        newer_watch_list,
        newer_founding,
        newer_local_run,
    ],
)
def test_each_store_of_a_newer_version_is_refused_with_both_versions_and_a_way_out(
    newer: Callable[[Path], Callable[[], object]], tmp_path: Path
) -> None:
    read = newer(tmp_path)
    (tmp_path / "version").write_text("9.8.7\n")
    before = {path: path.read_bytes() for path in tmp_path.iterdir() if path.suffix != ".lock"}
    with pytest.raises(UserError) as caught:
        read()
    assert "was written by coterie 9.8.7 in format " in caught.value.message
    assert f"this coterie {HERE} knows format " in caught.value.message
    assert "install coterie 9.8.7 again" in caught.value.hint
    assert {path: path.read_bytes() for path in before} == before


def test_a_daemon_notes_its_version_where_another_was(tmp_path: Path) -> None:
    (tmp_path / "version").write_text("0.0.1\n")
    record_version(tmp_path)
    assert (tmp_path / "version").read_text() == f"{HERE}\n"


@pytest.mark.parametrize("noted", [None, "", "\x1b[31mred\n", HERE])
def test_without_another_version_on_record_the_writer_is_a_newer_coterie(tmp_path: Path, noted: str | None) -> None:
    read = newer_secrets(tmp_path)
    if noted is not None:
        (tmp_path / "version").write_text(noted)
    with pytest.raises(UserError, match="written by a newer coterie in format 3"):
        read()
