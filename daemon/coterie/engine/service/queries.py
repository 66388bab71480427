"""Read-only queries about executions, answered from the journal and from running executions."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

import trio
from pydantic_core import to_json

from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.plan_cache import PlannedWorkflow
from coterie.engine.executor.state import ExecutionState
from coterie.engine.functions.values import to_plain_json_bytes
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, StepRow
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.machine.step_graph import ExecutionSteps
from coterie.engine.model import RUN_ENDED, Json, StepState
from coterie.engine.service.views import (
    Ask,
    ExecutionsView,
    ExecutionView,
    ExplainedStep,
    ExplanationView,
    StepsView,
    StepView,
    format_timestamp,
)
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import NotFound, UserError

RUNNING_MAX: Final = 100
INPUT_REQUESTS_MAX: Final = 100
NOTE_SUMMARIES_MAX: Final = 256
LARGE_DOCUMENT_BYTES: Final = 64 * 1024
"""Documents larger than this are parsed in a thread."""


class NoResult(UserError):
    """The step has no result because it has not completed."""

    code = "no-result"
    exit_code = 5


@dataclass(frozen=True, slots=True)
class NoteSummary:
    """The changed functions and map step expansions of an execution, which only its journal notes record.

    Each entry of `expansions` is (position, position of the first child, number of children).
    """

    code_changed: tuple[str, ...] = ()
    expansions: tuple[tuple[int, int, int], ...] = ()


class ExecutionQueries:
    """Answers queries about the executions of `engine`.

    An execution is identified by its ID, an ID prefix, `@last`, `@last-failed`, or a workflow ID (for that workflow's
    newest execution). Methods raise NotFound if there is no match. Implements `ExecutionObserver` to keep its caches up
    to date.
    """

    def __init__(self, engine: WorkflowEngine, journal: SqliteJournal) -> None:
        self._engine = engine
        self._journal = journal
        self._live = engine.submissions.live
        self._changed_functions: dict[str, tuple[str, ...]] = {}
        self._note_summaries = BoundedCache[str, NoteSummary](NOTE_SUMMARIES_MAX, lru=False)

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        """Record code changes of a resumed execution, and invalidate its cached note summary."""
        for note in notes:
            if note.kind == "code-changed":
                self._changed_functions[live.record.id] = tuple(map(str, note.body["functions"]))
        if notes:
            self._note_summaries.discard(live.record.id)
        if change is not None and change.state in RUN_ENDED:
            self._changed_functions.pop(live.record.id, None)

    def find(self, id_: str) -> ExecutionRecord:
        return self._engine.execution(id_)

    def is_live(self, id_: str) -> bool:
        """Return whether the execution is currently running in this engine."""
        return id_ in self._live

    def get_view(self, id_: str) -> ExecutionView:
        """Return the current state of an execution."""
        return self.build_view(self.find(id_))

    def list_views(self, limit: int, workflow: str | None) -> ExecutionsView:
        """List the executions of one workflow, or of all workflows, newest first."""
        return ExecutionsView(tuple(map(self.build_view, self._journal.executions(limit, workflow))))

    def build_view(self, record: ExecutionRecord) -> ExecutionView:
        """Build the view of an execution, using its live state if it is running, since `record` may be stale."""
        live = self._live.get(record.id)
        if live is None:
            return self._assemble_view(record, record.counts or self._count_steps_by_state(record), (), ())
        running = tuple([step.spec.id for step in islice(live.running.values(), RUNNING_MAX)])
        return self._assemble_view(
            record,
            _stringify_states(live.machine.counts()),
            running,
            tuple(islice(self._iter_input_requests(live), INPUT_REQUESTS_MAX)),
        )

    def _assemble_view(
        self, record: ExecutionRecord, counts: Mapping[str, int], running: tuple[str, ...], asks: tuple[Ask, ...]
    ) -> ExecutionView:
        live = self._live.get(record.id)
        state = record.state if live is None else live.state
        started_ms = record.started_ms if live is None else live.started_ms
        return ExecutionView(
            id=record.id,
            workflow=record.workflow,
            name=record.name,
            status=state,
            counts={name: count for name, count in counts.items() if count},
            running=running,
            created_at=format_timestamp(record.created_ms) or "",
            started_at=format_timestamp(started_ms),
            ended_at=format_timestamp(record.ended_ms),
            reason=record.reason,
            inputs=record.inputs,
            outputs=record.outputs,
            plan_hash=record.plan_hash,
            origin=record.origin,
            key=record.key,
            submitter=record.submitter,
            priority=record.priority,
            asks=asks,
            code_changed=self._get_changed_functions(record),
        )

    def _count_steps_by_state(self, record: ExecutionRecord) -> dict[str, int]:
        """Count the steps, by state, of an execution that is unfinished but not running."""
        totals = self._journal.totals(record.id)
        ended = {name: getattr(totals, name) for name in ("completed", "failed", "skipped", "cancelled")}
        return {**ended, "pending": totals.steps - sum(ended.values())}

    def _iter_input_requests(self, live: ExecutionState) -> Iterator[Ask]:
        for running in live.running.values():
            if running.spec.type != "input":
                continue
            open_request: JournalNote | None = None
            for _, note in self._journal.notes(live.record.id, running.position):
                if note.kind == "asked":
                    open_request = note
                elif note.kind in ("answered", "reset"):
                    open_request = None
            if open_request is not None:
                body = open_request.body
                yield Ask(running.spec.id, body["form"], format_timestamp(body["deadline_ms"]))

    def _get_changed_functions(self, record: ExecutionRecord) -> tuple[str, ...]:
        if not record.code:
            return ()
        if record.id in self._live:
            return self._changed_functions.get(record.id, ())
        return self.summarize_notes(record.id).code_changed

    # --- steps ---

    async def get_plan(self, record: ExecutionRecord) -> PlannedWorkflow:
        """Return an execution's plan. A large plan is loaded in a thread unless the execution is running."""
        load_plan = self._engine.submissions.plans.get_for_execution
        full_record = record if record.document else self._journal.execution(record.id)
        if len(full_record.document) <= LARGE_DOCUMENT_BYTES or record.id in self._live:
            return load_plan(full_record)
        return await trio.to_thread.run_sync(load_plan, full_record)

    async def get_steps(self, record: ExecutionRecord) -> ExecutionSteps:
        """Return the steps of an execution, including the children of map steps."""
        live = self._live.get(record.id)
        if live is not None:
            return live.steps
        planned = await self.get_plan(record)
        steps = ExecutionSteps(planned.spec, planned.graph)
        if any(step.type == "map" for step in planned.spec.steps):
            for position, first, count in self.summarize_notes(record.id).expansions:
                steps.expand(position, first, [None] * count)
        return steps

    async def count_steps(self, record: ExecutionRecord) -> int:
        """Count the steps of an execution, including the children of map steps."""
        live = self._live.get(record.id)
        if live is not None:
            return sum(live.machine.counts().values())
        return sum(record.counts.values()) or len((await self.get_plan(record)).graph.ids)

    async def list_steps(self, id_: str, start: int, limit: int) -> StepsView:
        """Return up to `limit` steps, starting at position `start`."""
        record = self.find(id_)
        steps, count = await self.get_steps(record), await self.count_steps(record)
        end = min(start + limit, count)
        rows = {row.position: row for row in self._journal.rows(record.id, start, limit) if row.position < end}
        views = [
            build_step_view(steps, rows.get(position) or StepRow(position, "pending")) for position in range(start, end)
        ]
        return StepsView(tuple(views), end if end < count else None)

    async def get_step_view(self, record: ExecutionRecord, position: int) -> StepView:
        row = self._journal.row(record.id, position) or StepRow(position, "pending")
        return build_step_view(await self.get_steps(record), row)

    async def find_position(self, record: ExecutionRecord, step: str) -> int:
        """Return the position of the step with this ID. Raise NotFound if there is none."""
        steps = await self.get_steps(record)
        try:
            return steps.position(step)
        except KeyError:
            step_ids = ", ".join((await self.get_plan(record)).graph.ids[:20])
            raise NotFound(f"{record.id} has no step {step!r}", f"available steps: {step_ids}") from None

    async def get_result(self, id_: str, step: str) -> bytes:
        """Return a step's result as serialized `ResultView` JSON. Raise NoResult if the step has not completed."""
        record = self.find(id_)
        position = await self.find_position(record, step)
        row = self._journal.row(record.id, position)
        if row is None or row.state != "completed":
            state = "pending" if row is None else row.state
            raise NoResult(
                f"step {step} has no result: it is {state}", f"to see why, run: coterie explain {id_} {step}"
            )
        head = {"schema": "coterie.step-result/1", "execution": record.id, "step": step}
        result = to_plain_json_bytes(self._journal.result(record.id, position) or b"null")
        return to_json(head)[:-1] + b',"result":' + result + b"}"

    def explain(self, id_: str, step: str | None) -> ExplanationView:
        """Explain the state of a step or, if `step` is None, of every step that did not complete normally."""
        record = self.find(id_)
        explained = [
            ExplainedStep(
                explanation.step,
                explanation.state,
                explanation.attempt,
                explanation.why,
                tuple(map(_format_timestamps, explanation.history)),
            )
            for explanation in self._engine.explain(record.id, step)
        ]
        return ExplanationView(record.id, record.state, record.reason, tuple(explained))

    def summarize_notes(self, id_: str) -> NoteSummary:
        """Summarize an execution's journal notes. The result is cached unless the execution is running."""
        summary = self._note_summaries.get(id_)
        if summary is None:
            changed_functions: tuple[str, ...] = ()
            expansions: list[tuple[int, int, int]] = []
            for _, note in self._journal.notes(id_):
                if note.kind == "code-changed":
                    changed_functions = tuple(map(str, note.body["functions"]))
                elif note.kind == "expanded" and note.position is not None:
                    expansions.append((note.position, int(note.body["first"]), len(note.body["items"])))
            summary = NoteSummary(changed_functions, tuple(expansions))
            if id_ not in self._live:
                self._note_summaries.put(id_, summary)
        return summary


def build_step_view(steps: ExecutionSteps, row: StepRow) -> StepView:
    """Build the view of a step from its journal row."""
    spec = steps.spec(row.position)
    return StepView(
        id=spec.id,
        position=row.position,
        name=spec.name or spec.id,
        type=spec.type,
        state=row.state,
        attempt=row.attempt,
        ready_at=format_timestamp(row.ready_ms),
        started_at=format_timestamp(row.started_ms),
        ended_at=format_timestamp(row.ended_ms),
        due_at=format_timestamp(row.due_ms),
        reason=row.reason,
        needs=spec.needs,
    )


def _stringify_states(counts: Mapping[StepState, int]) -> dict[str, int]:
    return {str(state): count for state, count in counts.items()}


def _format_timestamps(entry: Mapping[str, Json]) -> dict[str, Json]:
    """Return a history entry with its `*_ms` timestamps converted to the API's RFC 3339 fields."""
    formatted: dict[str, Json] = {}
    for key, value in entry.items():
        if not key.endswith("_ms"):
            formatted[key] = value
        else:
            name = key.removesuffix("_ms")
            formatted[name if name.endswith(("at", "until")) else f"{name}_at"] = format_timestamp(value)
    return formatted
