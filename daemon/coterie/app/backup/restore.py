"""Restores a backup. The archive is extracted and validated in a staging directory before any data is replaced."""

import gzip
import json
import os
import shutil
import sqlite3
import tarfile
import zlib
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from coterie.app.backup.contents import DATA, FORMAT, MANIFEST, SETTINGS, Manifest, parse_manifest
from coterie.app.data_directory import IDENTITY_FILE, MEMBERSHIP_FILE, STORE_FILE, instance_lock, read_membership
from coterie.cluster.secrets.value_store import ValueStores
from coterie.engine.journal.file import MIGRATIONS
from coterie.forge.repositories.watch_list import WatchList
from coterie.forge.sync.added_list import FILE_NAME as ADDED_FILE_NAME
from coterie.forge.sync.added_list import AddedList
from coterie.node.network.identity_file import load_identity
from coterie.node.peer.peer import PROMISES_KEY
from coterie.node.store.database import Migration, check_schema_version, load_migrations, sync_directory
from coterie.node.store.errors import build_corruption_error, translate_store_errors
from coterie.system.disk import require_known_format, translate_disk_errors
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.replica.finality.promises import FORGOTTEN_PROMISES

MANIFEST_BYTES_MAX: Final = 64 * 1024
READ_BYTES: Final = 1024 * 1024
_UNPACKED: Final = ".restored"
_REPLACED: Final = ".replaced"


class BadArchive(UserError):
    """The file is not a backup, or is corrupt."""

    code = "bad-archive"
    exit_code = 65


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """The result of restoring a backup.

    `settings` is the content of the settings file, or None if the backup has none. `is_new_machine` is true if the data
    directory did not already contain the backup's key.
    """

    manifest: Manifest
    settings: bytes | None
    is_new_machine: bool


def read_manifest(archive: Path) -> Manifest:
    """Read the manifest of an archive. Raise UserError if it is unreadable or invalid."""
    with _open_archive(archive) as tar:
        first = tar.next()
        file = tar.extractfile(first) if first and first.name == MANIFEST and first.isfile() else None
        if file is None:
            raise BadMessage(f"the first entry is not {MANIFEST}")
        document: object = json.loads(file.read(MANIFEST_BYTES_MAX))
        if isinstance(document, dict):
            require_known_format(archive, document.get("format"), FORMAT)
        return parse_manifest(document)


def restore_backup(archive: Path, data_dir: Path, replace: bool) -> RestoreResult:
    """Restore the archive into `data_dir`. Existing coterie data is overwritten only if `replace` is set.

    Raise UserError on failure, leaving the existing data untouched.
    """
    if not replace and any((data_dir / name).exists() for name in (MEMBERSHIP_FILE, STORE_FILE)):
        raise UserError(
            f"{data_dir} already belongs to a coterie",
            "--replace permanently deletes its key, history and secrets; save them first with `coterie backup`, "
            "or copy the directory if its database is corrupt",
        )
    manifest = read_manifest(archive)
    with instance_lock(data_dir), _staging_directory(data_dir / _UNPACKED) as unpacked:
        _unpack(archive, unpacked)
        _validate_data(archive, unpacked / DATA)
        _forget_votes(unpacked / DATA / STORE_FILE)
        if os.geteuid() == 0:  # the daemon may run as another user
            _chown_to_owner(data_dir)
        settings, key = unpacked / SETTINGS, data_dir / IDENTITY_FILE
        is_new_machine = not key.exists() or key.read_bytes() != (unpacked / DATA / IDENTITY_FILE).read_bytes()
        result = RestoreResult(manifest, settings.read_bytes() if settings.exists() else None, is_new_machine)
        _swap_in(unpacked / DATA, data_dir)
    return result


@contextmanager
def _open_archive(archive: Path) -> Generator[tarfile.TarFile]:
    """Open the archive. On a clean exit, read it to the end so that gzip verifies the checksum."""
    with ExitStack() as stack:
        try:
            stream = stack.enter_context(gzip.open(archive))
        except OSError as error:
            raise UserError(
                f"cannot read {archive}: {error.strerror}", "specify a file written by `coterie backup`"
            ) from None
        with _translate_archive_errors(archive), tarfile.open(fileobj=stream, mode="r:") as tar:
            yield tar
            while stream.read(READ_BYTES):
                pass


