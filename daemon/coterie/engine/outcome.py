"""The status and the result of an execution."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from coterie.engine.executor.results import ResultStore
from coterie.engine.journal.port import ExecutionRecord, Journal
from coterie.engine.machine.step_graph import StepGraph
from coterie.engine.model import RUN_ENDED, Json, RunState

STORED_RESULT_NOTICE: Final = "stored result for this key: nothing was run; pass retry=True to retry"


class StepResults(Mapping[str, Any]):
    """The results of completed steps by ID, read lazily from the journal. Usable after the engine is closed."""

    def __init__(self, journal: Journal, execution: str, graph: StepGraph, results: ResultStore) -> None:
        self._journal = journal
        self._execution = execution
        self._graph = graph
        self._results = results

    def __getitem__(self, step: str) -> Any:
        position = self._graph.position[step]
        row = self._journal.row(self._execution, position)
        if row is None or row.state != "completed":
            raise KeyError(step)
        return self._results.get_for_display(position)

    def __iter__(self) -> Iterator[str]:
        for row in self._journal.rows(self._execution, limit=len(self._graph.ids)):
            if row.state == "completed" and row.position < len(self._graph.ids):
                yield self._graph.ids[row.position]

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __repr__(self) -> str:
        return f"StepResults({dict(self)!r})"


@dataclass(frozen=True, slots=True)
class WorkflowStatus:
    """A snapshot of an execution's status.

    `counts` is the number of steps in each state, and `running` holds the IDs of the running steps. `reason` explains a
    failure or cancellation. Times are Unix milliseconds, or None if the execution has not started or ended yet.
    """

    workflow_id: str
    execution_id: str
    name: str
    status: RunState
    counts: Mapping[str, int]
    running: tuple[str, ...]
    created_ms: int
    started_ms: int | None
    ended_ms: int | None
    reason: str

    @property
    def done(self) -> bool:
        """Whether the execution has finished."""
        return self.status in RUN_ENDED


@dataclass(frozen=True, slots=True)
class WorkflowResult:
    """The result of an execution.

    `results` maps the IDs of completed steps to their return values, and `outputs` holds the workflow's declared
    outputs. `counts` is the number of steps in each state. `execution_time` is the duration in seconds.

    `errors` maps the IDs of failed steps to their last error, and `tracebacks` holds the tracebacks of up to five of
    them. `reason` explains a failure or cancellation. `earlier` is true if this is the stored result of an unsuccessful
    execution with the same key and nothing was run; `reason` then mentions this too.
    """

    workflow_id: str
    execution_id: str
    status: RunState
    counts: Mapping[str, int]
    results: Mapping[str, Any]
    outputs: Mapping[str, Json]
    errors: Mapping[str, str]
    execution_time: float
    reason: str
    earlier: bool = False
    tracebacks: Mapping[str, str] = field(default_factory=dict[str, str])

    @property
    def ok(self) -> bool:
        """Whether the execution completed successfully."""
        return self.status == "completed"

    def raise_for_status(self) -> "WorkflowResult":
        """Raise WorkflowFailed unless the execution completed successfully. Otherwise return this result."""
        if self.ok:
            return self
        raise WorkflowFailed(self)


class WorkflowFailed(Exception):
    """An execution did not complete successfully. `result` is its WorkflowResult."""

    def __init__(self, result: WorkflowResult) -> None:
        error_summary = "; ".join(f"{step}: {message}" for step, message in list(result.errors.items())[:5])
        notice = f" ({STORED_RESULT_NOTICE})" if error_summary and result.earlier else ""
        super().__init__(f"{result.workflow_id} {result.status}: {error_summary or result.reason}{notice}")
        self.result = result
        for step, traceback_text in result.tracebacks.items():  # Python prints notes below the message
            self.add_note(f"\nin {step}:\n{traceback_text}")


def build_status(record: ExecutionRecord, counts: Mapping[str, int], running: tuple[str, ...]) -> WorkflowStatus:
    """Build the status of an execution from its stored record."""
    return WorkflowStatus(
        workflow_id=record.workflow,
        execution_id=record.id,
        name=record.name,
        status=record.state,
        counts=counts,
        running=running,
        created_ms=record.created_ms,
        started_ms=record.started_ms,
        ended_ms=record.ended_ms,
        reason=record.reason,
    )
