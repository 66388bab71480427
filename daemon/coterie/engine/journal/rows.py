"""Conversion of executions, steps and notes to and from database rows."""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final, cast, get_args

from coterie.engine.journal.file import Row
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, NoteKind, StepRow
from coterie.engine.model import Json, RunState, StepState

_STEP_STATES: Final[frozenset[str]] = frozenset(get_args(StepState))
_RUN_STATES: Final[frozenset[str]] = frozenset(get_args(RunState))
_NOTE_KINDS: Final[frozenset[str]] = frozenset(get_args(NoteKind))

POSITION_BITS: Final = 32  # low bits of a step's key; the high bits are the execution number
_STEP_WRITTEN: Final = (
    "state, attempt, lost, ready_ms, started_ms, ended_ms, due_ms, arm, tolerated, reason, compensation, result_blob, "
    "result"
)
_STEP_READ: Final = "position, " + _STEP_WRITTEN.removesuffix(", result")
# Writing a completed row without a result preserves the stored result of the same attempt. Rows are read without their
# results, and callers must be able to write them back.
_COMPLETED_WITHOUT_RESULT: Final = (
    "excluded.result IS NULL AND excluded.result_blob IS NULL AND excluded.state = 'completed' "
)
_SAME_ATTEMPT: Final = "AND step.state = 'completed' AND step.attempt = excluded.attempt"
PUT_STEP: Final = (
    f"INSERT INTO step (key, {_STEP_WRITTEN}) VALUES ({', '.join('?' * 14)}) ON CONFLICT DO UPDATE SET "
    + ", ".join(f"{name} = excluded.{name}" for name in _STEP_WRITTEN.split(", ")[:-2])
    + "".join(
        f", {name} = CASE WHEN {_COMPLETED_WITHOUT_RESULT}{_SAME_ATTEMPT} THEN step.{name} ELSE excluded.{name} END"
        for name in ("result_blob", "result")
    )
)
OF_EXECUTION: Final = "key >= (?1 << 32) AND key < (?1 + 1) << 32"
FROM_POSITION: Final = "key >= (?1 << 32) + ?2 AND key < (?1 + 1) << 32 ORDER BY key LIMIT ?3"
AT_POSITION: Final = "key = (?1 << 32) + ?2"
STEPS_FROM: Final = f"SELECT {_STEP_READ} FROM step WHERE {FROM_POSITION}"
STEP: Final = f"SELECT {_STEP_READ} FROM step WHERE {AT_POSITION}"

PUT_NOTE: Final = "INSERT INTO note (execution, sequence, at_ms, kind, position, body) VALUES (?, ?, ?, ?, ?, ?)"
NOTES: Final = "SELECT sequence, at_ms, kind, position, body FROM note WHERE execution = ? AND sequence > ?"

_EXECUTION_WRITTEN: Final = (
    "id, plan, workflow, name, submitter, priority, key, origin, source, created_ms, state, started_ms, ended_ms, "
    "reason, outputs, counts"
)
PUT_EXECUTION: Final = f"INSERT INTO execution ({_EXECUTION_WRITTEN}) VALUES ({', '.join('?' * 16)})"
PUT_SUBMISSION: Final = "INSERT INTO submission (execution, inputs, code) VALUES (?, ?, ?)"
EXECUTIONS: Final = """
    SELECT e.number, e.id, e.workflow, e.name, p.hash, e.created_ms, e.state, s.inputs, e.submitter, e.priority, e.key,
           e.origin, e.source, s.code, e.started_ms, e.ended_ms, e.reason, e.outputs, e.counts
    FROM execution e JOIN submission s ON s.execution = e.number JOIN plan p ON p.number = e.plan """


def decode_step_row(row: Row) -> StepRow:
    """Decode the columns of `STEP`. Raise ValueError if they are invalid."""
    position, state, attempt, lost, ready, started, ended, due, arm, tolerated, reason, compensation, blob = row
    if state not in _STEP_STATES:
        raise ValueError(f"invalid step state {state!r}")
    return StepRow(
        position, state, attempt, lost, ready, started, ended, due, None, blob, arm, bool(tolerated), reason,
        compensation,
    )  # fmt: skip


