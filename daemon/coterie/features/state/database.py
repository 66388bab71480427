"""The file in which a machine stores one state: its blocks, and the newest save of each run.

A block is stored only after the blocks that it links to. Having a root therefore means having the whole save, and a
transfer can skip every subtree whose root is there. Blocks count their references, so that freeing a replaced save also
costs only what changed.
"""

import sqlite3
import threading
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.features.state.blocks import Block, compute_digest, decode_block_untrusted
from coterie.system.disk import DISK_FULL_HINT, DiskFailed, NewerFormat, explain_newer_format, make_private_dir
from coterie_protocols.errors import UserError

FORMAT: Final = 1
SPACE_CHECK_BYTES: Final = 1024**2
_SETUP: Final = f"""
PRAGMA auto_vacuum = FULL;
BEGIN;
CREATE TABLE blocks (id INTEGER PRIMARY KEY, digest BLOB UNIQUE, uses INTEGER DEFAULT 0, stamp BLOB);
CREATE INDEX unused ON blocks (id) WHERE uses = 0;
CREATE INDEX stamps ON blocks (stamp) WHERE stamp IS NOT NULL;
CREATE TABLE contents (id INTEGER PRIMARY KEY, encoded BLOB);
CREATE TABLE saves (run TEXT PRIMARY KEY, root BLOB, record BLOB);
PRAGMA user_version = {FORMAT};
COMMIT;
"""


class DamagedState(UserError):
    """A stored state is unusable. Its file loses the damaged saves when it is closed."""


@dataclass(frozen=True, slots=True)
class StoredSave:
    key: str
    root: bytes
    record: bytes


