"""Accepts executions and runs each to completion while the engine is open, including recovery after a crash."""

import secrets
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import anyio
import anyio.from_thread

from coterie.engine.executor.clock import find_latest_ms
from coterie.engine.executor.execution import LiveExecution
from coterie.engine.executor.plan_cache import PlanCache, PlannedWorkflow
from coterie.engine.executor.results import ResultStore
from coterie.engine.executor.state import EngineCore, StepRunner
from coterie.engine.journal.errors import DuplicateKey
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, StepRow
from coterie.engine.log import log
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.model import RUN_ENDED, Json, WorkflowSpec, validate_inputs
from coterie.engine.planning.spec_document import spec_from_json
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import NotFound, TryLater, UserError

CACHED_RESULTS_MAX: Final = 16
_DIGITS: Final = "0123456789abcdefghjkmnpqrstvwxyz"


class DirectoryProvider(Protocol):
    """Provides the directories of an execution."""

    def source_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the extracted source tree that was submitted with the execution, or None."""
        ...

    def work_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the execution's private working directory, or None."""
        ...


class NullDirectoryProvider:
    """Provides no directories, so steps run in the current working directory of this process."""

    def source_dir(self, record: ExecutionRecord) -> Path | None:
        """Return None."""

    def work_dir(self, record: ExecutionRecord) -> Path | None:
        """Return None."""


class ExecutionQueueFull(TryLater):
    """The limit on unfinished executions has been reached."""

    code = "queue-full"


@dataclass(frozen=True, slots=True)
class ExecutionRequest:
    """A request to start an execution.

    Attributes:
        key: Idempotency key. If the `origin` execution holds the key, it moves to the new execution.
        origin: ID of the execution that is being rerun.
        planned: The result of `PlanCache.plan_spec(spec)`, if the caller already has it.
    """

    spec: WorkflowSpec
    inputs: Mapping[str, Json]
    key: str | None = None
    submitter: str = ""
    priority: float | None = None
    origin: str | None = None
    source: str | None = None
    planned: PlannedWorkflow | None = None


