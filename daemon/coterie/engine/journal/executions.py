"""Lookup of executions by ID, ID prefix, key or state."""

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import Final

from coterie.engine.journal.errors import DuplicateKey, build_corruption_error
from coterie.engine.journal.file import JournalFile, Row
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.journal.rows import EXECUTIONS, PUT_EXECUTION, PUT_SUBMISSION, decode_execution, encode_execution
from coterie.engine.journal.rows import encode_json_column as _json
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import NotFound, UserError

PREFIX_CHARS_MIN: Final = 4
CANDIDATES_MAX: Final = 5
NUMBERS_MAX: Final = 10_000  # size of the cache from ID to row number
DOCUMENT_BYTES_MAX: Final = 64 * 1024 * 1024  # size of the document cache; running executions hold theirs anyway

_LAST: Final = {
    "@last": EXECUTIONS + "ORDER BY e.number DESC LIMIT 1",
    "@last-failed": EXECUTIONS + "WHERE e.state = 'failed' ORDER BY e.number DESC LIMIT 1",
}
_WITH_PREFIX: Final = (
    "SELECT id, workflow FROM execution WHERE id >= ? AND id < ? || char(0x10FFFF) ORDER BY id LIMIT ?"
)
_UNFINISHED: Final = EXECUTIONS + "WHERE e.state IN ('pending', 'running', 'paused') ORDER BY e.number"


