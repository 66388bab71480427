"""Translates SQLite and file errors into messages with hints for the operator."""

import errno
import shlex
import sqlite3
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from coterie.system.disk import DISK_FULL_HINT, LOST_STORE_HINT, is_disk_full
from coterie_protocols.errors import UserError

BLOB_DATABASE_FILE = "packed.db"
_LOST_BLOBS_HINT = (
    "run `coterie up -d`; this machine loses its compressed logs, artifacts, source trees and caches, and fetches them "
    "when needed if another machine has them"
)
ATTACHMENTS_FILE = "attachments.db"
_LOST_ATTACHMENTS_HINT = (
    "run `coterie up -d`; this machine may delete its results of lists early, until their other holders remind it"
)
_PRIMARY_CODE = 0xFF  # the low byte of an extended result code: sqlite.org/rescode.html


class StoreFailed(UserError):
    """The database cannot be read or written. Any write in progress was rolled back completely."""

    code = "store-failed"
    exit_code = 74


@contextmanager
def translate_store_errors(path: Path) -> Generator[None, None, None]:
    """Convert errors caused by the disk, the file or another program to StoreFailed.

    Programming errors propagate unchanged.
    """
    try:
        yield
    except sqlite3.Error as error:
        failure = _convert_sqlite_error(path, error)
        if failure is None:
            raise
        raise failure from error
    except OSError as error:
        if error.errno == errno.ENOSPC:
            raise _build_disk_full_error(path) from error
        raise StoreFailed(
            f"cannot open {path}: {error.strerror}",
            f"check that {path.parent} exists and is writable by the daemon's user, and that the disk is not full",
        ) from error


def build_corruption_error(path: Path, detail: str) -> StoreFailed:
    """Return the error for a corrupt database file."""
    hints = {BLOB_DATABASE_FILE: _LOST_BLOBS_HINT, ATTACHMENTS_FILE: _LOST_ATTACHMENTS_HINT}
    next_step = hints.get(path.name, LOST_STORE_HINT)
    return StoreFailed(
        f"{path} is corrupt or not a database: {detail}",
        f"stop the daemon, move the database aside with `{build_move_aside_command(path)}`, and {next_step}",
    )


def build_move_aside_command(path: Path) -> str:
    """Return the shell command that moves a database, with its write-ahead log, into a directory beside it."""
    aside = shlex.quote(str(path.with_name("damaged")))
    return f"mkdir -p {aside} && mv {shlex.quote(str(path))}* {aside}"


def _build_disk_full_error(path: Path) -> StoreFailed:
    return StoreFailed(f"no disk space left for {path}; no partial data was written", DISK_FULL_HINT)


def _convert_sqlite_error(path: Path, error: sqlite3.Error) -> StoreFailed | None:
    if is_corruption(error):
        return build_corruption_error(path, str(error))
    if _get_primary_code(error) == sqlite3.SQLITE_FULL or is_caused_by_full_disk(path, error):
        return _build_disk_full_error(path)
    explanation = explain_sqlite_error(str(path), error, "only the daemon")
    return None if explanation is None else StoreFailed(*explanation)


def is_caused_by_full_disk(path: Path, error: sqlite3.Error) -> bool:
    """Return whether a write to the database at `path` failed while its disk has almost no space left."""
    # SQLite reports an I/O error if it cannot grow the index of its write-ahead log.
    return _get_primary_code(error) in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR) and is_disk_full(path.parent)


def is_corruption(error: sqlite3.Error) -> bool:
    """Return whether an error means that the file is corrupt."""
    return _get_primary_code(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def explain_sqlite_error(location: str, error: sqlite3.Error, owner: str) -> tuple[str, str] | None:
    """Return a message and a hint for an error caused by the disk or another program, or None for a programming error.

    `owner` describes the only process that may write the file.
    """
    match _get_primary_code(error):
        case sqlite3.SQLITE_FULL:
            return (
                f"no disk space left for {location}",
                "free some space on its file system and continue; no partial data was written",
            )
        case sqlite3.SQLITE_READONLY | sqlite3.SQLITE_PERM | sqlite3.SQLITE_CANTOPEN:
            return (
                f"cannot open or write {location} ({error.sqlite_errorname})",
                (
                    "give the current user write access to the file and its directory, and check that the file "
                    "system is not mounted read-only"
                ),
            )
        case sqlite3.SQLITE_IOERR:
            return (
                f"disk I/O error on {location} ({error.sqlite_errorname})",
                "check the disk, its free space and any quota or file size limit; no partial data was written",
            )
        case sqlite3.SQLITE_BUSY | sqlite3.SQLITE_LOCKED | sqlite3.SQLITE_PROTOCOL:
            return (
                f"{location} is locked by another program",
                f"stop that program (find it with `fuser {location}`); {owner} may write this file",
            )
        case _:
            return None


def _get_primary_code(error: sqlite3.Error) -> int | None:
    extended: int | None = getattr(error, "sqlite_errorcode", None)  # absent if raised by the Python module
    return None if extended is None else extended & _PRIMARY_CODE
