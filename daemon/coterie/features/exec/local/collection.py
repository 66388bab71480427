"""Remembers what `coterie output NAME --new` has delivered in a directory.

Nothing is recorded before it is on the disk, so a kill loses no result. A pipe then gets those since the last commit
again, whereas a file is continued.
"""

import fcntl
import hashlib
import os
import sqlite3
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from coterie.features.exec.local.delivery_log import explain_log_errors
from coterie.features.exec.local.durability import sync_files
from coterie.features.exec.local.output_log import OutputLog, read_output
from coterie.features.exec.local.records import locate_record
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.lists.records import Row
from coterie.system.disk import make_private_dir
from coterie_protocols.errors import UserError

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS runs (run TEXT PRIMARY KEY, series TEXT, ended_ms INTEGER);
CREATE TABLE IF NOT EXISTS results (series TEXT, id BLOB, has_files, PRIMARY KEY (series, id)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS files (run TEXT, path BLOB, item BLOB, PRIMARY KEY (run, path)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS progress (id INTEGER PRIMARY KEY, checked_ms INTEGER);
CREATE TABLE IF NOT EXISTS logs (run TEXT PRIMARY KEY, inode TEXT, size INTEGER);
"""
"""`runs` are those that are not offered again. `results` have been printed, and belong to a series, because a retry
contains the results of the run that it continues. `files` are those of the runs that were delivered in part, and
`logs` says where their recorded output ends in the file behind standard output."""


class Collection:
    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    @classmethod
    @contextmanager
    def open(cls, directory: str, name: str) -> Generator["Collection"]:
        """Raise UserError or OSError."""
        path = locate_record(f"collection {name} {directory}")
        make_private_dir(path.parent)
        with path.with_suffix(".lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise UserError(f"another command is delivering {name} here", "wait for it to end") from None
            with explain_log_errors(), closing(sqlite3.connect(path.with_suffix(".v1.sqlite"))) as database:
                database.executescript(_SCHEMA)
                yield cls(database)

    def has_run(self, run: str, ended_ms: int) -> bool:
        """A provisional result can be replaced by another, which has ended at another time."""
        query = "SELECT 1 FROM runs WHERE run = ? AND ended_ms = ?"
        return self._database.execute(query, (run, ended_ms)).fetchone() is not None

    def add_run(self, run: str, series: str, ended_ms: int) -> None:
        self._database.rollback()  # what a failed delivery has not committed may not have arrived
        with self._database:
            self._database.execute("REPLACE INTO runs VALUES (?, ?, ?)", (run, series, ended_ms))
            self._database.execute("DELETE FROM files WHERE run = ?", (run,))
            self._database.execute("DELETE FROM logs WHERE run = ?", (run,))

    def get_checked_ms(self) -> int:
        """Return when a call last found no finished run left to deliver, or 0."""
        (checked_ms,) = self._database.execute("SELECT max(checked_ms) FROM progress").fetchone()
        return int(checked_ms or 0)

    def note_checked(self, now_ms: int) -> None:
        with self._database:
            self._database.execute("REPLACE INTO progress VALUES (1, ?)", (now_ms,))

    def forget_pruned(self, known_series: set[str], horizon_ms: int) -> None:
        """A newer series can be unknown only because the daemon has returned with old state."""
        query = "SELECT series FROM runs GROUP BY series HAVING max(ended_ms) < ?"
        old = [row for row in self._database.execute(query, (horizon_ms,)) if row[0] not in known_series]
        with self._database:
            self._database.executemany("DELETE FROM results WHERE series = ?", old)
            self._database.executemany("DELETE FROM runs WHERE series = ?", old)

    def open_receipt(self, run: str, series: str, ended_ms: int) -> "Receipt":
        return Receipt(self._database, run, series, ended_ms)


class Receipt:
    """What has arrived of one run. A result is the `row` of an item, or None for the output of one command."""

    def __init__(self, database: sqlite3.Connection, run: str, series: str, ended_ms: int) -> None:
        self._database = database
        self._ended_ms = ended_ms
        self._run = run
        self._series = series
        self._written: set[Path] = set()
        self._log: OutputLog | None = None
        self.is_complete = False
        """Whether all of the run's output and files have arrived, even if the run itself has failed."""

    def continue_log(self, stdout: StandardOutput) -> OutputLog | None:
        """Return where to print, if standard output is a file."""
        status = stdout.stat_file()
        if status is None:
            return None
        query = "SELECT size FROM logs WHERE run = ? AND inode = ?"
        (start,) = self._database.execute(query, (self._run, str(status.st_ino))).fetchone() or (status.st_size,)
        if not read_output(start, start + 1):
            start = status.st_size
        self._log = OutputLog(stdout, start, status.st_size, begin=lambda: None)
        self.commit(stdout)
        return self._log

    def _identify(self, row: Row | None) -> tuple[str, bytes]:
        result = (
            (self._run, self._ended_ms) if row is None else (row.position, row.run_attempt, row.started_ms, row.item)
        )
        return self._series, hashlib.sha256(ascii(result).encode()).digest()[:12]

    def has_printed(self, row: Row | None) -> bool:
        query = "SELECT 1 FROM results WHERE series = ? AND id = ?"
        return self._database.execute(query, self._identify(row)).fetchone() is not None

    def has_delivered(self, row: Row) -> bool:
        query = "SELECT 1 FROM results WHERE series = ? AND id = ? AND has_files"
        return self._database.execute(query, self._identify(row)).fetchone() is not None

    def add(self, row: Row | None, files: Sequence[Path], *, has_files: bool, awaits_change: bool = False) -> None:
        """Note a result that has been printed. It `has_files` unless some are still to be written."""
        is_delivered = has_files and not awaits_change
        self._database.execute("REPLACE INTO results VALUES (?, ?, ?)", (*self._identify(row), is_delivered))
        if row is not None and is_delivered:
            writers = [(self._run, os.fsencode(path), os.fsencode(row.item)) for path in files]
            self._database.executemany("REPLACE INTO files VALUES (?, ?, ?)", writers)
        self._written.update(files)

    def claim_file(self, row: Row, path: Path, *, force: bool) -> str:
        """The rest of an interrupted delivery must keep the files of the run's other items."""
        query = "SELECT item FROM files WHERE run = ? AND path = ? AND item != ?"
        found = self._database.execute(query, (self._run, os.fsencode(path), os.fsencode(row.item))).fetchone()
        return os.fsdecode(found[0]) if found and not force else ""

    def commit(self, stdout: StandardOutput, *, is_complete: bool = False) -> None:
        if not stdout.make_durable():
            self._database.rollback()
            return
        sync_files(self._written)
        self._written.clear()
        if self._log is not None and (status := stdout.stat_file()) is not None:
            end = (self._run, str(status.st_ino), self._log.note_recorded(status.st_size))
            self._database.execute("REPLACE INTO logs VALUES (?, ?, ?)", end)
        self._database.commit()
        self.is_complete = is_complete
