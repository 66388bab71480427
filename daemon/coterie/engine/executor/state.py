"""The state of one execution, and the state shared by all executions of an engine."""

import random
import time
from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol, cast

import anyio
from anyio import TaskHandle

from coterie.engine.admission.admission import StepAdmission, StepRequest
from coterie.engine.executor.clock import MS, ExecutionClock, monotonic_ms
from coterie.engine.executor.pacing import Pacer
from coterie.engine.executor.results import ResultStore, StorageMode
from coterie.engine.failures import Classifier, Failure
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, Journal, JournalNote, NoteKind, StepRow
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.machine.step_graph import ExecutionSteps, StepGraph
from coterie.engine.model import Json, RunState, StepSpec, StepState, WorkflowSpec
from coterie.engine.settings import EngineSettings


class RunningStep:
    """A running attempt of a step. `task` is None until the attempt has been launched."""

    __slots__ = (
        "attempt",
        "foreign_errors",
        "position",
        "progress",
        "ready_ms",
        "request",
        "retries",
        "spec",
        "started_ms",
        "stopping",
        "task",
    )

    def __init__(self, position: int, spec: StepSpec, attempt: int, retries: int, ready_ms: int, now_ms: int) -> None:
        self.position = position
        self.spec = spec
        self.attempt = attempt
        self.retries = retries
        self.ready_ms = ready_ms
        self.started_ms = now_ms
        self.task: TaskHandle[None] | None = None
        self.request: StepRequest | None = None
        self.progress = ""
        self.stopping = False
        self.foreign_errors: Sequence[Mapping[str, Json]] = ()
        """The step's earlier failures, if this engine's journal does not have them."""

    def describe_failure(self, result: "AttemptFailed", now_ms: int) -> dict[str, Json]:
        """Return the body of the journal's note."""
        return {
            **result.failure.to_json(),
            "attempt": self.attempt,
            "started_ms": self.started_ms,
            "ended_ms": now_ms,
            "ready_ms": self.ready_ms,
            "retry_at_ms": result.retry_at_ms,
            **({"no_retry": result.no_retry} if result.no_retry else {}),
        }

    def heartbeat(self, progress: str) -> None:
        """Record a heartbeat, with an optional progress message."""
        self.progress = progress


@dataclass(slots=True)
class AttemptReturned:
    """The attempt returned `value`. For a conditional step, `arm` is the chosen branch."""

    value: Any
    arm: str | None = None


@dataclass(slots=True)
class AttemptExpanded:
    """The attempt of a map step produced its list of items."""

    items: list[Json]


@dataclass(slots=True)
class AttemptFailed:
    """The attempt failed. It is retried at `retry_at_ms`; if that is None, `no_retry` may explain why not."""

    failure: Failure
    retry_at_ms: int | None
    no_retry: str = ""


@dataclass(slots=True)
class AttemptStopped:
    """The attempt was cancelled."""


AttemptResult = AttemptReturned | AttemptExpanded | AttemptFailed | AttemptStopped


class ExecutionReader:
    """Gives a step read-only access to its execution. Implements `RunReader`."""

    __slots__ = ("_execution",)

    def __init__(self, execution: "ExecutionState") -> None:
        self._execution = execution

    def needs(self, step: str) -> tuple[str, ...]:
        """Return the IDs of the step's dependencies."""
        execution = self._execution
        root = execution.steps.root(execution.steps.position(step))
        return tuple(execution.graph.ids[need] for need in execution.graph.needs[root])

    def state(self, step: str) -> StepState:
        return self._execution.machine.state(self._execution.steps.position(step))

    def result(self, step: str) -> Json:
        """Return a step's result, or None if it has not completed."""
        position = self._execution.steps.position(step)
        return self._execution.results.get(position) if self._execution.machine.state(position) == "completed" else None

    def parallel_results(self, step: str) -> list[Json]:
        """Return the results of a map step's children, with None for each child that has not completed."""
        execution = self._execution
        first, count = execution.machine.get_expansion(execution.steps.position(step))
        states, get = execution.machine.state, execution.results.get
        return [get(child) if states(child) == "completed" else None for child in range(first, first + count)]

    def errors(self, step: str | None) -> list[Mapping[str, Json]]:
        """Return the failed attempts of a step, or of all steps if `step` is None."""
        execution = self._execution
        position = None if step is None else execution.steps.position(step)
        notes = execution.results.journal.notes(execution.record.id, position)
        errors: list[Mapping[str, Json]] = [
            {"step": execution.steps.id(note.position), "at_ms": note.at_ms, **note.body}
            for _, note in notes
            if note.kind == "failed" and note.position is not None
        ]
        for running in execution.running.values():
            if position in (None, running.position):
                errors += running.foreign_errors
        return errors

    def plan(self) -> Mapping[str, Json]:
        """Return the execution's plan as JSON."""
        from coterie.engine.planning.plan import make_plan

        return make_plan(self._execution.spec).to_json()


