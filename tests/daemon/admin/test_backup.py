"""A backup comes back whole, or nothing of what was there is touched."""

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

from coterie.admin.backup.contents import EXCLUDED_NAMES, require_user_daemon, restore_settings
from coterie.admin.backup.create import write_backup
from coterie.admin.backup.restore import BadArchive, read_manifest, restore_backup
from coterie.app.data_directory import instance_lock
from coterie.app.init_and_join import init_coterie
from coterie.cluster.secrets.value_store import ValueStores
from coterie.settings.settings_file import SettingsFile, read_settings_file
from coterie.store.blobs import BlobStore
from coterie.store.sqlite import SqliteStore
from coterie_protocols.errors import UserError

NOW = "2026-12-22T12:00:00.000Z"
BLOB = "blobs/aa/bafkreib2knv4sxi4vzzpbfy5mldehucip34rryj743yrrs4r6j2w7rvnde"


def machine(folder: Path, name: str = "office") -> Path:
    """The data directory of a daemon that has run."""
    founding = init_coterie(folder, name)
    with closing(SqliteStore(folder / "coterie.db")) as store:
        store.append(founding.events)
        store.set_metadata("name", name)
    ValueStores.in_directory(folder, lambda: 0).secrets.set("TOKEN", "", "hunter2")
    for path in (BLOB, "logs/run/a-1.log", "executions/logs/ex/step.1.log"):
        (folder / path).parent.mkdir(parents=True)
        (folder / path).write_text(path)
    return folder


def back_up(data_dir: Path, archive: Path, with_files: bool = True) -> Path:
    write_backup(data_dir, SettingsFile(Path("/nonexistent")), archive, with_files, NOW)
    return archive


def content(folder: Path) -> dict[str, bytes]:
    return {
        str(path.relative_to(folder)): path.read_bytes()
        for path in folder.rglob("*")
        if path.is_file() and path.name != "lock"
    }


def test_all_that_cannot_be_made_again_comes_back_for_its_owner_alone(tmp_path: Path) -> None:
    here, there = machine(tmp_path / "here"), tmp_path / "there"
    before = content(here)
    for name in EXCLUDED_NAMES:
        if "/" not in name and name != "lock":
            (here / name).write_text("of this moment")
    archive = back_up(here, tmp_path / "a.tar.gz")
    assert archive.stat().st_mode & 0o777 == 0o600
    restored = restore_backup(archive, there, replace=False)
    assert (restored.manifest.coterie_name, restored.is_new_machine) == ("office", True)
    after = content(there)
    databases = {name for name in before if name.endswith(".db")}
    assert set(after) == set(before)
    assert {name: after[name] for name in set(after) - databases} == {
        name: before[name] for name in set(before) - databases
    }
    with closing(SqliteStore(there / "coterie.db")) as store:
        assert (store.count(), store.get_metadata("name"), store.quick_check()) == (1, "office", ())
    assert {path.stat().st_mode & 0o077 for path in there.rglob("*")} == {0}
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.tar.gz", "here", "there"]


def test_a_backup_has_what_was_committed_while_the_daemon_runs(tmp_path: Path) -> None:
    here = machine(tmp_path / "here")
    with closing(SqliteStore(here / "coterie.db")) as store, instance_lock(here):
        store.set_metadata("late", "in the write-ahead log alone")
        archive = back_up(here, tmp_path / "a.tar.gz")
        store.set_metadata("later", "too late")
    restore_backup(archive, tmp_path / "there", replace=False)
    with closing(SqliteStore(tmp_path / "there/coterie.db")) as store:
        assert (store.get_metadata("late"), store.get_metadata("later")) == ("in the write-ahead log alone", None)


