"""Tests backup and restore. A restore either completes or leaves the existing data untouched."""

import gzip
import json
import os
import sqlite3
import tarfile
from collections.abc import Callable
from contextlib import closing
from io import BytesIO
from pathlib import Path

import pytest

from coterie.app.backup.contents import EXCLUDED_NAMES, require_user_daemon, restore_settings
from coterie.app.backup.create import write_backup
from coterie.app.backup.restore import BadArchive, read_manifest, restore_backup
from coterie.app.data_directory import instance_lock
from coterie.app.init_and_join import init_coterie
from coterie.cluster.secrets.value_store import ValueStores
from coterie.node.store.blobs import BlobStore
from coterie.node.store.sqlite import SqliteStore
from coterie.settings.settings_file import SettingsFile, read_settings_file
from coterie_protocols.errors import UserError

NOW = "2026-12-22T12:00:00.000Z"
BLOB = "blobs/aa/bafkreib2knv4sxi4vzzpbfy5mldehucip34rryj743yrrs4r6j2w7rvnde"


def make_data_dir(directory: Path, name: str = "office") -> Path:
    """Create the data directory of a daemon that has run before."""
    membership = init_coterie(directory, name)
    with closing(SqliteStore(directory / "coterie.db")) as store:
        store.append(membership.events)
        store.set_metadata("name", name)
    ValueStores.in_directory(directory, lambda: 0).secrets.set("TOKEN", "", "hunter2")
    for path in (BLOB, "logs/run/a-1.log", "executions/logs/ex/step.1.log"):
        (directory / path).parent.mkdir(parents=True)
        (directory / path).write_text(path)
    return directory


def back_up(data_dir: Path, archive: Path, with_files: bool = True) -> Path:
    write_backup(data_dir, SettingsFile(Path("/nonexistent")), archive, with_files, NOW)
    return archive


def read_files(directory: Path) -> dict[str, bytes]:
    return {
        str(path.relative_to(directory)): path.read_bytes()
        for path in directory.rglob("*")
        if path.is_file() and path.name not in ("lock", ".gitignore")
    }


def test_restores_all_persistent_files_with_owner_only_permissions(tmp_path: Path) -> None:
    source, target = make_data_dir(tmp_path / "here"), tmp_path / "there"
    before = read_files(source)
    for name in EXCLUDED_NAMES:
        if "/" not in name and name not in ("lock", ".gitignore"):
            (source / name).write_text("of this moment")
    archive = back_up(source, tmp_path / "a.tar.gz")
    assert archive.stat().st_mode & 0o777 == 0o600
    restored = restore_backup(archive, target, replace=False)
    assert (restored.manifest.coterie_name, restored.is_new_machine) == ("office", True)
    after = read_files(target)
    databases = {name for name in before if name.endswith(".db")}
    assert set(after) == set(before)
    assert {name: after[name] for name in set(after) - databases} == {
        name: before[name] for name in set(before) - databases
    }
    with closing(SqliteStore(target / "coterie.db")) as store:
        assert (store.count(), store.get_metadata("name"), store.quick_check()) == (1, "office", ())
    assert {path.stat().st_mode & 0o077 for path in target.rglob("*")} == {0}
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.tar.gz", "here", "there"]


def test_backup_of_a_running_daemon_contains_committed_data(tmp_path: Path) -> None:
    source = make_data_dir(tmp_path / "here")
    with closing(SqliteStore(source / "coterie.db")) as store, instance_lock(source):
        store.set_metadata("late", "only in the write-ahead log")
        archive = back_up(source, tmp_path / "a.tar.gz")
        store.set_metadata("later", "too late")
    restore_backup(archive, tmp_path / "there", replace=False)
    with closing(SqliteStore(tmp_path / "there/coterie.db")) as store:
        assert (store.get_metadata("late"), store.get_metadata("later")) == ("only in the write-ahead log", None)


