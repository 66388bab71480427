"""Creates a backup, even while the daemon is running."""

import json
import os
import sqlite3
import tarfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from importlib.metadata import version
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from coterie.app.backup.contents import DATA, MANIFEST, SETTINGS, Manifest, is_database, iter_files, list_databases
from coterie.app.data_directory import IDENTITY_FILE, read_membership
from coterie.app.init_and_join import require_membership
from coterie.node.network.identity_file import load_identity
from coterie.node.store.errors import translate_store_errors
from coterie.settings.settings_file import SettingsFile
from coterie.system.disk import translate_disk_errors
from coterie_protocols.errors import UserError

GZIP_LEVEL: Final = 1
"""A low level, because most of the data is blobs, which are already compressed."""


def write_backup(data_dir: Path, settings: SettingsFile, archive: Path, with_files: bool, created_at: str) -> Manifest:
    """Write `archive` atomically with mode 0600. Raise UserError on failure."""
    require_membership(data_dir)
    membership = read_membership(data_dir, load_identity(data_dir / IDENTITY_FILE))
    archive = _validate_destination(archive, data_dir)
    data_dir_setting = str(settings.values.get("data_dir", ""))
    manifest = Manifest(
        version("coterie"), created_at, membership.peer, membership.coterie_name, data_dir_setting, with_files
    )
    with _temp_dir_next_to(archive) as temp_dir:
        draft = temp_dir / "archive"
        with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            with tarfile.open(fileobj=file, mode="w:gz", compresslevel=GZIP_LEVEL) as tar:
                _add_text(tar, MANIFEST, json.dumps(manifest.to_document(), indent=1).encode())
                if settings.path.is_file():
                    _add(tar, settings.path, SETTINGS)
                for name in list_databases(data_dir):
                    _add(tar, _snapshot(data_dir / name, temp_dir), f"{DATA}/{name}")
                for name in iter_files(data_dir, with_files):
                    with suppress(FileNotFoundError):  # deleted since it was listed, so no copied database needs it
                        path = data_dir / name
                        _add(tar, _snapshot(path, temp_dir) if is_database(name) else path, f"{DATA}/{name}")
            file.flush()
            os.fsync(file.fileno())
        draft.replace(archive)
    return manifest


def _validate_destination(archive: Path, data_dir: Path) -> Path:
    archive = archive.absolute()
    if archive.is_dir():
        raise UserError(f"{archive} is a directory", f"specify a file, such as {archive / 'coterie.tar.gz'}")
    if not archive.parent.is_dir():
        raise UserError(f"directory {archive.parent} does not exist", "create it, or choose another path")
    if archive.parent.resolve().is_relative_to(data_dir.resolve()):
        raise UserError(f"{archive} is inside the data directory", "choose a path outside it, ideally on another disk")
    return archive


@contextmanager
def _temp_dir_next_to(archive: Path) -> Iterator[Path]:
    """Create a temporary directory on the same file system as the archive."""
    with (
        translate_disk_errors(archive.parent),
        TemporaryDirectory(prefix=f".{archive.name}.", dir=archive.parent, ignore_cleanup_errors=True) as temp_dir,
    ):
        yield Path(temp_dir)


def _snapshot(database: Path, temp_dir: Path) -> Path:
    """Make a consistent copy of a database, even during writes. See sqlite.org/backup.html."""
    copy = temp_dir / database.name
    copy.touch(0o600)
    with (
        translate_store_errors(database),
        closing(sqlite3.connect(f"{database.absolute().as_uri()}?mode=rw", uri=True)) as source,
        closing(sqlite3.connect(copy)) as target,
    ):
        source.backup(target)
        target.execute("PRAGMA journal_mode = DELETE")  # a single file, without a write-ahead log
    return copy


def _add(tar: tarfile.TarFile, path: Path, name: str) -> None:
    """Add a file at its current size, because a log may grow while it is being read."""
    with path.open("rb") as file:
        file_stat = os.fstat(file.fileno())
        entry = tarfile.TarInfo(name)
        entry.size, entry.mtime, entry.mode = file_stat.st_size, int(file_stat.st_mtime), file_stat.st_mode & 0o777
        tar.addfile(entry, file)


def _add_text(tar: tarfile.TarFile, name: str, data: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), 0o600
    tar.addfile(entry, BytesIO(data))
