"""Writes a backup; a daemon may go on meanwhile."""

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

from coterie.admin.backup.contents import DATA, MANIFEST, SETTINGS, Manifest, databases_of, files_of, is_database
from coterie.app.data_directory import IDENTITY_FILE, read_founding
from coterie.app.founding import require_founding
from coterie.network.identity_file import load_identity
from coterie.settings.settings_file import SettingsFile
from coterie.store.errors import failures_of
from coterie.system.disk import disk_errors
from coterie_protocols.errors import UserError

GZIP_LEVEL: Final = 1
"""Most of the bytes are blobs, which are compressed already."""


def write_backup(data_dir: Path, settings: SettingsFile, archive: Path, with_files: bool, made: str) -> Manifest:
    """Writes `archive`, mode 0600, whole or not at all. `made` is the time. Raises UserError."""
    require_founding(data_dir)
    founding = read_founding(data_dir, load_identity(data_dir / IDENTITY_FILE))
    archive = _checked(archive, data_dir)
    said = str(settings.values.get("data_dir", ""))
    manifest = Manifest(version("coterie"), made, founding.peer, founding.coterie_name, said, with_files)
    with _folder_beside(archive) as folder:
        draft = folder / "archive"
        with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            with tarfile.open(fileobj=file, mode="w:gz", compresslevel=GZIP_LEVEL) as tar:
                _add_text(tar, MANIFEST, json.dumps(manifest.document(), indent=1).encode())
                if settings.path.is_file():
                    _add(tar, settings.path, SETTINGS)
                for name in databases_of(data_dir):
                    _add(tar, _snapshot(data_dir / name, folder), f"{DATA}/{name}")
                for name in files_of(data_dir, with_files):
                    with suppress(FileNotFoundError):  # removed since it was listed: nothing that was copied needs it
                        path = data_dir / name
                        _add(tar, _snapshot(path, folder) if is_database(name) else path, f"{DATA}/{name}")
            file.flush()
            os.fsync(file.fileno())
        draft.replace(archive)
    return manifest


def _checked(archive: Path, data_dir: Path) -> Path:
    archive = archive.absolute()
    if archive.is_dir():
        raise UserError(f"{archive} is a directory", f"name a file: {archive / 'coterie.tar.gz'}")
    if not archive.parent.is_dir():
        raise UserError(f"there is no directory {archive.parent}", "make it, or name another place")
    if archive.parent.resolve().is_relative_to(data_dir.resolve()):
        raise UserError(f"{archive} would lie in what is backed up", "name a place outside, best on another disk")
    return archive


@contextmanager
def _folder_beside(archive: Path) -> Iterator[Path]:
    """A folder of one's own on the disk of the archive."""
    with (
        disk_errors(archive.parent),
        TemporaryDirectory(prefix=f".{archive.name}.", dir=archive.parent, ignore_cleanup_errors=True) as folder,
    ):
        yield Path(folder)


def _snapshot(database: Path, folder: Path) -> Path:
    """A copy as of one moment, whoever writes meanwhile: sqlite.org/backup.html."""
    copy = folder / database.name
    copy.touch(0o600)
    with (
        failures_of(database),
        closing(sqlite3.connect(f"{database.as_uri()}?mode=rw", uri=True)) as source,
        closing(sqlite3.connect(copy)) as target,
    ):
        source.backup(target)
        target.execute("PRAGMA journal_mode = DELETE")  # one file that is all there is
    return copy


def _add(tar: tarfile.TarFile, path: Path, name: str) -> None:
    """Adds a file as long as it is now: a log may grow while it is read."""
    with path.open("rb") as file:
        found = os.fstat(file.fileno())
        entry = tarfile.TarInfo(name)
        entry.size, entry.mtime, entry.mode = found.st_size, int(found.st_mtime), found.st_mode & 0o777
        tar.addfile(entry, file)


def _add_text(tar: tarfile.TarFile, name: str, data: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), 0o600
    tar.addfile(entry, BytesIO(data))