def test_restores_compressed_blobs(tmp_path: Path) -> None:
    source = make_data_dir(tmp_path / "here")
    with closing(BlobStore(source / "blobs", 10**6)) as blobs:
        cid = blobs.put(b"a line of a log\n" * 1000)
        assert blobs.compress(next(blob for blob in blobs.list_blobs() if blob.cid == cid))
        archive = back_up(source, tmp_path / "a.tar.gz")
    restore_backup(archive, tmp_path / "there", replace=False)
    with closing(BlobStore(tmp_path / "there/blobs", 10**6)) as blobs:
        assert blobs.read_bytes(cid) == b"a line of a log\n" * 1000


def test_backup_without_files_keeps_existing_files(tmp_path: Path) -> None:
    source = make_data_dir(tmp_path / "here")
    archive = back_up(source, tmp_path / "a.tar.gz", with_files=False)
    with tarfile.open(archive) as tar:
        assert not [name for name in tar.getnames() if name.count("/") > 1]
    (source / "secrets.json").unlink()
    (source / "variables.json").write_text("newer than the backup")
    assert not restore_backup(archive, source, replace=True).is_new_machine
    assert (source / BLOB).read_text() == BLOB
    assert ValueStores.in_directory(source, lambda: 0).secrets.get_values() == {"": {"TOKEN": "hunter2"}}
    assert not (source / "variables.json").exists()


def test_replaces_another_coterie_only_on_request(tmp_path: Path) -> None:
    archive = back_up(make_data_dir(tmp_path / "here"), tmp_path / "a.tar.gz")
    target = make_data_dir(tmp_path / "there", "lab")
    before = read_files(target)
    with pytest.raises(UserError, match="already belongs to a coterie"):
        restore_backup(archive, target, replace=False)
    with instance_lock(target), pytest.raises(UserError, match="another daemon is using"):
        restore_backup(archive, target, replace=True)
    assert read_files(target) == before
    restore_backup(archive, target, replace=True)
    assert (target / "identity.key").read_bytes() == (tmp_path / "here/identity.key").read_bytes()
    assert sorted(read_files(target)) == sorted(read_files(tmp_path / "here"))


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can restore for another user")
def test_files_restored_by_root_belong_to_the_directory_owner(tmp_path: Path) -> None:
    archive = back_up(make_data_dir(tmp_path / "here"), tmp_path / "a.tar.gz")
    target = tmp_path / "there"
    target.mkdir(mode=0o700)
    os.chown(target, 12345, 54321)
    restore_backup(archive, target, replace=False)
    owners = {(path.stat().st_uid, path.stat().st_gid) for path in target.rglob("*")}
    assert (target / "lock").exists()
    assert owners == {(12345, 54321)}


def modify_archive(change: Callable[[tarfile.TarFile], None]) -> Callable[[bytes], bytes]:
    """Return a function that applies `change` to a valid archive."""

    def rewrite(data: bytes) -> bytes:
        buffer = BytesIO(gzip.decompress(data))
        with tarfile.open(fileobj=buffer, mode="a:") as tar:
            change(tar)
        return gzip.compress(buffer.getvalue())

    return rewrite


def add_entry(name: str, kind: bytes = tarfile.REGTYPE, target: str = "") -> Callable[[bytes], bytes]:
    entry = tarfile.TarInfo(name)
    entry.type, entry.linkname = kind, target
    return modify_archive(lambda tar: tar.addfile(entry))


DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "empty": lambda data: b"",
    "text": lambda data: b"no archive\n",
    "cut": lambda data: data[: len(data) // 2],
    "cut at the end": lambda data: data[:-4],
    "one bit": lambda data: data[:-5] + bytes([data[-5] ^ 1]) + data[-4:],
    "a path upwards": add_entry("data/../../outside"),
    "an absolute path": add_entry("/tmp/outside"),
    "another directory": add_entry("outside"),
    "a link": add_entry("data/link", tarfile.SYMTYPE, "/etc"),
    "a hard link": add_entry("data/link", tarfile.LNKTYPE, "data/identity.key"),
    "a pipe": add_entry("data/pipe", tarfile.FIFOTYPE),
    "a tar of something else": lambda data: gzip.compress(bytes(10240)),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_invalid_archive_changes_nothing(tmp_path: Path, damage: str) -> None:
    archive = back_up(make_data_dir(tmp_path / "here"), tmp_path / "a.tar.gz")
    target = make_data_dir(tmp_path / "there", "lab")
    before = read_files(target)
    archive.write_bytes(DAMAGES[damage](archive.read_bytes()))
    with pytest.raises(BadArchive, match=r"a\.tar\.gz is corrupt or is not a coterie backup: \S"):
        restore_backup(archive, target, replace=True)
    assert read_files(target) == before
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.tar.gz", "here", "there"]


def test_rejects_duplicate_archive_entries(tmp_path: Path) -> None:
    archive = back_up(make_data_dir(tmp_path / "here"), tmp_path / "a.tar.gz")
    archive.write_bytes(add_entry("data/identity.key")(archive.read_bytes()))
    with pytest.raises(BadArchive, match=r"duplicate entry 'identity\.key'"):
        restore_backup(archive, tmp_path / "there", replace=False)
    assert read_files(tmp_path / "there") == {}


def test_rejects_a_newer_format_before_replacing_anything(tmp_path: Path) -> None:
    source, target = make_data_dir(tmp_path / "here"), make_data_dir(tmp_path / "there", "lab")
    before = read_files(target)
    (source / "version").write_text("9.8.7\n")
    with closing(sqlite3.connect(source / "coterie.db")) as database:
        database.execute("PRAGMA user_version = 99")
    archive = back_up(source, tmp_path / "a.tar.gz")
    with pytest.raises(UserError, match=r"coterie\.db was written by coterie 9\.8\.7 in format 99"):
        restore_backup(archive, target, replace=True)
    assert read_files(target) == before

    document = json.dumps({"format": "coterie.backup/2"}).encode()
    with tarfile.open(archive, "w:gz") as tar:
        entry = tarfile.TarInfo("backup.json")
        entry.size = len(document)
        tar.addfile(entry, BytesIO(document))
    with pytest.raises(UserError, match=r"written by a newer coterie in format 2"):
        read_manifest(archive)


def test_backup_requires_a_valid_destination_and_a_coterie(tmp_path: Path) -> None:
    source = make_data_dir(tmp_path / "here")
    for archive, message in {
        source / "a.tar.gz": "is inside the data directory",
        tmp_path: "is a directory",
        tmp_path / "none" / "a.tar.gz": "directory .* does not exist",
    }.items():
        with pytest.raises(UserError, match=message):
            back_up(source, archive)
    with pytest.raises(UserError, match="does not belong to a coterie"):
        back_up(tmp_path / "none", tmp_path / "a.tar.gz")


def test_restores_settings_and_keeps_the_previous_file(tmp_path: Path) -> None:
    path = tmp_path / "etc" / "coterie.yaml"
    assert restore_settings(b"slots: 3\n", path) == f"wrote {path}"
    assert restore_settings(b"slots: 3\n", path) == ""
    assert restore_settings(b"slots: 4\n", path).endswith(f"is now {path}.old")
    assert (path.read_text(), Path(f"{path}.old").read_text()) == ("slots: 4\n", "slots: 3\n")
    source = make_data_dir(tmp_path / "here")
    write_backup(source, read_settings_file(path), tmp_path / "a.tar.gz", with_files=False, created_at=NOW)
    assert restore_backup(tmp_path / "a.tar.gz", tmp_path / "there", replace=False).settings == b"slots: 4\n"


def test_user_without_a_daemon_is_pointed_to_the_system_daemon(tmp_path: Path) -> None:
    system_dir, user_dir = make_data_dir(tmp_path / "machines"), tmp_path / "own"
    with pytest.raises(UserError, match="own does not belong to a coterie") as caught:
        require_user_daemon(user_dir, system_dir)
    assert "sudo" in caught.value.hint
    require_user_daemon(system_dir, system_dir)
    require_user_daemon(make_data_dir(user_dir), system_dir)


def test_backup_of_a_relative_data_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    make_data_dir(tmp_path / "here")
    monkeypatch.chdir(tmp_path)
    archive = back_up(Path("here"), Path("a.tar.gz"))
    assert restore_backup(archive, Path("there"), replace=False).manifest.coterie_name == "office"
