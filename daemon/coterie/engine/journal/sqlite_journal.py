"""The SQLite implementation of `Journal`."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from coterie.engine.journal.executions import ExecutionRecords
from coterie.engine.journal.file import Durability, JournalFile, Row
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, StepRow
from coterie.engine.journal.retention import BlobsPort, PruneBatchResult, ResultFiles, Retention
from coterie.engine.journal.rows import (
    AT_POSITION,
    NOTES,
    PUT_NOTE,
    PUT_STEP,
    STEP,
    STEPS_FROM,
    build_update_statement,
    decode_note,
    decode_step_row,
    encode_note,
    encode_step_row,
)
from coterie.engine.journal.timeline import AttemptRecord, StepTimes, Timeline, Totals, iter_rows_in_chunks

INLINE_BYTES_MAX: Final = 64 * 1024
RESULT_ROWS: Final = 64  # results read per query, regardless of size

_RESULT: Final = f"SELECT result, result_blob FROM step WHERE {AT_POSITION}"
_RESULTS: Final = (
    "SELECT position, result, result_blob FROM step WHERE key >= (?1 << 32) + ?2 AND key < (?1 << 32) + ?3 "
    "AND (result IS NOT NULL OR result_blob IS NOT NULL) ORDER BY key LIMIT ?4"
)
_LAST_NOTE: Final = "SELECT coalesce(max(sequence), 0) FROM note WHERE execution = ?"
_NEEDS_FILE: Final = "INSERT OR IGNORE INTO result_file (cid, execution, bytes) VALUES (?, ?, ?)"


class SqliteJournal:
    """A journal in the file `path`, or in memory if it is None. For use by one engine and one thread at a time.

    A result larger than `result_inline_bytes_max` is stored in `blobs`, or else in the directory `<path>.results`, and
    is durable before the row that references it. An in-memory journal without `blobs` keeps all results inline.

    Methods are atomic and raise JournalFailed (a DiskFailed) on failure. The constructor can also raise JournalInUse.
    """

    def __init__(
        self,
        path: Path | None,
        *,
        durability: Durability = "strict",
        result_inline_bytes_max: int = INLINE_BYTES_MAX,
        blobs: BlobsPort | None = None,
    ) -> None:
        self._file = JournalFile(path, durability)
        self._inline_bytes_max = result_inline_bytes_max
        self._results = ResultFiles(blobs, None if path is None else path.with_name(f"{path.name}.results"))
        self._executions = ExecutionRecords(self._file)
        self._timeline = Timeline(self._file, self._executions)
        self._retention = Retention(self._file, self._executions, self._results)

    def create(self, record: ExecutionRecord, rows: Iterable[StepRow] = (), *, sync: bool = True) -> None:
        """Store a new execution with its initial rows, which are for steps that were started or reused from its origin.

        Raise DuplicateKey if another execution has the key. Without `sync`, the execution becomes durable with the next
        commit of any execution.
        """
        file_refs: list[Row] = []
        with self._file.transaction(sync=sync) as connection:
            number = self._executions.add(record)
            connection.executemany(PUT_STEP, self._encode_rows(number, rows, file_refs))
            connection.executemany(_NEEDS_FILE, file_refs)
        self._executions.cache_added(record, number)

    def commit(
        self,
        execution: str,
        rows: Sequence[StepRow] = (),
        notes: Sequence[JournalNote] = (),
        change: ExecutionChange | None = None,
    ) -> None:
        """Write rows, notes and the change in one transaction. Raise DiskFailed or NotFound.

        Rows replace existing ones, except that a completed row without a result or blob keeps the stored result of the
        same attempt. This lets callers write back rows that they read without results.
        """
        number = self._executions.get_number(execution)
        file_refs: list[Row] = []
        values = self._encode_rows(number, rows, file_refs)  # large results must be on disk before their rows
        with self._file.transaction() as connection:
            connection.executemany(PUT_STEP, values)
            if file_refs:
                connection.executemany(_NEEDS_FILE, file_refs)
            if notes:
                numbered = enumerate(notes, self._file.fetch_int(_LAST_NOTE, (number,)) + 1)
                connection.executemany(PUT_NOTE, [encode_note(number, sequence, note) for sequence, note in numbered])
            if change is not None:
                self._update_execution(number, change)

    def execution(self, id_: str) -> ExecutionRecord:
        """Return the execution with this ID. Raise NotFound."""
        return self._executions.get(id_)

    def find(self, prefix: str) -> ExecutionRecord:
        """Return the execution that matches a unique ID prefix (at least 4 characters), `@last` or `@last-failed`.

        Raise NotFound, or UserError listing the candidates if the prefix is ambiguous.
        """
        return self._executions.find(prefix)

    def by_key(self, key: str) -> ExecutionRecord | None:
        """Return the execution submitted with `key`, if any."""
        return self._executions.find_by_key(key)

    def executions(self, limit: int, workflow: str | None = None) -> list[ExecutionRecord]:
        """Return executions, newest first, with empty documents."""
        return self._executions.list_newest(limit, workflow)

    def unfinished(self) -> list[ExecutionRecord]:
        """Return the unfinished executions, oldest first."""
        return self._executions.list_unfinished()

    def sources(self) -> set[str]:
        """Return the source trees of all executions, finished or not."""
        return self._executions.list_sources()

    def rows(self, execution: str, start: int = 0, limit: int | None = None) -> Iterator[StepRow]:
        """Yield step rows in position order from `start`, without their results (see `result`).

        Rows are read in chunks and may change between chunks.
        """
        number = self._executions.get_number(execution)
        return self._decode_rows(iter_rows_in_chunks(self._file, STEPS_FROM, number, start, limit))

    def row(self, execution: str, position: int) -> StepRow | None:
        """Return one step row, without its result."""
        row = self._file.fetch_one(STEP, (self._executions.get_number(execution), position))
        if row is None:
            return None
        with self._executions.translate_decode_errors():
            return decode_step_row(row)

    def result(self, execution: str, position: int) -> bytes | None:
        """Return the JSON result of a completed step, whether inline or in a blob, or None if it has none."""
        row = self._file.fetch_one(_RESULT, (self._executions.get_number(execution), position))
        if row is None:
            return None
        result, blob = row
        return result if blob is None else self._results.get(blob)

    def results(self, execution: str, start: int, count: int) -> Iterator[tuple[int, bytes]]:
        """Yield (position, result) for the steps in [start, start + count) that have a result, in order."""
        return self._iter_results(self._executions.get_number(execution), start, start + count)

    def notes(self, execution: str, position: int | None = None, after: int = 0) -> list[tuple[int, JournalNote]]:
        """Return (sequence number, note) pairs in order, optionally only those of the step at `position`."""
        number = self._executions.get_number(execution)
        position_filter, values = ("", ()) if position is None else (" AND position = ?", (position,))
        rows = self._file.fetch_all(f"{NOTES}{position_filter} ORDER BY sequence", (number, after, *values))
        with self._executions.translate_decode_errors():
            return [decode_note(row) for row in rows]

    def signals(self, execution: str, name: str) -> list[tuple[int, JournalNote]]:
        """Return the "signalled" notes with this signal name, in order."""
        return self._timeline.signals(execution, name)

    def times(self, execution: str) -> Iterator[StepTimes]:
        """Yield each step's ready, start and end times in position order, for timelines and metrics."""
        return self._timeline.times(execution)

    def attempts(self, execution: str, position: int | None = None) -> Iterator[AttemptRecord]:
        """Yield the attempts of all steps, or of one. See `Timeline.attempts` for the notes that this relies on."""
        return self._timeline.attempts(execution, position)

    def totals(self, execution: str) -> Totals:
        """Return totals over the steps of an execution, including map children."""
        return self._timeline.totals(execution)

    def step_totals(self, plan_hash: str, executions_max: int) -> dict[int, Totals]:
        """Return totals by step position over the newest executions of a plan."""
        return self._timeline.step_totals(plan_hash, executions_max)

    def repeated_ms(self, execution: str) -> int:
        """Return the milliseconds spent on attempts that were later retried."""
        return self._timeline.repeated_ms(execution)

    def prune(self, keep_bytes_max: int, keep_s: float, now_ms: int) -> int:
        """Delete finished executions, oldest first, until both limits are met. Return the number deleted.

        The freed space is returned to the file system. This can be slow, so use `prune_batch` and `compact` in an event
        loop.
        """
        count, has_more = 0, True
        while has_more:  # terminates: every batch deletes rows
            batch = self.prune_batch(keep_bytes_max, keep_s, now_ms)
            count, has_more = count + batch.executions, batch.has_more
        while self.compact():  # terminates: every call releases pages
            pass
        return count

    def prune_batch(self, keep_bytes_max: int, keep_s: float, now_ms: int) -> PruneBatchResult:
        """Run one batch of `prune`, which blocks for a few milliseconds. Repeat while the result has `has_more` set."""
        return self._retention.prune_batch(keep_bytes_max, keep_s, now_ms)

    def compact(self) -> bool:
        """Truncate a large WAL and release free pages. Return whether more work remains. Call this while idle."""
        return self._file.compact()

    def get_used_bytes(self) -> int:
        """Return the disk usage that `prune` compares with `keep_bytes_max`."""
        return self._retention.get_used_bytes()

    def quick_check(self) -> tuple[str, ...]:
        """Return the file's integrity problems, or an empty tuple. Reads every page."""
        return self._file.quick_check()

    def close(self) -> None:
        """Flush pending writes and release the file. Idempotent."""
        self._file.close()

    def _encode_rows(self, number: int, rows: Iterable[StepRow], file_refs: list[Row]) -> list[Sequence[object]]:
        """Encode rows, moving large results to files and appending the references to `file_refs`."""
        values: list[Sequence[object]] = []
        for row in rows:
            result, blob = row.result, row.result_blob
            if result is not None and len(result) > self._inline_bytes_max and self._results.usable:
                blob = self._results.put(result)
                file_refs.append((blob, number, len(result)))
                result = None
            elif blob is not None:
                file_refs.append((blob, number, self._results.get_size(blob)))
            values.append(encode_step_row(number, row, result, blob))
        return values

    def _iter_results(self, number: int, start: int, end: int) -> Iterator[tuple[int, bytes]]:
        while rows := self._file.fetch_all(_RESULTS, (number, start, end, RESULT_ROWS)):
            for position, result, blob in rows:
                yield position, result if blob is None else self._results.get(blob)
            start = rows[-1][0] + 1

    def _update_execution(self, number: int, change: ExecutionChange) -> None:
        sql, values = build_update_statement(change)
        if sql:
            self._file.connection.execute(sql, (*values, number))

    def _decode_rows(self, rows: Iterator[Row]) -> Iterator[StepRow]:
        with self._executions.translate_decode_errors():
            for row in rows:
                yield decode_step_row(row)
