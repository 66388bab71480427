"""Remembers what has been delivered into a directory, in a database, because a run can have millions of files.

A file is recorded before it is renamed into place, together with the content that it replaces. Wherever a client is
killed, the next one therefore recognizes the file as delivered, and not as a local change.
"""

import os
import sqlite3
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from coterie.features.exec.local.records import locate_record, read_record
from coterie.formats.file_archive import FileEntry
from coterie.system.directories import fold_name
from coterie.system.disk import make_private_dir, translate_disk_errors
from coterie_protocols.errors import UserError

LOCK_WAIT_S_MAX: Final = 60.0
CHECKED_NAMES_MIN: Final = 2000
"""How many names a delivery checks for deleted files, in addition to two for each name that it has recorded."""
_SUFFIX: Final = ".v1.sqlite"
_SCHEMA: Final = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS files (name BLOB PRIMARY KEY, digest TEXT, previous TEXT, has_old_journal) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS drafts (pid INTEGER PRIMARY KEY, name BLOB);
CREATE TABLE IF NOT EXISTS checked (id INTEGER PRIMARY KEY, last_name BLOB);
"""
"""Names are blobs, because they need not be UTF-8."""
_CURRENT_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE claims (name BLOB PRIMARY KEY, digest TEXT, owner INTEGER) WITHOUT ROWID;
CREATE TABLE directories (name BLOB PRIMARY KEY, mode INTEGER, seconds INTEGER, ns INTEGER) WITHOUT ROWID;
BEGIN;
"""
"""What concerns only this delivery. It is never committed, so SQLite writes only what exceeds its cache."""


class Delivered(NamedTuple):
    digest: str
    previous: str = ""
    """The digest of what had the name before, which is still there if the client was killed."""
    has_old_journal: bool = False
    """Whether a journal of the previous content has yet to be set aside."""


class Claim(NamedTuple):
    """The first content that this delivery has for a name, whether or not it could be written."""

    digest: str
    owner: int


def _name_record(top: Path) -> str:
    return f"files {top}"


def list_delivered(top: Path) -> Iterator[str]:
    """Yield the names that were delivered to commands that were given in `top`."""
    record = locate_record(_name_record(top))
    if record.exists() or record.with_suffix(_SUFFIX).exists():
        with closing(DeliveryLog(top)) as log:
            yield from log.list_names()