@contextmanager
def _translate_archive_errors(archive: Path) -> Generator[None]:
    try:
        yield
    except (tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError, BadMessage, ValueError) as error:
        raise BadArchive(f"{archive} is corrupt or is not a coterie backup: {error}", "try another backup") from None


@contextmanager
def _staging_directory(path: Path) -> Iterator[Path]:
    """Create an empty directory and delete it on exit."""
    with translate_disk_errors(path):
        shutil.rmtree(path, ignore_errors=True)  # left over from an interrupted restore
        path.mkdir(mode=0o700)
        try:
            yield path
        finally:
            shutil.rmtree(path)


def _unpack(archive: Path, directory: Path) -> None:
    """Extract regular files into `directory`, accessible only to their owner. Reject any other entry."""
    with _open_archive(archive) as tar:
        for member in tar:
            name = PurePosixPath(member.name)
            is_expected = member.name in (MANIFEST, SETTINGS) or name.parts[:1] == (DATA,)
            if not is_expected or ".." in name.parts or str(name) != member.name or not member.isfile():
                raise BadMessage(f"unexpected entry {member.name!r}")
            file, path = tar.extractfile(member), directory / name
            assert file is not None  # the member is a regular file
            with open(_create(path), "wb") as copy:
                shutil.copyfileobj(file, copy, READ_BYTES)
                copy.flush()
                os.fsync(copy.fileno())


def _chown_to_owner(data_dir: Path) -> None:
    """Give the extracted files and those of `instance_lock` the same owner as the data directory."""
    owner = data_dir.stat()
    for path in (data_dir / "lock", *data_dir.glob(".gitignore"), *(data_dir / _UNPACKED).rglob("*")):
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _create(path: Path) -> int:
    try:
        for parent in reversed(path.parents):
            if not parent.exists():
                parent.mkdir(mode=0o700)
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except (FileExistsError, NotADirectoryError):
        raise BadMessage(f"duplicate entry {path.name!r}") from None


def _validate_data(archive: Path, data: Path) -> None:
    """Raise UserError if the daemon could not start with this data."""
    if missing := [name for name in (IDENTITY_FILE, MEMBERSHIP_FILE, STORE_FILE) if not (data / name).exists()]:
        raise BadArchive(f"{archive} is missing {', '.join(missing)}", "try another backup")
    read_membership(data, load_identity(data / IDENTITY_FILE))
    ValueStores.in_directory(data, lambda: 0)
    WatchList(data / "repositories.json")
    AddedList(data / ADDED_FILE_NAME)
    _check_database(data / STORE_FILE, load_migrations())
    if (data / "engine.db").exists():
        _check_database(data / "engine.db", load_migrations(MIGRATIONS))


def _check_database(path: Path, migrations: tuple[Migration, ...]) -> None:
    with translate_store_errors(path), closing(sqlite3.connect(path)) as database:
        check_schema_version(database, path, migrations)
        check_result: str = database.execute("PRAGMA quick_check(1)").fetchone()[0]
        if check_result != "ok":
            raise build_corruption_error(path, check_result)


def _forget_votes(path: Path) -> None:
    """Tell the daemon that it may have cast votes after the backup was made, so that it does not contradict them."""
    with translate_store_errors(path), closing(sqlite3.connect(path)) as database, database:
        database.execute(
            "INSERT OR REPLACE INTO note (key, value) VALUES (?, ?)", (PROMISES_KEY, FORGOTTEN_PROMISES.hex())
        )


def _swap_in(staging_dir: Path, data_dir: Path) -> None:
    """Replace the files of `data_dir` with the staged ones.

    The membership record is removed first and restored last, because no daemon starts without it. Directories that are
    not in the backup are kept: extra blobs and logs are harmless.
    """
    incoming = os.listdir(staging_dir)
    with _staging_directory(data_dir / _REPLACED) as replaced:
        outgoing = [entry.name for entry in os.scandir(data_dir) if entry.name in incoming or not entry.is_dir()]
        for name in sorted(set(outgoing) - {"lock", ".gitignore"}, key=lambda name: name != MEMBERSHIP_FILE):
            (data_dir / name).rename(replaced / name)
            sync_directory(data_dir)
        for name in sorted(incoming, key=lambda name: name == MEMBERSHIP_FILE):
            (staging_dir / name).rename(data_dir / name)
            sync_directory(data_dir)
