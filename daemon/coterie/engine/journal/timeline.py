"""Attempts, wait times, durations and totals, computed from an execution's rows and notes."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from coterie.engine.journal.executions import ExecutionRecords
from coterie.engine.journal.file import JournalFile, Row
from coterie.engine.journal.port import JournalNote
from coterie.engine.journal.rows import FROM_POSITION, NOTES, OF_EXECUTION, decode_note
from coterie.engine.model import Json, StepState

CHUNK_ROWS: Final = 1_000  # rows per query; no read transaction stays open between chunks

_TIMES: Final = f"SELECT position, attempt, state, ready_ms, started_ms, ended_ms FROM step WHERE {FROM_POSITION}"
_FAILURES: Final = NOTES + " AND kind IN ('failed', 'lost') AND position IS NOT NULL"
_SIGNALS: Final = NOTES + " AND kind = 'signalled' AND json_extract(body, '$.name') = ? ORDER BY sequence"
_SUMS: Final = """
    count(*), sum(state = 'completed'), sum(state = 'failed'), sum(state = 'skipped'), sum(state = 'cancelled'),
    sum(ended_ms - started_ms), sum(started_ms - ready_ms), max(started_ms - ready_ms),
    sum(max(attempt - 1 - lost, 0)), sum(lost)"""
_OF_EXECUTION: Final = f"SELECT {_SUMS} FROM step WHERE {OF_EXECUTION}"
_BY_STEP: Final = f"""
    SELECT position, {_SUMS} FROM (
        SELECT e.number << 32 AS first, (e.number + 1) << 32 AS behind
        FROM execution e JOIN plan p ON p.number = e.plan WHERE p.hash = ? ORDER BY e.number DESC LIMIT ?)
    CROSS JOIN step ON key >= first AND key < behind
    GROUP BY position ORDER BY position"""
_RETRIED_DURATION: Final = """
    SELECT sum(coalesce(json_extract(n.body, '$.ended_ms'), n.at_ms) - json_extract(n.body, '$.started_ms'))
    FROM note n JOIN step s ON s.key = (n.execution << 32) + n.position
    WHERE n.execution = ? AND n.kind IN ('failed', 'lost') AND json_extract(n.body, '$.attempt') < s.attempt"""


class StepTimes(NamedTuple):
    """When a step became ready, started its current attempt and ended, in Unix milliseconds or None."""

    position: int
    attempt: int
    state: StepState
    ready_ms: int | None
    started_ms: int | None
    ended_ms: int | None


@dataclass(frozen=True, slots=True)
class AttemptRecord:
    """One attempt of a step. Times are Unix milliseconds, and `ended_ms` is None while it is running.

    For an attempt recorded in a note, `state` is "failed" or "lost" and `note` is the note's body. Otherwise `state` is
    the step's state.
    """

    position: int
    attempt: int
    state: str
    started_ms: int | None
    ended_ms: int | None
    note: Mapping[str, Json] = field(default_factory=dict[str, Json])


@dataclass(frozen=True, slots=True)
class Totals:
    """Totals over step rows. Times are in milliseconds.

    `ran_ms` covers only the last attempt of each step. `waited_ms` is the time from when the step became ready until
    that attempt started. `retries` counts attempts that followed a failure. `lost` counts attempts that an engine crash
    interrupted.
    """

    steps: int
    completed: int
    failed: int
    skipped: int
    cancelled: int
    ran_ms: int
    waited_ms: int
    waited_ms_max: int
    retries: int
    lost: int


class Timeline:
    """Timing queries over the executions in `file`. Methods raise NotFound for an unknown execution."""

    def __init__(self, file: JournalFile, executions: ExecutionRecords) -> None:
        self._file = file
        self._executions = executions

    def times(self, execution: str) -> Iterator[StepTimes]:
        """Yield each step's times in position order. Rows are read in chunks and may change between chunks."""
        number = self._executions.get_number(execution)
        return map(StepTimes._make, iter_rows_in_chunks(self._file, _TIMES, number, 0))

    def attempts(self, execution: str, position: int | None = None) -> Iterator[AttemptRecord]:
        """Yield the attempts of all steps, or of one, ordered by position and then by time.

        Earlier attempts come from "failed" and "lost" notes, whose bodies hold `attempt`, `started_ms` and `ended_ms`.
        The note's timestamp is used if `ended_ms` is missing.
        """
        number = self._executions.get_number(execution)
        position_filter, values = ("", ()) if position is None else (" AND position = ?", (position,))
        notes: dict[int, list[AttemptRecord]] = {}
        with self._executions.translate_decode_errors():
            for row in self._file.fetch_all(f"{_FAILURES}{position_filter} ORDER BY sequence", (number, 0, *values)):
                attempt = _decode_attempt_note(row)
                notes.setdefault(attempt.position, []).append(attempt)
        first, limit = (0, None) if position is None else (position, 1)
        for row in iter_rows_in_chunks(self._file, _TIMES, number, first, limit):
            if position in (None, row[0]):
                yield from _merge_attempts(StepTimes(*row), notes.get(row[0], []))

    def totals(self, execution: str) -> Totals:
        """Return totals over the steps of an execution, including map children."""
        rows = self._file.fetch_all(_OF_EXECUTION, (self._executions.get_number(execution),))
        return _decode_totals(rows[0])

    def step_totals(self, plan_hash: str, executions_max: int) -> dict[int, Totals]:
        """Return totals by step position over the newest executions of a plan."""
        return {row[0]: _decode_totals(row[1:]) for row in self._file.fetch_all(_BY_STEP, (plan_hash, executions_max))}

    def repeated_ms(self, execution: str) -> int:
        """Return the milliseconds spent on attempts that were later retried."""
        row = self._file.fetch_one(_RETRIED_DURATION, (self._executions.get_number(execution),))
        return 0 if row is None or row[0] is None else int(row[0])

    def signals(self, execution: str, name: str) -> list[tuple[int, JournalNote]]:
        """Return the signals with this name and their sequence numbers, in order."""
        rows = self._file.fetch_all(_SIGNALS, (self._executions.get_number(execution), 0, name))
        with self._executions.translate_decode_errors():
            return [decode_note(row) for row in rows]


