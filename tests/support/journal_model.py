"""An in-memory model of the journal, random workloads, and checks that a real journal matches the model."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from typing import Any, Literal

from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, NoteKind, StepRow
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import RUN_ENDED, RunState, StepState

INLINE_BYTES_MAX = 200
STEPS_MAX = 30
NOW_MS = 1_790_000_000_000


def open_journal_without_fsync(path: Path) -> SqliteJournal:
    return SqliteJournal(path, durability="none", result_inline_bytes_max=INLINE_BYTES_MAX)


def make_execution_record(number: int, workflow: str = "build", **overrides: Any) -> ExecutionRecord:
    """Return an execution record whose ID is `ex-` followed by `number` in 8 digits."""
    record = ExecutionRecord(f"ex-{number:08d}", workflow, workflow.title(), b"{}", "hash", NOW_MS + number)
    return replace(record, **overrides)


def make_completed_row(position: int, result: bytes | None = b"null", **overrides: Any) -> StepRow:
    """Return the row of a step that waited for 10 ms and ran for 20 ms."""
    row = StepRow(position, "completed", 1, 0, NOW_MS, NOW_MS + 10, NOW_MS + 30, result=result)
    return replace(row, **overrides)


@dataclass(frozen=True, slots=True)
class Create:
    """A call of `Journal.create`."""

    record: ExecutionRecord
    rows: tuple[StepRow, ...] = ()


@dataclass(frozen=True, slots=True)
class Commit:
    """A call of `Journal.commit`."""

    execution: str
    rows: tuple[StepRow, ...] = ()
    notes: tuple[JournalNote, ...] = ()
    change: ExecutionChange | None = None


Call = Create | Commit


@dataclass(slots=True)
class ModelExecution:
    """The record, rows and notes of an execution."""

    record: ExecutionRecord
    rows: dict[int, StepRow] = field(default_factory=dict[int, StepRow])
    notes: list[JournalNote] = field(default_factory=list[JournalNote])

    def put(self, row: StepRow) -> None:
        """Overwrite a row. If a completed attempt is written again without a result, retain the old result."""
        old = self.rows.get(row.position)
        repeated = old is not None and (old.state, old.attempt) == (row.state, row.attempt) == (
            "completed",
            row.attempt,
        )
        self.rows[row.position] = replace(
            row, result=old.result if old and repeated and row.result is None else row.result
        )


class JournalModel:
    """The expected contents of a journal."""

    def __init__(self) -> None:
        self.executions: dict[str, ModelExecution] = {}

    def apply(self, call: Call) -> None:
        """Apply a call to the model."""
        match call:
            case Create(record, rows):
                self.executions[record.id] = ModelExecution(record, {row.position: row for row in rows})
            case Commit(execution, rows, notes, change):
                stored = self.executions[execution]
                for row in rows:
                    stored.put(row)
                stored.notes += notes
                if change is not None:
                    stored.record = _apply_change(stored.record, change)

    def drop(self, id_: str) -> None:
        """Remove a pruned execution."""
        del self.executions[id_]

    def assert_matches(self, journal: SqliteJournal) -> None:
        """Assert that the journal has exactly the contents of the model."""
        listed = [record.id for record in journal.executions(10_000)]
        assert listed == list(reversed(self.executions))
        unfinished = [stored.record for stored in self.executions.values() if stored.record.state not in RUN_ENDED]
        assert journal.unfinished() == unfinished
        for stored in self.executions.values():
            assert_execution_matches(journal, stored)


def apply_to_journal(journal: SqliteJournal, call: Call) -> None:
    match call:
        case Create(record, rows):
            journal.create(record, rows)
        case Commit(execution, rows, notes, change):
            journal.commit(execution, rows, notes, change)


def assert_execution_matches(journal: SqliteJournal, stored: ModelExecution) -> None:
    """Assert that the journal returns the execution exactly as it was written."""
    id_ = stored.record.id
    assert journal.execution(id_) == stored.record
    actual = list(journal.rows(id_))
    expected = [stored.rows[position] for position in sorted(stored.rows)]
    assert [replace(row, result_blob=None) for row in actual] == [replace(row, result=None) for row in expected]
    for row, expected_row in zip(actual, expected, strict=True):
        assert (row.result_blob is not None) == (
            expected_row.result is not None and len(expected_row.result) > INLINE_BYTES_MAX
        )
        assert journal.result(id_, row.position) == expected_row.result
    notes = journal.notes(id_)
    assert [note for _, note in notes] == stored.notes
    assert [sequence for sequence, _ in notes] == list(range(1, len(notes) + 1))


def generate_workload(seed: int, calls: int) -> list[Call]:
    """Return a deterministic random sequence of calls like those that an engine makes."""
    random, model, generated = Random(seed), JournalModel(), list[Call]()
    for index in range(calls):
        unfinished = [stored for stored in model.executions.values() if stored.record.state not in RUN_ENDED]
        call = (
            _generate_commit(random, random.choice(unfinished), index)
            if unfinished and random.random() < 0.9
            else _generate_create(random, index)
        )
        model.apply(call)
        generated.append(call)
    return generated


def _generate_create(random: Random, index: int) -> Create:
    name = random.choice(["build", "test", "déploiement"])
    document = f'{{"id":"{name}"}}'.encode()
    record = ExecutionRecord(
        id=f"ex-{index:06d}{random.randrange(36**4):06x}",
        workflow=name,
        name=name.title(),
        document=document,
        plan_hash=f"hash of {name}",
        created_ms=NOW_MS + index,
        inputs=random.choice([{}, {"n": index, "list": [1, None, "ü\ud800"]}, {"large": "x" * 5_000}]),
        submitter=random.choice(["", "ann"]),
        priority=random.choice([1.0, 3.0, 3.5]),
        key=random.choice([None, f"key-{index}"]),
        origin=random.choice([None, "ex-before"]),
        source=random.choice([None, "bafy"]),
        code=random.choice([{}, {"fetch": "0123"}]),
    )
    reused_steps = random.choice([0, 0, 3])
    return Create(
        record, tuple(_generate_row(random, position, "completed", index) for position in range(reused_steps))
    )


def _generate_commit(random: Random, stored: ModelExecution, index: int) -> Commit:
    positions = random.sample(range(STEPS_MAX), random.choice([0, 1, 1, 2, 2, 5]))
    states: Sequence[StepState] = ("pending", "ready", "running", "completed", "completed", "failed", "skipped")
    rows = tuple(_generate_row(random, position, random.choice(states), index) for position in positions)
    compensated_rows = tuple(
        replace(row, result=None, compensation="done")
        for row in stored.rows.values()
        if row.state == "completed" and row.position not in positions and random.random() < 0.1
    )
    notes = tuple(_generate_note(random, index) for _ in range(random.choice([0, 0, 0, 1, 3])))
    change = random.choice([None, None, _generate_change(random, index)])
    return Commit(stored.record.id, rows + compensated_rows, notes, change)


def _generate_row(random: Random, position: int, state: StepState, index: int) -> StepRow:
    at_ms = NOW_MS + index
    small: list[bytes | None] = [None, b"null", b'{"a":1}', b"[" + b"1," * random.randrange(60) + b"1]"]
    large: list[bytes | None] = [str(random.randrange(10**6)).encode() * random.choice([40, 2_000])]
    return StepRow(
        position,
        state,
        attempt=random.randrange(4),
        lost=random.randrange(2),
        ready_ms=random.choice([None, at_ms]),
        started_ms=random.choice([None, at_ms + 1]),
        ended_ms=at_ms + 2 if state in ("completed", "failed", "skipped") else None,
        due_ms=random.choice([None, at_ms + 1_000]),
        result=random.choice(small * 2 + large) if state == "completed" else None,
        arm=random.choice([None, "yes"]),
        tolerated=random.random() < 0.2,
        reason=random.choice(["", "exit code 1", "nicht möglich"]),
        compensation=random.choice(["", "failed"]),
    )


def _generate_note(random: Random, index: int) -> JournalNote:
    kind: NoteKind = random.choice(["failed", "lost", "signalled", "paused"])
    body = {"attempt": 1, "name": random.choice(["go", "stop"]), "data": [index, None]}
    return JournalNote(NOW_MS + index, kind, random.choice([None, 0, 3]), random.choice([{}, body]))


def _generate_change(random: Random, index: int) -> ExecutionChange:
    states: Sequence[RunState | Literal["same"]] = ("same", "running", "running", "paused", "completed", "failed")
    state = random.choice(states)
    is_final = state in RUN_ENDED
    return ExecutionChange(
        state=None if state == "same" else state,
        started_ms=random.choice([None, NOW_MS + index]),
        ended_ms=NOW_MS + index if is_final else None,
        reason=random.choice([None, "", "because"]),
        outputs={"artifact": "x" * 100} if is_final else None,
        counts=random.choice([None, {"completed": index}]),
    )


def _apply_change(record: ExecutionRecord, change: ExecutionChange) -> ExecutionRecord:
    return replace(
        record,
        state=record.state if change.state is None else change.state,
        started_ms=record.started_ms if change.started_ms is None else change.started_ms,
        ended_ms=record.ended_ms if change.ended_ms is None else change.ended_ms,
        reason=record.reason if change.reason is None else change.reason,
        outputs=record.outputs if change.outputs is None else change.outputs,
        counts=record.counts if change.counts is None else change.counts,
    )
