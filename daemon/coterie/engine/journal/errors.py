"""Journal errors, with hints for fixing them."""

import os
import sqlite3
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from coterie.node.store.errors import (
    build_move_aside_command,
    explain_sqlite_error,
    is_caused_by_full_disk,
    is_corruption,
)
from coterie.system.disk import DISK_FULL_HINT, DiskFailed
from coterie_protocols.errors import UserError

_CORRUPTION_MESSAGES = ("Could not decode to UTF-8", "malformed JSON")  # SQLite has no error codes for these


class DuplicateKey(UserError):
    """The key is already used by another execution, whose ID is `execution`."""

    code = "key-taken"

    def __init__(self, key: str, execution: str, workflow: str = "") -> None:
        workflow_suffix = f" of {workflow}" if workflow else ""
        hint = "use another key" + (", for example one that includes the workflow name" if workflow else "")
        super().__init__(f"execution {execution}{workflow_suffix} was already submitted with the key {key!r}", hint)
        self.key = key
        self.execution = execution


class JournalInUse(UserError):
    """Another engine is using the same journal file."""

    code = "journal-in-use"
    exit_code = 75


class JournalFailed(DiskFailed):
    """The journal cannot be read or written. Any write in progress is rolled back."""

    code = "journal-failed"


class JournalDamaged(JournalFailed):
    """The journal file is corrupt."""

    code = "journal-damaged"


@contextmanager
def translate_journal_errors(location: str) -> Generator[None]:
    """Convert disk, file and locking errors to `JournalFailed`. Programming errors propagate unchanged.

    `location` names the file in messages.
    """
    try:
        yield
    except sqlite3.Error as error:
        failure = convert_sqlite_error(location, error)
        if failure is None:
            raise
        raise failure from error
    except OSError as error:
        raise JournalFailed(
            f"cannot open or write {location}: {error.strerror}",
            "check that its directory exists and is writable, and that the disk is not full",
        ) from error


def build_corruption_error(location: str, reason: str) -> JournalDamaged:
    return JournalDamaged(
        f"{location} is damaged or is not a journal: {reason}",
        f"stop the daemon or program that uses it, move it aside with `{build_move_aside_command(Path(location))}`, "
        "and restore a backup if you have one; without a backup the engine starts with an empty journal",
    )


def convert_sqlite_error(location: str, error: sqlite3.Error) -> JournalFailed | None:
    """Return a user-facing error for `error`, or None if it indicates a bug."""
    if is_corruption(error) or str(error).startswith(_CORRUPTION_MESSAGES):
        return build_corruption_error(location, str(error))
    if os.path.isfile(location) and is_caused_by_full_disk(Path(location), error):
        return JournalFailed(f"no disk space left for {location}; no partial data was written", DISK_FULL_HINT)
    explanation = explain_sqlite_error(location, error, "only one engine")
    return None if explanation is None else JournalFailed(*explanation)