def iter_rows_in_chunks(
    file: JournalFile, sql: str, execution: int, start: int, limit: int | None = None
) -> Iterator[Row]:
    """Yield the rows of `sql` in chunks.

    The query takes an execution, a start position and a row limit, and its first column must be the position.
    """
    remaining = limit
    while remaining is None or remaining > 0:
        size = CHUNK_ROWS if remaining is None else min(remaining, CHUNK_ROWS)
        rows = file.fetch_all(sql, (execution, start, size))
        yield from rows
        if len(rows) < size:
            return
        start = rows[-1][0] + 1
        remaining = None if remaining is None else remaining - size


def _decode_attempt_note(row: Row) -> AttemptRecord:
    _, note = decode_note(row)
    assert note.position is not None
    attempt, started, ended = (_get_int(note.body, name) for name in ("attempt", "started_ms", "ended_ms"))
    return AttemptRecord(
        note.position, attempt or 0, note.kind, started, note.at_ms if ended is None else ended, note.body
    )


def _merge_attempts(row: StepTimes, noted_attempts: list[AttemptRecord]) -> Iterator[AttemptRecord]:
    yield from noted_attempts
    if row.started_ms is not None and all(attempt.attempt != row.attempt for attempt in noted_attempts):
        yield AttemptRecord(row.position, row.attempt, row.state, row.started_ms, row.ended_ms)


def _get_int(body: Mapping[str, Json], name: str) -> int | None:
    value = body.get(name)
    return value if isinstance(value, int) else None


def _decode_totals(row: Row) -> Totals:
    return Totals(*(value or 0 for value in row))