def test_packed_files_come_back_too(tmp_path: Path) -> None:
    here = machine(tmp_path / "here")
    with closing(BlobStore(here / "blobs", 10**6)) as blobs:
        cid = blobs.put(b"a line of a log\n" * 1000)
        assert blobs.compress(next(blob for blob in blobs.list_blobs() if blob.cid == cid))
        archive = back_up(here, tmp_path / "a.tar.gz")
    restore_backup(archive, tmp_path / "there", replace=False)
    with closing(BlobStore(tmp_path / "there/blobs", 10**6)) as blobs:
        assert blobs.read_bytes(cid) == b"a line of a log\n" * 1000


def test_a_backup_without_files_leaves_those_that_are_there(tmp_path: Path) -> None:
    here = machine(tmp_path / "here")
    archive = back_up(here, tmp_path / "a.tar.gz", with_files=False)
    with tarfile.open(archive) as tar:
        assert not [name for name in tar.getnames() if name.count("/") > 1]
    (here / "secrets.json").unlink()
    (here / "variables.json").write_text("newer than the backup")
    assert not restore_backup(archive, here, replace=True).is_new_machine
    assert (here / BLOB).read_text() == BLOB
    assert ValueStores.in_directory(here, lambda: 0).secrets.get_values() == {"": {"TOKEN": "hunter2"}}
    assert not (here / "variables.json").exists()


def test_another_coterie_is_replaced_only_when_told(tmp_path: Path) -> None:
    archive = back_up(machine(tmp_path / "here"), tmp_path / "a.tar.gz")
    there = machine(tmp_path / "there", "lab")
    before = content(there)
    with pytest.raises(UserError, match="belongs to a coterie already"):
        restore_backup(archive, there, replace=False)
    with instance_lock(there), pytest.raises(UserError, match="another daemon uses"):
        restore_backup(archive, there, replace=True)
    assert content(there) == before
    restore_backup(archive, there, replace=True)
    assert (there / "identity.key").read_bytes() == (tmp_path / "here/identity.key").read_bytes()
    assert sorted(content(there)) == sorted(content(tmp_path / "here"))


@pytest.mark.skipif(os.geteuid() != 0, reason="only root restores for others")
def test_what_root_restores_belongs_to_the_owner_of_the_directory(tmp_path: Path) -> None:
    archive = back_up(machine(tmp_path / "here"), tmp_path / "a.tar.gz")
    there = tmp_path / "there"
    there.mkdir(mode=0o700)
    os.chown(there, 12345, 54321)
    restore_backup(archive, there, replace=False)
    owners = {(path.stat().st_uid, path.stat().st_gid) for path in there.rglob("*")}
    assert (there / "lock").exists()
    assert owners == {(12345, 54321)}


def rewritten(change: Callable[[tarfile.TarFile], None]) -> Callable[[bytes], bytes]:
    """A sound archive with more in it."""

    def rewrite(data: bytes) -> bytes:
        buffer = BytesIO(gzip.decompress(data))
        with tarfile.open(fileobj=buffer, mode="a:") as tar:
            change(tar)
        return gzip.compress(buffer.getvalue())

    return rewrite


def member(name: str, kind: bytes = tarfile.REGTYPE, target: str = "") -> Callable[[bytes], bytes]:
    entry = tarfile.TarInfo(name)
    entry.type, entry.linkname = kind, target
    return rewritten(lambda tar: tar.addfile(entry))


DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "empty": lambda data: b"",
    "text": lambda data: b"no archive\n",
    "cut": lambda data: data[: len(data) // 2],
    "cut at the end": lambda data: data[:-4],
    "one bit": lambda data: data[:-5] + bytes([data[-5] ^ 1]) + data[-4:],
    "a path upwards": member("data/../../outside"),
    "an absolute path": member("/tmp/outside"),
    "another folder": member("outside"),
    "a link": member("data/link", tarfile.SYMTYPE, "/etc"),
    "a hard link": member("data/link", tarfile.LNKTYPE, "data/identity.key"),
    "a pipe": member("data/pipe", tarfile.FIFOTYPE),
    "a tar of something else": lambda data: gzip.compress(bytes(10240)),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_an_archive_that_is_not_sound_changes_nothing(tmp_path: Path, damage: str) -> None:
    archive = back_up(machine(tmp_path / "here"), tmp_path / "a.tar.gz")
    there = machine(tmp_path / "there", "lab")
    before = content(there)
    archive.write_bytes(DAMAGES[damage](archive.read_bytes()))
    with pytest.raises(BadArchive, match=r"a\.tar\.gz is damaged, or no backup of coterie: \S"):
        restore_backup(archive, there, replace=True)
    assert content(there) == before
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.tar.gz", "here", "there"]


def test_a_file_that_stands_in_an_archive_twice_is_refused(tmp_path: Path) -> None:
    archive = back_up(machine(tmp_path / "here"), tmp_path / "a.tar.gz")
    archive.write_bytes(member("data/identity.key")(archive.read_bytes()))
    with pytest.raises(BadArchive, match=r"'identity\.key' stands there twice"):
        restore_backup(archive, tmp_path / "there", replace=False)
    assert content(tmp_path / "there") == {}


def test_what_a_newer_version_wrote_is_refused_before_anything_is_replaced(tmp_path: Path) -> None:
    here, there = machine(tmp_path / "here"), machine(tmp_path / "there", "lab")
    before = content(there)
    (here / "version").write_text("9.8.7\n")
    with closing(sqlite3.connect(here / "coterie.db")) as database:
        database.execute("PRAGMA user_version = 99")
    archive = back_up(here, tmp_path / "a.tar.gz")
    with pytest.raises(UserError, match=r"coterie\.db was written by coterie 9\.8\.7 in format 99"):
        restore_backup(archive, there, replace=True)
    assert content(there) == before

    document = json.dumps({"format": "coterie.backup/2"}).encode()
    with tarfile.open(archive, "w:gz") as tar:
        entry = tarfile.TarInfo("backup.json")
        entry.size = len(document)
        tar.addfile(entry, BytesIO(document))
    with pytest.raises(UserError, match=r"written by a newer coterie in format 2"):
        read_manifest(archive)


def test_a_backup_needs_a_place_outside_and_something_to_keep(tmp_path: Path) -> None:
    here = machine(tmp_path / "here")
    for archive, complaint in {
        here / "a.tar.gz": "would lie in what is backed up",
        tmp_path: "is a directory",
        tmp_path / "none" / "a.tar.gz": "there is no directory",
    }.items():
        with pytest.raises(UserError, match=complaint):
            back_up(here, archive)
    with pytest.raises(UserError, match="belongs to no coterie"):
        back_up(tmp_path / "none", tmp_path / "a.tar.gz")


def test_settings_come_back_and_others_are_kept_beside_them(tmp_path: Path) -> None:
    path = tmp_path / "etc" / "coterie.yaml"
    assert restore_settings(b"slots: 3\n", path) == f"wrote {path}"
    assert restore_settings(b"slots: 3\n", path) == ""
    assert restore_settings(b"slots: 4\n", path).endswith(f"{path}.old now")
    assert (path.read_text(), Path(f"{path}.old").read_text()) == ("slots: 4\n", "slots: 3\n")
    here = machine(tmp_path / "here")
    write_backup(here, read_settings_file(path), tmp_path / "a.tar.gz", with_files=False, created_at=NOW)
    assert restore_backup(tmp_path / "a.tar.gz", tmp_path / "there", replace=False).settings == b"slots: 4\n"


def test_who_has_no_daemon_is_told_of_the_machines(tmp_path: Path) -> None:
    machines, own = machine(tmp_path / "machines"), tmp_path / "own"
    with pytest.raises(UserError, match="own belongs to no coterie") as caught:
        require_user_daemon(own, machines)
    assert "sudo" in caught.value.hint
    require_user_daemon(machines, machines)
    require_user_daemon(machine(own), machines)