class DeliveryLog:
    """Several clients can use one at the same time. The methods raise sqlite3.Error."""

    def __init__(self, top: Path) -> None:
        record = locate_record(_name_record(top))
        path = record.with_suffix(_SUFFIX)
        with translate_disk_errors(path):
            make_private_dir(path.parent)
        try:
            self._database = _connect(str(path), _SCHEMA)
        except sqlite3.DatabaseError as error:
            if error.sqlite_errorcode not in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                raise
            path.unlink()  # the user then needs --force, as for any file of unknown origin
            self._database = _connect(str(path), _SCHEMA)
        self._current = _connect("", _CURRENT_SCHEMA)  # a temporary file
        self._recorded_count = 0
        self.ignores_case = False
        """Whether names that differ only in case have one claim."""
        if record.exists():  # of release 0.6.0
            self._import_digests(dict(read_record(_name_record(top)) or {}))
            record.unlink(missing_ok=True)

    def _import_digests(self, digests: dict[str, str]) -> None:
        with self._database:
            self._database.execute("BEGIN IMMEDIATE")
            for name, digest in digests.items():
                self.record(name, Delivered(digest))

    def close(self) -> None:
        self._database.close()
        self._current.close()

    def find(self, name: str) -> Delivered:
        """The digests are empty if the name has never been delivered."""
        query = "SELECT digest, previous, has_old_journal FROM files WHERE name = ?"
        row = self._database.execute(query, (os.fsencode(name),)).fetchone()
        return Delivered(*row) if row else Delivered("")

    def record(self, name: str, delivered: Delivered) -> None:
        self._database.execute("REPLACE INTO files VALUES (?, ?, ?, ?)", (os.fsencode(name), *delivered))
        self._recorded_count += 1

    def forget_missing(self, top: Path) -> None:
        """Check the names after those that the previous delivery has checked, and start again after the last.

        The cost thus depends on this delivery and not on all earlier ones, but the checks outpace the new names.
        """
        count = CHECKED_NAMES_MIN + 2 * self._recorded_count
        (start,) = self._database.execute("SELECT last_name FROM checked").fetchone() or (b"",)
        query = "SELECT max(name), count(*) FROM (SELECT name FROM files WHERE name > ? ORDER BY name LIMIT ?)"
        end, found = self._database.execute(query, (start, count)).fetchone()
        prefix = os.fsencode(top) + b"/"
        self._database.create_function("is_present", 1, lambda name: os.path.lexists(prefix + name))
        self._database.execute("DELETE FROM files WHERE name > ? AND name <= ? AND NOT is_present(name)", (start, end))
        self._database.execute("REPLACE INTO checked VALUES (0, ?)", (end if found == count else b"",))

    def list_names(self) -> Iterator[str]:
        for (name,) in self._database.execute("SELECT name FROM files"):
            yield os.fsdecode(name)

    def find_claim(self, name: str) -> Claim | None:
        row = self._current.execute("SELECT digest, owner FROM claims WHERE name = ?", (self._to_key(name),)).fetchone()
        return Claim(*row) if row else None

    def add_claim(self, name: str, claim: Claim) -> None:
        self._current.execute("INSERT INTO claims VALUES (?, ?, ?)", (self._to_key(name), *claim))

    def _to_key(self, name: str) -> bytes:
        return os.fsencode(fold_name(name) if self.ignores_case else name)

    def add_directory(self, entry: FileEntry) -> None:
        """Of the owners that share a directory, the one that changed it last determines its time and mode."""
        self._current.execute(
            "INSERT INTO directories VALUES (?1, ?2, ?3, ?4) ON CONFLICT (name) "
            "DO UPDATE SET mode = ?2, seconds = ?3, ns = ?4 WHERE (?3, ?4) > (seconds, ns)",
            (os.fsencode(entry.name), entry.mode, *divmod(entry.mtime_ns, 10**9)),
        )

    def list_directories(self) -> Iterator[FileEntry]:
        """Each directory follows its content."""
        for name, mode, seconds, ns in self._current.execute("SELECT * FROM directories ORDER BY name DESC"):
            yield FileEntry(os.fsdecode(name), mode, seconds * 10**9 + ns, 0)

    def record_draft(self, name: str) -> None:
        """Say where this process writes its temporary file, so that another can remove it after a kill."""
        self._database.execute("REPLACE INTO drafts VALUES (?, ?)", (os.getpid(), os.fsencode(name)))

    def take_abandoned_drafts(self) -> Iterator[str]:
        for pid, name in self._database.execute("SELECT pid, name FROM drafts").fetchall():
            if pid == os.getpid() or not _is_running(pid):
                yield os.fsdecode(name)
                self._database.execute("DELETE FROM drafts WHERE pid = ?", (pid,))


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


def _connect(path: str, schema: str) -> sqlite3.Connection:
    database = sqlite3.connect(path, LOCK_WAIT_S_MAX, isolation_level=None, check_same_thread=False)
    try:
        database.executescript(schema)
    except sqlite3.Error:
        database.close()
        raise
    return database


def read_deliveries(top: Path) -> Iterator[str]:
    """Yield the names that were delivered to commands that were given in `top`. Raise UserError."""
    with explain_log_errors():
        yield from list_delivered(top)


@contextmanager
def explain_log_errors() -> Generator[None]:
    try:
        yield
    except sqlite3.Error as error:
        hint = (
            "check that ~/.local/state/coterie/exec and TMPDIR are writable and have space, then use `coterie output`"
        )
        raise UserError(f"cannot use the record of delivered files: {error}", hint) from None
