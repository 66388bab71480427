"""The contents of a backup, in the order in which they are written.

    backup.json       first: the format, and what the archive is of
    settings.yaml     the settings file, if there is one
    data/...          files of the data directory, by the names that they have there

Databases come before blobs: each blob that a copied database names was there already.
"""

import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from coterie.app.data_directory import FOUNDING_FILE, STORE_FILE
from coterie.system.disk import write_file_durably
from coterie.system.locations import (
    CONFIG_VARIABLE,
    ENVIRONMENT_PREFIX,
    SYSTEM_CONFIG,
    SYSTEM_DATA_DIR,
    default_data_dir,
    usual_config_files,
)
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields

FORMAT: Final = "coterie.backup/1"
MANIFEST: Final = "backup.json"
SETTINGS: Final = "settings.yaml"
DATA: Final = "data"
REMADE: Final = frozenset(
    {
        "lock",
        "blocks.db",
        "room.db",
        "state.snapshot",
        "bootstrap.jsonl",
        "actions",
        "called",
        "commits",
        "found-commits",
        "mirrors",
        "incoming",
        "work",
        "unfinished",
        "local",  # runs of `coterie workflow run`
        "local-work",
        "blobs/incoming",
        "executions/sources",
        "executions/work",
    }
)
"""Files that the daemon makes again, fetches again, or needs only while it runs."""
_LEFTOVERS: Final = ("-wal", "-shm", "-journal", ".backup", ".part", ".lock")
_DATABASE: Final = ".db"


@dataclass(frozen=True, slots=True)
class Manifest:
    """The description of an archive. `data_dir` is what the settings name, or ""."""

    version: str
    made: str
    peer: str
    coterie_name: str
    data_dir: str
    with_files: bool

    def document(self) -> dict[str, Any]:
        """The manifest as it is written."""
        return {"format": FORMAT, **{name: getattr(self, name) for name in self.__slots__}}


def manifest_of(value: object) -> Manifest:
    """Reads a document of this format. Raises BadMessage."""
    f = Fields(value, MANIFEST)
    if f.raw("format") != FORMAT:
        raise BadMessage("it has another format")
    version, made, peer, coterie_name = (f.text(name) for name in ("version", "made", "peer", "coterie_name"))
    return Manifest(version, made, peer, coterie_name, f.text("data_dir", 4096), f.flag("with_files"))


def databases_of(data_dir: Path) -> list[str]:
    """The names of all databases; the clock's is the last, so that it has all that others speak of."""
    names = [name for name in os.listdir(data_dir) if is_database(name) and _is_kept(name)]
    return sorted(names, key=lambda name: (name == STORE_FILE, name))


def files_of(data_dir: Path, with_files: bool) -> Iterator[str]:
    """The names of other files: small ones, then with `with_files` all that is in folders.

    Databases come last: what moves into one meanwhile was copied as a file, or is in its copy.
    """
    folders: list[str] = []
    for name in sorted(os.listdir(data_dir)):
        if _is_kept(name) and not is_database(name):
            mode = (data_dir / name).lstat().st_mode
            if stat.S_ISREG(mode):
                yield name
            elif stat.S_ISDIR(mode):
                folders.append(name)
    inside = [name for folder in folders if with_files for name in _below(data_dir, folder)]
    yield from sorted(inside, key=is_database)


def is_database(name: str) -> bool:
    """Has a file to be copied as of one moment?"""
    return name.endswith(_DATABASE)


def _below(data_dir: Path, folder: str) -> Iterator[str]:
    for entry in sorted(os.scandir(data_dir / folder), key=lambda entry: entry.name):
        name = f"{folder}/{entry.name}"
        if not _is_kept(name):
            continue
        if entry.is_dir(follow_symlinks=False):
            yield from _below(data_dir, name)
        elif entry.is_file(follow_symlinks=False):
            yield name


def _is_kept(name: str) -> bool:
    return name not in REMADE and not name.startswith(".") and not name.endswith(_LEFTOVERS)


READABLE: Final = 0o644


def settings_path() -> Path:
    """The settings file that a daemon of this user reads, or would read."""
    if named := os.environ.get(CONFIG_VARIABLE):
        return Path(named)
    usual = tuple(usual_config_files())
    return next((path for path in usual if path.exists()), SYSTEM_CONFIG if os.geteuid() == 0 else usual[0])


def require_own(data_dir: Path, machines: Path = SYSTEM_DATA_DIR) -> None:
    """Raises UserError where this user has no daemon, and may have meant that of the machine."""
    if machines != data_dir and machines.exists() and not (data_dir / FOUNDING_FILE).exists():
        raise UserError(f"{data_dir} belongs to no coterie", "for the daemon of the machine, put sudo before it")


def data_dir_of(manifest: Manifest) -> Path:
    """The folder in which the daemon will look for its data once the settings of the backup are back."""
    return Path(os.environ.get(f"{ENVIRONMENT_PREFIX}DATA_DIR") or manifest.data_dir or default_data_dir())


def put_settings(content: bytes, path: Path) -> str:
    """Writes the settings file, keeps another one that was there beside it, and tells what it did."""
    if path.exists() and path.read_bytes() == content:
        return ""
    done = f"wrote {path}"
    if path.exists():
        old = path.with_name(f"{path.name}.old")
        path.replace(old)
        done = f"{done}; what was there is {old} now"
    path.parent.mkdir(parents=True, exist_ok=True)
    write_file_durably(path, content, READABLE)
    return done
