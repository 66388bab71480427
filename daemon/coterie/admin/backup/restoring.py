"""Brings a backup back: all of it is unpacked and checked beside the data that is there, and only then put in place."""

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

from coterie.admin.backup.contents import DATA, FORMAT, MANIFEST, SETTINGS, Manifest, manifest_of
from coterie.app.data_directory import FOUNDING_FILE, IDENTITY_FILE, STORE_FILE, instance_lock, read_founding
from coterie.cluster.secrets.value_store import KeptValues
from coterie.engine.journal.file import MIGRATIONS
from coterie.forge.repositories.watch_list import WatchList
from coterie.network.identity_file import load_identity
from coterie.store.errors import damaged, failures_of
from coterie.store.opening import Migration, refuse_newer, shipped, sync_directory
from coterie.system.disk import disk_errors, require_known_format
from coterie_protocols.errors import BadMessage, UserError

MANIFEST_BYTES_MAX: Final = 64 * 1024
READ_BYTES: Final = 1024 * 1024
_UNPACKED: Final = ".restored"
_REPLACED: Final = ".replaced"


class BadArchive(UserError):
    """The file is no backup, or not as it was written."""

    code = "bad-archive"
    exit_code = 65


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of restoring a backup.

    `settings` is the content of the settings file, None where the backup has none. `has_moved`: the key was not here.
    """

    manifest: Manifest
    settings: bytes | None
    has_moved: bool


def read_manifest(archive: Path) -> Manifest:
    """Reads the description of an archive. Raises UserError."""
    with _opened(archive) as tar:
        first = tar.next()
        file = tar.extractfile(first) if first and first.name == MANIFEST and first.isfile() else None
        if file is None:
            raise BadMessage(f"it does not begin with {MANIFEST}")
        document: object = json.loads(file.read(MANIFEST_BYTES_MAX))
        if isinstance(document, dict):
            require_known_format(archive, document.get("format"), FORMAT)
        return manifest_of(document)


def restore_backup(archive: Path, data_dir: Path, replace: bool) -> Restored:
    """Puts what the archive holds into `data_dir`; with `replace` also where a coterie's data are.

    Raises UserError; what was there is untouched then.
    """
    if not replace and any((data_dir / name).exists() for name in (FOUNDING_FILE, STORE_FILE)):
        raise UserError(
            f"{data_dir} belongs to a coterie already",
            "--replace removes its key, history and secrets for good; `coterie backup` would keep them",
        )
    manifest = read_manifest(archive)
    with instance_lock(data_dir), _new_folder(data_dir / _UNPACKED) as unpacked:
        _unpack(archive, unpacked)
        _check(archive, unpacked / DATA)
        if os.geteuid() == 0:  # the daemon may run as another user
            _give_to_owner(data_dir)
        settings, key = unpacked / SETTINGS, data_dir / IDENTITY_FILE
        has_moved = not key.exists() or key.read_bytes() != (unpacked / DATA / IDENTITY_FILE).read_bytes()
        restored = Restored(manifest, settings.read_bytes() if settings.exists() else None, has_moved)
        _put_in_place(unpacked / DATA, data_dir)
    return restored


@contextmanager
def _opened(archive: Path) -> Generator[tarfile.TarFile]:
    """The archive, read to its end and its checksum when the context is left without an error."""
    with ExitStack() as stack:
        try:
            stream = stack.enter_context(gzip.open(archive))
        except OSError as error:
            raise UserError(f"{archive} can't be read: {error.strerror}", "name what `coterie backup` wrote") from None
        with _damages(archive), tarfile.open(fileobj=stream, mode="r:") as tar:
            yield tar
            while stream.read(READ_BYTES):
                pass


@contextmanager
def _damages(archive: Path) -> Generator[None]:
    try:
        yield
    except (tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError, BadMessage, ValueError) as error:
        raise BadArchive(f"{archive} is damaged, or no backup of coterie: {error}", "try another backup") from None


@contextmanager
def _new_folder(path: Path) -> Iterator[Path]:
    """An empty folder that is gone afterwards."""
    with disk_errors(path):
        shutil.rmtree(path, ignore_errors=True)  # of a restoration that was killed
        path.mkdir(mode=0o700)
        try:
            yield path
        finally:
            shutil.rmtree(path)


def _unpack(archive: Path, folder: Path) -> None:
    """Writes ordinary files below `folder`, for their owner alone; whatever else is in an archive is refused."""
    with _opened(archive) as tar:
        for member in tar:
            name = PurePosixPath(member.name)
            known = member.name in (MANIFEST, SETTINGS) or name.parts[:1] == (DATA,)
            if not known or ".." in name.parts or str(name) != member.name or not member.isfile():
                raise BadMessage(f"{member.name!r} is nothing that a backup holds")
            file, path = tar.extractfile(member), folder / name
            assert file is not None  # it is an ordinary one
            with open(_create(path), "wb") as copy:
                shutil.copyfileobj(file, copy, READ_BYTES)
                copy.flush()
                os.fsync(copy.fileno())


def _give_to_owner(data_dir: Path) -> None:
    """Gives what was written here to whom the directory belongs."""
    owner = data_dir.stat()
    for path in (data_dir / "lock", *(data_dir / _UNPACKED).rglob("*")):
        os.chown(path, owner.st_uid, owner.st_gid)


def _create(path: Path) -> int:
    try:
        for parent in reversed(path.parents):
            if not parent.exists():
                parent.mkdir(mode=0o700)
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except (FileExistsError, NotADirectoryError):
        raise BadMessage(f"{path.name!r} stands there twice") from None


def _check(archive: Path, data: Path) -> None:
    """Raises UserError where the daemon could not start with these data."""
    if missing := [name for name in (IDENTITY_FILE, FOUNDING_FILE, STORE_FILE) if not (data / name).exists()]:
        raise BadArchive(f"{archive} lacks {', '.join(missing)}", "try another backup")
    read_founding(data, load_identity(data / IDENTITY_FILE))
    KeptValues.below(data, lambda: 0)
    WatchList(data / "repositories.json")
    _check_database(data / STORE_FILE, shipped())
    if (data / "engine.db").exists():
        _check_database(data / "engine.db", shipped(MIGRATIONS))


def _check_database(path: Path, migrations: tuple[Migration, ...]) -> None:
    with failures_of(path), closing(sqlite3.connect(path)) as database:
        refuse_newer(database, path, migrations)
        finding: str = database.execute("PRAGMA quick_check(1)").fetchone()[0]
        if finding != "ok":
            raise damaged(path, finding)


def _put_in_place(new: Path, data_dir: Path) -> None:
    """Swaps the files. Without its founding no daemon starts, so that one goes first and comes last.

    Folders that the backup lacks stay: blobs and logs are never wrong, only too many.
    """
    coming = os.listdir(new)
    with _new_folder(data_dir / _REPLACED) as replaced:
        going = [each.name for each in os.scandir(data_dir) if each.name in coming or not each.is_dir()]
        for name in sorted(set(going) - {"lock"}, key=lambda name: name != FOUNDING_FILE):
            (data_dir / name).rename(replaced / name)
            sync_directory(data_dir)
        for name in sorted(coming, key=lambda name: name == FOUNDING_FILE):
            (new / name).rename(data_dir / name)
            sync_directory(data_dir)