class Submissions:
    """Tracks the executions of one engine from the moment they are accepted."""

    def __init__(self, core: EngineCore) -> None:
        self.core = core
        self.live: dict[str, LiveExecution] = {}
        self._started: dict[str, LiveExecution] = {}  # entries of `live` for which `run` is still to be called
        self.workflows: dict[str, WorkflowSpec] = {}
        self.plans = PlanCache(core.journal)
        self._cached_results = BoundedCache[str, ResultStore](CACHED_RESULTS_MAX, lru=False)
        self.directories: DirectoryProvider = NullDirectoryProvider()
        self._unfinished = {record.id for record in core.journal.unfinished()}

    def start(self, request: ExecutionRequest, runner: StepRunner) -> ExecutionRecord:
        """Accept a request, as `accept` does, and commit its first iteration. Call `run` to continue.

        The execution and that iteration are durable when this returns. Raise the same errors as `accept`, or
        DiskFailed.
        """
        existing = self._find_by_key(request)
        if existing is not None:
            return existing
        record, planned = self._build_record(request)
        live = self._create(record, runner, planned)
        live.start(is_new=True)
        self._unfinished.add(record.id)
        self.live[record.id] = self._started[record.id] = live
        return record

    def accept(self, request: ExecutionRequest, rows: Iterable[StepRow] = ()) -> ExecutionRecord:
        """Record a request. Repeating a request with the same `key` returns the same execution.

        The execution is in the journal when this returns, and becomes durable with its first iteration.

        Raise InvalidWorkflow, ExecutionQueueFull, UserError for invalid inputs, or DuplicateKey if another workflow
        holds the key.
        """
        existing = self._find_by_key(request)
        if existing is not None:
            return existing
        record, _ = self._build_record(request)
        self.core.journal.create(record, rows, sync=False)
        self._unfinished.add(record.id)
        return record

    def _find_by_key(self, request: ExecutionRequest) -> ExecutionRecord | None:
        """Return the execution submitted with the same key. Raise DuplicateKey if it belongs to another workflow."""
        existing = None if request.key is None else self.core.journal.by_key(request.key)
        if existing is None or existing.id == request.origin:
            return None
        if existing.workflow != request.spec.id:
            raise DuplicateKey(str(request.key), existing.id, existing.workflow)
        return existing

    def _build_record(self, request: ExecutionRequest) -> tuple[ExecutionRecord, PlannedWorkflow]:
        planned = request.planned or self.plans.plan_spec(request.spec)
        inputs = validate_inputs(planned.spec, request.inputs)
        if len(self._unfinished) >= self.core.settings.queue_max:
            raise ExecutionQueueFull(
                f"{len(self._unfinished)} executions are unfinished; the limit is "
                f"{self.core.settings.queue_max} (queue_max)",
                "wait for some of them to finish, or cancel some",
            )
        names = {name for step in planned.spec.steps if isinstance(name := step.config.get("function"), str)}
        now_ms = self.core.now_ms()
        record = ExecutionRecord(
            id=generate_execution_id(now_ms),
            workflow=planned.spec.id,
            name=planned.spec.name or planned.spec.id,
            document=planned.document,
            plan_hash=planned.hash,
            created_ms=now_ms,
            inputs=inputs,
            submitter=request.submitter,
            priority=planned.spec.priority if request.priority is None else request.priority,
            key=request.key,
            origin=request.origin,
            source=request.source,
            code=self.core.fingerprint_functions(planned.spec.id, dict.fromkeys(names)),
        )
        return record, planned

    async def run(
        self, record: ExecutionRecord, runner: StepRunner, prepare: Callable[[LiveExecution, int], None] | None = None
    ) -> None:
        """Run an execution to completion from its current state. `prepare` is an optional initial command.

        If the execution is already running, wait for it instead. This happens after a restart, when a child execution
        is resumed both by its parent step and on its own.
        """
        started = self._started.pop(record.id, None)
        if started is None and record.id in self.live:
            await self.live[record.id].ended.wait()
            return
        live = started or self._load(record, runner)
        self._unfinished.add(record.id)
        self.live[record.id] = live
        try:
            if started is None:
                live.start(prepare)
            await live.run()
        finally:
            del self.live[record.id]
        self._unfinished.discard(record.id)
        if self.core.storage_mode == "objects":
            self._cached_results.put(record.id, live.results)

    def load_read_only(self, record: ExecutionRecord) -> LiveExecution:
        """Load an execution from the journal for inspection only."""
        return self._load(record, None)

    def find(self, id_: str) -> ExecutionRecord:
        """Return the newest execution of the workflow `id_`, or else the execution with that ID or ID prefix.

        Raise NotFound if there is neither.
        """
        newest = self.core.journal.executions(1, id_)
        return self.core.journal.execution(newest[0].id) if newest else self.core.journal.find(id_)

    def get_results(self, record: ExecutionRecord) -> ResultStore:
        live = self.live.get(record.id)
        if live is not None:
            return live.results
        earlier = self._cached_results.get(record.id)
        return ResultStore(
            self.core.journal, record.id, self.core.storage_mode, self.core.settings.result_bytes_max, earlier
        )

    def source_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the extracted source tree that was submitted with the execution, or None."""
        return self.directories.source_dir(record)

    def work_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the execution's private working directory, or None."""
        return self.directories.work_dir(record)

    def _load(self, record: ExecutionRecord, runner: StepRunner | None) -> LiveExecution:
        planned = self.plans.get_for_execution(record)
        rows = {row.position: row for row in self.core.journal.rows(record.id)}
        if not rows and record.state == "pending":
            return self._create(record, runner, planned)
        return self._restore(record, runner, planned, rows)

    def _create(self, record: ExecutionRecord, runner: StepRunner | None, planned: PlannedWorkflow) -> LiveExecution:
        spec = planned.spec
        self.core.admission.set_limit(record.id, spec.max_parallel)
        machine = ExecutionMachine(planned.graph, fail_fast=spec.fail_fast, compensable=_find_compensable(spec))
        return LiveExecution(self.core, runner, record, spec, planned.graph, machine)

    def _restore(
        self,
        record: ExecutionRecord,
        runner: StepRunner | None,
        planned: PlannedWorkflow,
        rows: dict[int, StepRow],
    ) -> LiveExecution:
        """Restore an execution from its journal. Attempts that were running are marked as lost and run again."""
        self.core.admission.set_limit(record.id, planned.spec.max_parallel)
        notes = [note for _, note in self.core.journal.notes(record.id)]
        expanded = _read_expansions(notes)
        now_ms = self.core.now_ms()
        machine = ExecutionMachine.restore(
            planned.graph,
            rows.values(),
            now_ms,
            fail_fast=planned.spec.fail_fast,
            paused=record.state == "paused",
            cancelled=_is_cancel_requested(notes),
            expansions={position: (first, len(items)) for position, (first, items) in expanded.items()},
            compensable=_find_compensable(planned.spec),
        )
        latest_ms = find_latest_ms(
            *(at_ms for row in rows.values() for at_ms in (row.ready_ms, row.started_ms, row.ended_ms)),
            *(note.at_ms for note in notes),
        )
        earlier = self._cached_results.get(record.id)
        live = LiveExecution(self.core, runner, record, planned.spec, planned.graph, machine, latest_ms, earlier)
        for position, (first, items) in expanded.items():
            if position in rows:
                restored_items = items if runner is None else live.results.decode(items)
                live.attempts.restore_expansion(position, first, restored_items, rows[position])
        lost = [
            row
            for row in rows.values()
            # A reason means that the step was being stopped.
            if row.state == "running" and row.position not in expanded and not row.reason
        ]
        for row in lost:
            body: dict[str, Json] = {"attempt": row.attempt, "started_ms": row.started_ms, "ready_ms": row.ready_ms}
            live.post(partial(live.add_note, "lost", row.position, body))
        live.attempts.restore_counts(notes)
        changed = self._find_changed_functions(record)
        if changed:
            log.warning("%s is resuming with code that changed since it started: %s", record.id, ", ".join(changed))
            live.post(partial(live.add_note, "code-changed", None, {"functions": changed}))
        return live

    def _find_changed_functions(self, record: ExecutionRecord) -> list[str]:
        current = self.core.fingerprint_functions(record.workflow, record.code)
        return [name for name in current if current[name] != record.code[name]]

    async def wait(self, id_: str) -> dict[str, Json]:
        """Wait for an execution to finish. Raise NotFound, or UserError if it is unfinished but not running."""
        record = self.core.journal.find(id_)
        live = self.live.get(record.id)
        if live is not None:
            await live.ended.wait()
        record = self.core.journal.execution(record.id)
        if record.state not in RUN_ENDED:
            raise UserError(f"{record.id} is unfinished but is not running", f"resume it: resume {record.id}")
        return {"id": record.id, "state": record.state, "outputs": dict(record.outputs), "reason": record.reason}

    async def run_child(
        self, parent: LiveExecution, key: str, workflow: Json, inputs: Mapping[str, Json], runner: StepRunner
    ) -> dict[str, Json]:
        """Run a child workflow for a step, at most once per `key`. Cancelling the parent cancels the child."""
        spec = self.get_workflow(workflow) if isinstance(workflow, str) else spec_from_json(workflow)
        record = self.accept(
            ExecutionRequest(spec, inputs, key=key, submitter=parent.record.submitter, source=parent.record.source)
        )
        try:
            if record.state not in RUN_ENDED:
                await self.run(record, runner)
        except anyio.get_cancelled_exc_class():
            if parent.machine.run_state == "cancelled":
                self._cancel_child(record)
            raise
        return await self.wait(record.id)

    def _cancel_child(self, record: ExecutionRecord) -> None:
        now_ms, reason = self.core.now_ms(), "the parent execution was cancelled"
        note = JournalNote(now_ms, "cancelled", None, {"reason": reason})
        live = self.live.get(record.id)
        if live is not None:  # another task is running it
            live.post(partial(live.cancel, reason))
            return
        change = ExecutionChange(state="cancelled", ended_ms=now_ms, reason=str(note.body["reason"]))
        self.core.journal.commit(record.id, (), (note,), change)
        self._unfinished.discard(record.id)

    def get_workflow(self, id_: str) -> WorkflowSpec:
        """Return a registered workflow. Raise NotFound if there is none with this ID."""
        if id_ not in self.workflows:
            registered = ", ".join(sorted(self.workflows)) or "none"
            raise NotFound(f"workflow {id_!r} not found", f"registered workflows: {registered}")
        return self.workflows[id_]


def generate_execution_id(now_ms: int) -> str:
    """Generate an execution ID: `ex-`, 9 base-32 timestamp digits (so IDs sort by age) and 12 random digits."""
    number, text = now_ms, ""
    for _ in range(9):
        number, digit = divmod(number, 32)
        text = _DIGITS[digit] + text
    return f"ex-{text}" + "".join(_DIGITS[byte & 31] for byte in secrets.token_bytes(12))


def _find_compensable(spec: WorkflowSpec) -> list[int]:
    return [position for position, step in enumerate(spec.steps) if step.compensate is not None]


def _read_expansions(notes: Iterable[JournalNote]) -> dict[int, tuple[int, list[Json]]]:
    return {
        note.position: (int(note.body["first"]), list(note.body["items"]))
        for note in notes
        if note.kind == "expanded" and note.position is not None
    }


def _is_cancel_requested(notes: Iterable[JournalNote]) -> bool:
    """Return whether cancellation was requested and no retry has been requested since."""
    requested = False
    for note in notes:
        if note.kind == "cancelled":
            requested = True
        elif note.kind == "reset":
            requested = False
    return requested