class StateDatabase:
    """Opens its file on first use. All methods block, are thread-safe, and may raise UserError.

    `require_space` gets the number of bytes that were added since then, and raises UserError if they are too many.
    """

    def __init__(self, path: Path, require_space: Callable[[int], None] = lambda _: None) -> None:
        self.path = path
        self.require_space = require_space
        self.is_damaged = False
        self._connection: sqlite3.Connection | None = None
        self._lock = threading.RLock()
        self._added_bytes = 0
        self._checked_bytes = 0

    @contextmanager
    def _use(self) -> Generator[sqlite3.Connection]:
        with self._lock:
            try:
                yield self._connection or self._connect()
            except sqlite3.DatabaseError as error:
                self._disconnect()  # this rolls back, so that no block remains without its content
                has_bad_schema = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_ERROR
                if isinstance(error, sqlite3.OperationalError) and not has_bad_schema:
                    raise DiskFailed(f"cannot store the job's state: {error}", DISK_FULL_HINT) from None
                raise self._mark_damaged(str(error)) from None

    def _connect(self) -> sqlite3.Connection:
        make_private_dir(self.path.parent)
        self._connection = sqlite3.connect(self.path, check_same_thread=False)
        self._connection.executescript("PRAGMA synchronous = EXTRA; PRAGMA secure_delete = OFF")
        [(version,)] = self._connection.execute("PRAGMA user_version")
        if version > FORMAT:
            self._disconnect()
            raise NewerFormat(*explain_newer_format(self.path, version, FORMAT))
        if not version:
            self._connection.executescript(_SETUP)
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None
        self._added_bytes = self._checked_bytes = 0

    def _mark_damaged(self, reason: str) -> DamagedState:
        self.is_damaged = True
        return DamagedState(f"the stored state is damaged: {reason}", "check this machine's disk")

    def select_missing(self, digests: Iterable[bytes]) -> list[bytes]:
        with self._use() as connection:
            return [digest for digest in dict.fromkeys(digests) if not _has(connection, digest)]

    def get(self, digest: bytes) -> Block:
        with self._use() as connection:
            query = "SELECT CAST(encoded AS BLOB) FROM blocks JOIN contents USING (id) WHERE digest = ?"
            row = connection.execute(query, (digest,)).fetchone()
        if row is None or compute_digest(row[0] or b"") != digest:
            raise self._mark_damaged("a block is missing or has changed")
        return decode_block_untrusted(row[0])

    def put(self, block: Block) -> bytes:
        """Store a block, and return its digest. It lasts beyond `close` only as part of a save."""
        encoded = block.encode()
        digest = compute_digest(encoded)
        with self._use() as connection:
            if not _has(connection, digest):
                self._count_added(len(encoded))
                _add_uses(connection, block.links, 1)
                id_ = connection.execute("INSERT INTO blocks (digest) VALUES (?)", (digest,)).lastrowid
                connection.execute("INSERT INTO contents VALUES (?, ?)", (id_, encoded))
        return digest

    def _count_added(self, size: int) -> None:
        if self._added_bytes + size > self._checked_bytes:
            self.require_space(self._added_bytes + SPACE_CHECK_BYTES)
            self._checked_bytes = self._added_bytes + SPACE_CHECK_BYTES
        self._added_bytes += size

    def find_stamped(self, stamp: bytes) -> bytes | None:
        with self._use() as connection:
            row = connection.execute("SELECT digest FROM blocks WHERE stamp = ?", (stamp,)).fetchone()
        return row[0] if row else None

    def set_stamp(self, digest: bytes, stamp: bytes | None) -> None:
        """Remember which version of a file in the workspace a block describes."""
        with self._use() as connection:
            connection.execute("UPDATE blocks SET stamp = ? WHERE digest = ?", (stamp, digest))

    def list_records(self) -> list[bytes]:
        with self._use() as connection:
            return [record for (record,) in connection.execute("SELECT record FROM saves")]

    def require_saves(self, saves: Iterable[StoredSave]) -> None:
        """Raise DamagedState unless the file lists these saves. This does not read their blocks."""
        with self._use() as connection:
            for save in saves:
                query = "SELECT 1 FROM saves WHERE run = ? AND root = ? AND record = ?"
                if connection.execute(query, (save.key, save.root, save.record)).fetchone() is None:
                    raise self._mark_damaged("a save is missing or has changed")

    def replace_save(self, run: str, root: bytes, record: bytes) -> None:
        """Replace a run's save atomically and durably."""
        with self._use() as connection:
            _add_uses(connection, (root,), 1)
            self.remove_save(run)
            connection.execute("INSERT INTO saves VALUES (?, ?, ?)", (run, root, record))
            connection.commit()

    def remove_save(self, run: str) -> None:
        with self._use() as connection:
            for row in connection.execute("SELECT root FROM saves WHERE run = ?", (run,)).fetchall():
                _add_uses(connection, row, -1)
            connection.execute("DELETE FROM saves WHERE run = ?", (run,))

    def flush(self) -> None:
        with self._use() as connection:
            connection.commit()

    def close(self, saves: Sequence[StoredSave] = ()) -> list[StoredSave]:
        """Free all that belongs to no save. Nobody may be using the database, but it can be used again afterward.

        A damaged file keeps only those of `saves` that are intact. Return the others.
        """
        try:
            if self._connection is not None and not self.is_damaged:
                if not self.list_records():
                    self.delete()
                    return list(saves)
                self._free_unused()
        except DamagedState:
            if not saves:
                self.delete()
                raise
        finally:
            self._disconnect()
        return self._rebuild(saves) if self.is_damaged else []

    def _rebuild(self, saves: Sequence[StoredSave]) -> list[StoredSave]:
        """Copy the intact saves to a new file, because damage can also be in SQLite's own pages. Return the others."""
        rebuilt = StateDatabase(self.path.with_suffix(".new"))
        rebuilt.delete()  # a crash may have left it
        damaged: list[StoredSave] = []
        try:
            for save in saves:
                try:
                    rebuilt.copy_tree(self, save.root)
                    rebuilt.replace_save(save.key, save.root, save.record)
                except DamagedState:
                    damaged.append(save)
            rebuilt.close()
            self._disconnect()
            if len(damaged) == len(saves):
                self.delete()
            else:
                rebuilt.path.replace(self.path)
        finally:
            rebuilt.delete()
            self._disconnect()
        self.is_damaged = False
        return damaged

    def copy_tree(self, source: "StateDatabase", root: bytes, checkpoint: Callable[[], None] = lambda: None) -> None:
        if self.select_missing([root]):
            checkpoint()
            block = source.get(root)
            for link in block.links:
                self.copy_tree(source, link, checkpoint)
            self.put(block)

    def delete(self) -> None:
        """Delete the file, which also works on a full disk."""
        self._disconnect()
        self.path.unlink(missing_ok=True)
        self.path.with_name(f"{self.path.name}-journal").unlink(missing_ok=True)
        self.is_damaged = False

    def _free_unused(self) -> None:
        with self._use() as connection:
            while row := connection.execute("SELECT id, digest FROM blocks WHERE uses = 0 LIMIT 1").fetchone():
                id_, digest = row
                _add_uses(connection, self.get(digest).links, -1)
                connection.execute("DELETE FROM blocks WHERE id = ?", (id_,))
                connection.execute("DELETE FROM contents WHERE id = ?", (id_,))
            connection.commit()


def _has(connection: sqlite3.Connection, digest: bytes) -> bool:
    return connection.execute("SELECT 1 FROM blocks WHERE digest = ?", (digest,)).fetchone() is not None


def _add_uses(connection: sqlite3.Connection, digests: tuple[bytes, ...], count: int) -> None:
    for digest in digests:
        if not connection.execute("UPDATE blocks SET uses = uses + ? WHERE digest = ?", (count, digest)).rowcount:
            raise sqlite3.OperationalError("an earlier write has failed")