class ExecutionState:
    """The state of a running or read-only execution. Observers read it; only `LiveExecution` modifies it.

    All timestamps come from `clock`.

    Attributes:
        running: Running attempts by position.
        started_ms: Start time of the execution's first attempt.
        first_attempt_ms: Start time of the first attempt of each step that has a total timeout.
        item_configs: The configurations of maps' items that have no templates, before and after validation, by `id`.
        notes: Journal notes to write in the next transaction.
    """

    def __init__(
        self,
        record: ExecutionRecord,
        spec: WorkflowSpec,
        graph: StepGraph,
        machine: ExecutionMachine,
        results: ResultStore,
        clock: ExecutionClock,
    ) -> None:
        self.clock = clock
        self.record = record
        self.spec = spec
        self.graph = graph
        self.machine = machine
        self.results = results
        self.steps = ExecutionSteps(spec, graph)
        self.reader = ExecutionReader(self)
        self.pacer = Pacer()
        self.running: dict[int, RunningStep] = {}
        self.started_ms: int | None = record.started_ms
        self.first_attempt_ms: dict[int, int] = {}
        # None forces the first iteration to commit, which makes the submission durable.
        self.committed_state: RunState | None = None
        self.notes: list[JournalNote] = []
        self.item_configs: dict[int, tuple[Mapping[str, Json], Any]] = {}

    @property
    def state(self) -> RunState:
        """The last committed state of the execution."""
        return self.committed_state or self.record.state

    def get_first_attempt_ms(self, position: int) -> int:
        """Return the start time of a running step's first attempt."""
        return self.first_attempt_ms.get(position, self.running[position].started_ms)

    def add_note(self, kind: NoteKind, position: int | None, body: dict[str, Json], now_ms: int) -> None:
        """Add a journal note, such as a failure or a signal, to this iteration's transaction.

        Call this only within an iteration.
        """
        self.notes.append(JournalNote(now_ms, kind, position, body))


class StepRunner(Protocol):
    """Runs the steps of executions."""

    def is_wait_only(self, step_type: str) -> bool:
        """Return whether steps of this type only wait, and so need no slot."""
        ...

    async def run_attempt(self, live: ExecutionState, running: RunningStep) -> AttemptResult:
        """Run one attempt of a step."""
        ...

    async def compensate(self, live: ExecutionState, position: int) -> Failure | None:
        """Run a completed step's compensation. Return the failure, or None on success."""
        ...

    def evaluate_condition(self, live: ExecutionState, position: int, source: str) -> bool:
        """Evaluate a step's `if`. Raise StepFailed if the expression is invalid."""
        ...

    def collect_outputs(self, live: ExecutionState) -> dict[str, Json]:
        """Return the outputs of a finished execution."""
        ...


class ExecutionObserver(Protocol):
    """Receives each commit of an execution. Metrics, traces and event streams are built on this."""

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        """Handle a commit. Must return quickly and must not raise."""
        ...


class OutputSink(Protocol):
    """Stores the output of steps."""

    def line(self, record: ExecutionRecord, step: str, attempt: int, text: str) -> None:
        """Write one line of an attempt's output."""
        ...

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Close an attempt's output."""
        ...


class NullOutputSink:
    """An output sink that discards everything."""

    def line(self, record: ExecutionRecord, step: str, attempt: int, text: str) -> None:
        """Discard the line."""

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Do nothing."""


def unix_ms() -> int:
    """Return the system time in Unix milliseconds."""
    return time.time_ns() // 1_000_000


@dataclass(slots=True)
class EngineCore:
    """The state shared by all executions of an engine: limits, journal, functions, clock and random source.

    Attributes:
        functions: All known functions. If several have the same name, the first one wins.
        registered: Functions registered explicitly by name.
        workflow_functions: Functions supplied by each workflow, by workflow ID.
        starters: For each running execution, the callback to invoke when one of its steps is granted a slot.
    """

    settings: EngineSettings
    journal: Journal
    durable: bool
    admission: StepAdmission
    classifier: Classifier
    functions: dict[str, Callable[..., Any]] = field(default_factory=dict[str, Callable[..., Any]])
    registered: dict[str, Callable[..., Any]] = field(default_factory=dict[str, Callable[..., Any]])
    workflow_functions: dict[str, Mapping[str, Callable[..., Any]]] = field(
        default_factory=dict[str, Mapping[str, Callable[..., Any]]]
    )
    observers: list[ExecutionObserver] = field(default_factory=list[ExecutionObserver])
    output: OutputSink = field(default_factory=NullOutputSink)
    starters: dict[str, Callable[[StepRequest], None]] = field(default_factory=dict[str, Callable[[StepRequest], None]])
    now_ms: Callable[[], int] = unix_ms
    rng: Callable[[], float] = field(default_factory=lambda: random.Random().random)
    threads: anyio.CapacityLimiter | None = None

    @property
    def storage_mode(self) -> StorageMode:
        """How step results are stored."""
        if self.settings.isolate_functions:
            return "documents"
        return "values" if self.durable else "objects"

    def notify_observers(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        for observer in self.observers:
            observer.committed(live, rows, notes, change)

    def classify(self, error: BaseException) -> Failure:
        return self.classifier.classify(error, self.now_ms() / 1000)

    def admit(self) -> None:
        """Start the steps, of any execution, for which there are free slots."""
        for request in self.admission.admit(monotonic_ms() / MS):
            self.dispatch_admitted(request)

    def dispatch_admitted(self, request: StepRequest) -> None:
        """Notify an execution that one of its steps was granted a slot."""
        start = self.starters.get(request.execution)
        if start is None:
            self.admission.release(request.ticket)  # the execution finished in the meantime
        else:
            start(request)

    def get_functions(self, workflow: str) -> Mapping[str, Callable[..., Any]]:
        """Return the functions visible to a workflow. Two workflows may use the same name, for example for lambdas."""
        return ChainMap(self.registered, cast("Any", self.workflow_functions.get(workflow, {})), self.functions)

    def fingerprint_functions(self, workflow: str, names: Mapping[str, object]) -> dict[str, str]:
        """Return a fingerprint for each function in `names` that is registered for the workflow."""
        functions = self.get_functions(workflow)
        registered_names = sorted(name for name in names if name in functions)
        if not registered_names:
            return {}
        from coterie.engine.functions.location import fingerprint_function

        return {name: fingerprint_function(functions[name]) for name in registered_names}
