"""Execution records and the `Journal` interface that stores them."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Literal, Protocol

from coterie.engine.model import Json, RunState, StepState

NoteKind = Literal[
    "failed",  # an attempt failed: body has class, message, detail, attempt, retry_at_ms or None
    "lost",  # an attempt was running when the engine crashed
    "paused",
    "resumed",
    "cancelled",  # cancellation was requested: body has reason
    "skipped",  # by a user
    "reset",  # retried by a user
    "signalled",  # body has name and data
    "answered",  # an input step: body has value
    "asked",  # an input step is waiting: body has form and deadline_ms
    "expanded",  # a map step: body has first (position) and items
    "compensated",  # body has state and message
    "code-changed",  # resumed after its code changed: body has functions
    "received",  # a wait step received a signal: body has seq, the sequence number of the signal's note
    "waiting",  # a wait step is waiting for a time: body has until_ms
]


@dataclass(frozen=True, slots=True)
class ExecutionRecord:
    """The stored record of an execution. Times are Unix milliseconds, or None if the event has not happened.

    `document` is the canonical JSON of the WorkflowSpec and `plan_hash` its hash. `key` makes submission idempotent.
    `origin` is the execution that this one reruns. `code` maps function names to fingerprints of their code.
    """

    id: str
    workflow: str
    name: str
    document: bytes
    plan_hash: str
    created_ms: int
    state: RunState = "pending"
    inputs: Mapping[str, Json] = field(default_factory=dict[str, Json])
    submitter: str = ""
    priority: float = 3.0
    key: str | None = None
    origin: str | None = None
    source: str | None = None
    code: Mapping[str, str] = field(default_factory=dict[str, str])
    started_ms: int | None = None
    ended_ms: int | None = None
    reason: str = ""
    outputs: Mapping[str, Json] = field(default_factory=dict[str, Json])
    counts: Mapping[str, int] = field(default_factory=dict[str, int])


@dataclass(slots=True)
class StepRow:
    """The stored state of the step at `position`. Map children are numbered after the plan's steps.

    `attempt` counts all starts, and `lost` those interrupted by an engine crash. `due_ms` is the time of the next
    retry. `result` is JSON, or None if it is stored in the blob `result_blob`. `arm` is the branch that a conditional
    step chose.
    """

    position: int
    state: StepState
    attempt: int = 0
    lost: int = 0
    ready_ms: int | None = None
    started_ms: int | None = None
    ended_ms: int | None = None
    due_ms: int | None = None
    result: bytes | None = None
    result_blob: str | None = None
    arm: str | None = None
    tolerated: bool = False
    reason: str = ""
    compensation: str = ""


@dataclass(frozen=True, slots=True)
class JournalNote:
    """A notable event in an execution's history. `position` is None for events of the whole execution."""

    at_ms: int
    kind: NoteKind
    position: int | None
    body: Mapping[str, Json]


@dataclass(frozen=True, slots=True)
class ExecutionChange:
    """An update to an execution record. Fields that are None are left unchanged.

    `ended_ms` is always written together with `state`, so retrying an execution clears it.
    """

    state: RunState | None = None
    started_ms: int | None = None
    ended_ms: int | None = None
    reason: str | None = None
    outputs: Mapping[str, Json] | None = None
    counts: Mapping[str, int] | None = None


def apply_change(record: ExecutionRecord, change: ExecutionChange | None) -> ExecutionRecord:
    """Return the record with the change applied."""
    updates = (
        {}
        if change is None
        else {change_field.name: getattr(change, change_field.name) for change_field in fields(change)}
    )
    return replace(record, **{name: value for name, value in updates.items() if value is not None})


class Journal(Protocol):
    """Storage for executions. Writes are durable on return, to the degree that the durability setting promises."""

    def create(self, record: ExecutionRecord, rows: Iterable[StepRow] = (), *, sync: bool = True) -> None:
        """Store a new execution with its initial rows, which are for steps that were started or reused from its origin.

        Raise DuplicateKey if another execution has the key. Without `sync`, the execution becomes durable with the next
        commit of any execution, so do not acknowledge it before that commit.
        """
        ...

    def commit(
        self,
        execution: str,
        rows: Sequence[StepRow] = (),
        notes: Sequence[JournalNote] = (),
        change: ExecutionChange | None = None,
    ) -> None:
        """Write rows, notes and the change in one transaction. Rows replace existing ones. Raise DiskFailed."""
        ...

    def execution(self, id_: str) -> ExecutionRecord:
        """Return the execution with this ID. Raise NotFound."""
        ...

    def find(self, prefix: str) -> ExecutionRecord:
        """Return the execution that matches a unique ID prefix (at least 4 characters), `@last` or `@last-failed`.

        Raise NotFound, or UserError listing the candidates if the prefix is ambiguous.
        """
        ...

    def by_key(self, key: str) -> ExecutionRecord | None:
        """Return the execution submitted with `key`, if any."""
        ...

    def executions(self, limit: int, workflow: str | None = None) -> list[ExecutionRecord]:
        """Return executions, newest first, with empty documents."""
        ...

    def unfinished(self) -> list[ExecutionRecord]:
        """Return the unfinished executions, oldest first."""
        ...

    def rows(self, execution: str, start: int = 0, limit: int | None = None) -> Iterator[StepRow]:
        """Yield step rows in position order from `start`, without their results (see `result`)."""
        ...

    def row(self, execution: str, position: int) -> StepRow | None:
        """Return one step row, without its result."""
        ...

    def result(self, execution: str, position: int) -> bytes | None:
        """Return the JSON result of a completed step, whether inline or in a blob, or None if it has none."""
        ...

    def results(self, execution: str, start: int, count: int) -> Iterator[tuple[int, bytes]]:
        """Yield (position, result) for the steps in [start, start + count) that have a result, in order."""
        ...

    def notes(self, execution: str, position: int | None = None, after: int = 0) -> list[tuple[int, JournalNote]]:
        """Return (sequence number, note) pairs in order, optionally only those of the step at `position`."""
        ...

    def prune(self, keep_bytes_max: int, keep_s: float, now_ms: int) -> int:
        """Delete finished executions, oldest first, until both limits are met. Return the number deleted."""
        ...

    def close(self) -> None:
        """Flush pending writes and release the file."""
        ...