class ExecutionRecords:
    """The execution records and workflow documents in `file`."""

    def __init__(self, file: JournalFile) -> None:
        self._file = file
        self._numbers = BoundedCache[str, int](NUMBERS_MAX, lru=False)
        self._documents = BoundedCache[str, bytes](max_weight=DOCUMENT_BYTES_MAX)

    def get_number(self, id_: str) -> int:
        """Return the internal number that keys an execution's rows. Raise NotFound."""
        cached = self._numbers.get(id_)
        if cached is not None:
            return cached
        row = self._file.fetch_one("SELECT number FROM execution WHERE id = ?", (id_,))
        if row is None:
            raise _build_not_found_error(id_)
        self._numbers.put(id_, int(row[0]))
        return int(row[0])

    def add(self, record: ExecutionRecord) -> int:
        """Insert an execution and return its number. Must be called in a transaction.

        A rerun takes over the key of its origin. Raise DuplicateKey if any other execution has the key.
        """
        if record.key is not None:
            key_owner = self._file.fetch_one("SELECT id FROM execution WHERE key = ?", (record.key,))
            if key_owner is not None and key_owner[0] != record.origin:
                raise DuplicateKey(record.key, str(key_owner[0]))
            self._file.connection.execute("UPDATE execution SET key = NULL WHERE key = ?", (record.key,))
        connection = self._file.connection
        number = connection.execute(PUT_EXECUTION, encode_execution(record, self._store_plan(record))).lastrowid
        assert number is not None
        connection.execute(PUT_SUBMISSION, (number, _json(record.inputs), _json(record.code)))
        return number

    def cache_added(self, record: ExecutionRecord, number: int) -> None:
        """Cache a new execution. Call this after the transaction of `add` has been committed."""
        self._numbers.put(record.id, number)
        self._documents.put(record.plan_hash, record.document, len(record.document))

    def evict(self, id_: str) -> None:
        """Remove a deleted execution from the cache."""
        self._numbers.discard(id_)

    def get(self, id_: str) -> ExecutionRecord:
        """Return the execution with this ID. Raise NotFound."""
        return self._fetch_one(EXECUTIONS + "WHERE e.id = ?", id_)

    def find(self, prefix: str) -> ExecutionRecord:
        """Return the execution that matches a unique ID prefix, `@last` or `@last-failed`.

        Raise NotFound or UserError if the lookup fails.
        """
        if prefix in _LAST:
            rows = self._file.fetch_all(_LAST[prefix])
            if not rows:
                raise NotFound(f"no execution matches {prefix}", "see `coterie list`")
            return self._decode_record(rows[0])
        return self.get(self._resolve_prefix(prefix))

    def find_by_key(self, key: str) -> ExecutionRecord | None:
        """Return the execution submitted with `key`, if any."""
        rows = self._file.fetch_all(EXECUTIONS + "WHERE e.key = ?", (key,))
        return self._decode_record(rows[0]) if rows else None

    def list_newest(self, limit: int, workflow: str | None) -> list[ExecutionRecord]:
        """Return executions, newest first, without their documents."""
        where, values = ("", ()) if workflow is None else ("WHERE e.workflow = ? ", (workflow,))
        rows = self._file.fetch_all(f"{EXECUTIONS}{where}ORDER BY e.number DESC LIMIT ?", (*values, limit))
        with self.translate_decode_errors():
            return [decode_execution(row, b"") for row in rows]

    def list_unfinished(self) -> list[ExecutionRecord]:
        """Return the unfinished executions, oldest first."""
        return [self._decode_record(row) for row in self._file.fetch_all(_UNFINISHED)]

    def list_sources(self) -> set[str]:
        """Return the source trees of all executions, finished or not."""
        return {
            source for (source,) in self._file.fetch_all("SELECT DISTINCT source FROM execution WHERE source NOT NULL")
        }

    @contextmanager
    def translate_decode_errors(self) -> Generator[None]:
        """Report rows that cannot be decoded as file corruption rather than as a bug."""
        try:
            yield
        except (ValueError, TypeError, RecursionError) as error:
            raise build_corruption_error(self._file.location, str(error)) from error

    def _resolve_prefix(self, prefix: str) -> str:
        if len(prefix) < PREFIX_CHARS_MIN:
            raise UserError(f"ID prefix {prefix!r} is too short", f"use at least {PREFIX_CHARS_MIN} characters")
        rows = self._file.fetch_all(_WITH_PREFIX, (prefix, prefix, CANDIDATES_MAX + 1))
        if not rows:
            raise _build_not_found_error(prefix)
        if len(rows) > 1 and rows[0][0] != prefix:
            raise UserError(
                f"ID prefix {prefix!r} is ambiguous: it matches {_format_candidates(rows)}", "use a longer prefix"
            )
        return str(rows[0][0])

    def _fetch_one(self, sql: str, id_: str) -> ExecutionRecord:
        rows = self._file.fetch_all(sql, (id_,))
        if not rows:
            raise _build_not_found_error(id_)
        return self._decode_record(rows[0])

    def _decode_record(self, row: Row) -> ExecutionRecord:
        document = self._load_document(row[4])
        with self.translate_decode_errors():
            return decode_execution(row, document)

    def _store_plan(self, record: ExecutionRecord) -> int:
        """Store the workflow document unless it already exists, and return its number."""
        row = self._file.fetch_one(
            "SELECT number, document = ? FROM plan WHERE hash = ?", (record.document, record.plan_hash)
        )
        if row is not None:
            if not row[1]:
                raise ValueError(f"plan hash {record.plan_hash} already belongs to a different document")
            return int(row[0])
        sql = "INSERT INTO plan (hash, document) VALUES (?, ?)"
        number = self._file.connection.execute(sql, (record.plan_hash, record.document)).lastrowid
        assert number is not None
        return number

    def _load_document(self, plan_hash: str) -> bytes:
        document = self._documents.get(plan_hash)
        if document is None:
            row = self._file.fetch_one("SELECT document FROM plan WHERE hash = ?", (plan_hash,))
            document = b"" if row is None else bytes(row[0])
            self._documents.put(plan_hash, document, len(document))
        return document


def _build_not_found_error(id_: str) -> NotFound:
    return NotFound(f"there is no execution {id_!r}", "see `coterie list`")


def _format_candidates(rows: Sequence[Row]) -> str:
    listing = ", ".join(f"{id_} ({workflow})" for id_, workflow in rows[:CANDIDATES_MAX])
    return listing + (" and more" if len(rows) > CANDIDATES_MAX else "")
