"""The contents of a backup archive, in the order in which they are written.

    backup.json       the manifest: format, peer and coterie
    settings.yaml     the settings file, if there is one
    data/...          files of the data directory, under their relative paths

Databases are copied before blobs, so every blob that a copied database references exists when blobs are copied.
"""

import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from coterie.app.data_directory import MEMBERSHIP_FILE, STORE_FILE
from coterie.system.disk import write_file_durably
from coterie.system.locations import (
    CONFIG_VARIABLE,
    ENVIRONMENT_PREFIX,
    SYSTEM_CONFIG,
    SYSTEM_DATA_DIR,
    get_default_data_dir,
    list_default_config_files,
)
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields

FORMAT: Final = "coterie.backup/1"
MANIFEST: Final = "backup.json"
SETTINGS: Final = "settings.yaml"
DATA: Final = "data"
EXCLUDED_NAMES: Final = frozenset(
    {
        ".gitignore",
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
        "settled-commits",  # the forge may show later statuses than a restored clock has
        "images",
        "home-caches",
        "job-images",
        "job-state",
        "incoming",
        "work",
        "unfinished",
        "local",  # runs of `coterie run`
        "local-settings.json",
        "local-state",
        "generated-code.bin",  # written by 0.3.0, and no longer read
        "local-work",
        "blobs/incoming",
        "blobs/reserve",
        "blobs/damaged",
        "damaged",  # corrupt databases that the user has moved aside
        "executions/sources",
        "executions/work",
    }
)
"""Files that the daemon regenerates, fetches again, or needs only while it runs."""
_TEMPORARY_SUFFIXES: Final = ("-wal", "-shm", "-journal", ".backup", ".part", ".lock")
_DATABASE_SUFFIX: Final = ".db"


@dataclass(frozen=True, slots=True)
class Manifest:
    """The metadata of an archive. `data_dir` is the value of that setting, or "" if it is not set."""

    version: str
    made: str
    peer: str
    coterie_name: str
    data_dir: str
    with_files: bool

    def to_document(self) -> dict[str, Any]:
        """Return the manifest as a JSON document."""
        return {"format": FORMAT, **{name: getattr(self, name) for name in self.__slots__}}


def parse_manifest(value: object) -> Manifest:
    """Parse a manifest document. Raise BadMessage if it is invalid."""
    fields = Fields(value, MANIFEST)
    if fields.raw("format") != FORMAT:
        raise BadMessage("unsupported format")
    version, made, peer, coterie_name = (fields.text(name) for name in ("version", "made", "peer", "coterie_name"))
    return Manifest(version, made, peer, coterie_name, fields.text("data_dir", 4096), fields.flag("with_files"))


def list_databases(data_dir: Path) -> list[str]:
    """Return the database names in the order in which to copy them.

    The event store is last, so that its copy contains every event that the other databases refer to.
    """
    names = [name for name in os.listdir(data_dir) if is_database(name) and _is_included(name)]
    return sorted(names, key=lambda name: (name == STORE_FILE, name))


def iter_files(data_dir: Path, with_files: bool) -> Iterator[str]:
    """Yield the top-level files other than databases and, if `with_files` is set, the files in subdirectories.

    Databases in subdirectories come last. If data moves from a file into a database during the backup, at least one of
    the two copies then contains it.
    """
    directories: list[str] = []
    for name in sorted(os.listdir(data_dir)):
        if _is_included(name) and not is_database(name):
            mode = (data_dir / name).lstat().st_mode
            if stat.S_ISREG(mode):
                yield name
            elif stat.S_ISDIR(mode):
                directories.append(name)
    nested_files = [name for directory in directories if with_files for name in _walk_files(data_dir, directory)]
    yield from sorted(nested_files, key=is_database)


def is_database(name: str) -> bool:
    """Return whether the file is a database, which must be copied as a consistent snapshot."""
    return name.endswith(_DATABASE_SUFFIX)


def _walk_files(data_dir: Path, directory: str) -> Iterator[str]:
    for entry in sorted(os.scandir(data_dir / directory), key=lambda entry: entry.name):
        name = f"{directory}/{entry.name}"
        if not _is_included(name):
            continue
        if entry.is_dir(follow_symlinks=False):
            yield from _walk_files(data_dir, name)
        elif entry.is_file(follow_symlinks=False):
            yield name


def _is_included(name: str) -> bool:
    return name not in EXCLUDED_NAMES and not name.startswith(".") and not name.endswith(_TEMPORARY_SUFFIXES)


SETTINGS_FILE_MODE: Final = 0o644


def find_settings_path() -> Path:
    """Return the path from which this user's daemon reads its settings. The file may not exist."""
    if configured_path := os.environ.get(CONFIG_VARIABLE):
        return Path(configured_path)
    default_paths = tuple(list_default_config_files())
    return next(
        (path for path in default_paths if path.exists()), SYSTEM_CONFIG if os.geteuid() == 0 else default_paths[0]
    )


def require_user_daemon(data_dir: Path, system_data_dir: Path = SYSTEM_DATA_DIR) -> None:
    """Raise UserError if this user has no daemon and probably meant the system daemon."""
    if system_data_dir != data_dir and system_data_dir.exists() and not (data_dir / MEMBERSHIP_FILE).exists():
        raise UserError(
            f"{data_dir} does not belong to a coterie", "to use the system daemon, run this command with sudo"
        )


def resolve_restore_dir(manifest: Manifest) -> Path:
    """Return the data directory that the daemon will use once the backup's settings are restored."""
    return Path(os.environ.get(f"{ENVIRONMENT_PREFIX}DATA_DIR") or manifest.data_dir or get_default_data_dir())


def restore_settings(content: bytes, path: Path) -> str:
    """Write the settings file and return a summary. An existing file with other content is renamed to `*.old`."""
    if path.exists() and path.read_bytes() == content:
        return ""
    summary = f"wrote {path}"
    if path.exists():
        old_path = path.with_name(f"{path.name}.old")
        path.replace(old_path)
        summary = f"{summary}; the previous file is now {old_path}"
    path.parent.mkdir(parents=True, exist_ok=True)
    write_file_durably(path, content, SETTINGS_FILE_MODE)
    return summary