def encode_note(execution: int, sequence: int, note: JournalNote) -> Row:
    """Return the parameters of `PUT_NOTE`."""
    return (execution, sequence, note.at_ms, note.kind, note.position, encode_json_column(note.body))


def decode_note(row: Row) -> tuple[int, JournalNote]:
    """Decode the columns of `NOTES` into a sequence number and a note. Raise ValueError if they are invalid."""
    sequence, at_ms, kind, position, body = row
    if kind not in _NOTE_KINDS:
        raise ValueError(f"invalid note kind {kind!r}")
    return sequence, JournalNote(at_ms, cast(NoteKind, kind), position, _decode_json_column(body))


def encode_execution(record: ExecutionRecord, plan: int) -> Row:
    """Return the parameters of `PUT_EXECUTION`."""
    return (
        record.id, plan, record.workflow, record.name, record.submitter, record.priority, record.key, record.origin,
        record.source, record.created_ms, record.state, record.started_ms, record.ended_ms,
        escape_surrogates(record.reason),
        encode_json_column(record.outputs), encode_json_column(record.counts),
    )  # fmt: skip


def decode_execution(row: Row, document: bytes) -> ExecutionRecord:
    """Decode the columns of `EXECUTIONS`. Raise ValueError if they are invalid."""
    (
        _, id_, workflow, name, plan_hash, created, state, inputs, submitter, priority, key, origin, source, code,
        started, ended, reason, outputs, counts,
    ) = row  # fmt: skip
    if state not in _RUN_STATES:
        raise ValueError(f"invalid execution state {state!r}")
    return ExecutionRecord(
        id=id_, workflow=workflow, name=name, document=document, plan_hash=plan_hash, created_ms=created,
        state=cast(RunState, state), inputs=_decode_json_column(inputs), submitter=submitter, priority=priority,
        key=key,
        origin=origin, source=source, code=_decode_json_column(code), started_ms=started, ended_ms=ended, reason=reason,
        outputs=_decode_json_column(outputs), counts=_decode_json_column(counts),
    )  # fmt: skip


def build_update_statement(change: ExecutionChange) -> tuple[str, list[object]]:
    """Build an UPDATE of only the changed columns, which avoids index writes when the state is unchanged.

    The statement ends with `number = ?`, and the caller must append that value. It is empty if nothing changes.
    """
    values: dict[str, object] = {}
    if change.state is not None:
        values |= {"state": change.state, "ended_ms": change.ended_ms}
    if change.started_ms is not None:
        values["started_ms"] = change.started_ms
    if change.reason is not None:
        values["reason"] = escape_surrogates(change.reason)
    if change.outputs is not None:
        values["outputs"] = encode_json_column(change.outputs)
    if change.counts is not None:
        values["counts"] = encode_json_column(change.counts)
    if not values:
        return "", []
    return f"UPDATE execution SET {', '.join(f'{name} = ?' for name in values)} WHERE number = ?", [*values.values()]


def escape_surrogates(text: str) -> str:
    """Escape lone surrogates, such as those from file names that are not valid UTF-8."""
    return text if text.isascii() else text.encode("utf-8", "backslashreplace").decode("utf-8")


def encode_json_column(value: Mapping[str, Json]) -> str:
    """Encode a mapping as compact ASCII JSON. Raise TypeError if it is not serializable."""
    return "{}" if not value else json.dumps(value, separators=(",", ":"))


def _decode_json_column(text: str) -> dict[str, Any]:
    if text == "{}":
        return {}
    value = json.loads(text)
    if not isinstance(value, dict):
        raise ValueError("expected a JSON object")
    return cast(dict[str, Any], value)


def encode_step_row(execution: int, row: StepRow, result: bytes | None, blob: str | None) -> Sequence[object]:
    """Return the parameters of `PUT_STEP`. The step's result is either inline in `result` or referenced by `blob`."""
    return (
        (execution << POSITION_BITS) + row.position, row.state, row.attempt, row.lost, row.ready_ms, row.started_ms,
        row.ended_ms, row.due_ms, row.arm, row.tolerated,
        row.reason if row.reason.isascii() else escape_surrogates(row.reason),
        row.compensation if row.compensation.isascii() else escape_surrogates(row.compensation), blob, result,
    )  # fmt: skip
