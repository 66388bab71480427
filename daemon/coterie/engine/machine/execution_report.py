"""Read-only queries on the state of an execution and its steps, with human-readable reasons."""

from collections.abc import Iterable, Iterator

from coterie.engine.journal.port import StepRow
from coterie.engine.machine.execution_flow import ExecutionFlow
from coterie.engine.machine.execution_table import (
    CANCELLED,
    CODES,
    COMPLETED,
    FAILED,
    PENDING,
    QUEUED,
    READY,
    RUNNING,
    SKIPPED,
    STATES,
    TOLERATED,
    WAITING,
    WAIVED,
    Outcome,
)
from coterie.engine.machine.execution_undo import CompensationTracker
from coterie.engine.machine.step_graph import StepGraph
from coterie.engine.model import RunState, StepState
from coterie.formats.humanize import format_names


class ExecutionReport:
    """The read-only interface of an execution's state machine."""

    def __init__(self, graph: StepGraph, fail_fast: bool = False, compensable: Iterable[int] = ()) -> None:
        self._flow = ExecutionFlow(graph, fail_fast)
        self._table = self._flow.table
        self._undo = CompensationTracker(self._flow, compensable)
        self._started = False
        self._finished = False
        self._cancel_reason: str | None = None

    @property
    def run_state(self) -> RunState:
        """The state of the execution.

        It is "cancelled" as soon as cancellation is requested, and otherwise becomes final once all steps have
        finished. Compensations may still run between then and `Ended`; a pause delays them.
        """
        if self._cancel_reason is not None:
            return "cancelled"
        if self._flow.paused and not self._finished:
            return "paused"
        if not self._started:
            return "pending"
        return self._compute_outcome() if self._table.all_finished else "running"

    def state(self, position: int) -> StepState:
        """Return the state of a step. Raise IndexError for an invalid position."""
        return STATES[self._table.code[position]]

    def attempts(self, position: int) -> int:
        """Return how many times the step has been started."""
        return self._table.attempt[position]

    def get_lost_attempts(self, position: int) -> int:
        """Return how many of the step's attempts were lost to engine crashes."""
        return self._table.lost.get(position, 0)

    def has_succeeded(self, position: int) -> bool:
        """Return whether the step completed or counts as completed."""
        return COMPLETED <= self._table.code[position] < SKIPPED

    def counts(self) -> dict[StepState, int]:
        """Count the steps by state, including map children, in constant time."""
        counts = self._table.counts
        return {state: sum(counts[code] for code in codes) for state, codes in CODES.items()}

    def iter_positions(self, state: StepState) -> Iterator[int]:
        """Yield the positions of the steps in `state`, in no particular order."""
        for code in CODES[state]:
            yield from self._table.iter_positions(code)

    def explain(self, position: int) -> str:
        """Return the reason for a step's state, without a final period. Raise IndexError for an invalid position."""
        return explain_state(self._flow, position)

    def name(self, position: int) -> str:
        """Return the step's ID, such as `resize[3]` for the fourth child of `resize`. Raise IndexError."""
        return self._flow.get_step_id(position)

    def get_expansion(self, position: int) -> tuple[int, int]:
        """Return the position of a map step's first child and the child count, or (0, 0) before expansion."""
        group = self._flow.maps.get(position)
        return (0, 0) if group is None else (group.first, len(group.members))

    def row(self, position: int) -> StepRow:
        """Return the step's journal row, without times and results, which the driver adds.

        A running step that is being stopped carries the reason for the stop. A manually skipped step is `tolerated`,
        even before it finishes.
        """
        table, flow = self._table, self._flow
        code = table.code[position]
        row = StepRow(position, STATES[code], table.attempt[position])
        if table.lost:
            row.lost = table.lost.get(position, 0)
        if code == COMPLETED:
            row.arm = table.arm.get(position)
            row.compensation = self._undo.outcomes.get(position, "")
            row.reason = table.reason.get(position, "")
            return row
        row.due_ms = table.due.get(position)
        row.tolerated = code in (TOLERATED, WAIVED) or position in flow.waived
        row.reason = get_stored_reason(flow, position)
        ending = flow.stopping.get(position)
        if ending is not None and ending.code in (WAIVED, CANCELLED):  # else a map step, whose children's rows imply it
            row.tolerated, row.reason = ending.code == WAIVED, ending.reason
        return row

    def _compute_outcome(self) -> Outcome:
        code, size = self._table.code, self._flow.size
        if self._cancel_reason is not None:
            return "cancelled"
        if code.find(FAILED, 0, size) >= 0:
            return "failed"
        return "cancelled" if code.find(CANCELLED, 0, size) >= 0 else "completed"


def explain_state(flow: ExecutionFlow, position: int) -> str:
    """Return the reason for a step's state, without a final period. Raise IndexError for an invalid position."""
    detail = get_stored_reason(flow, position)
    match flow.table.code[position]:
        case code if code == PENDING:
            return _explain_pending(flow, position)
        case code if code == WAITING:
            return _append_detail("waiting to retry", detail)
        case code if code == QUEUED:
            return _explain_queued(flow, position)
        case code if code == READY:
            return "ready and waiting for a free slot"
        case code if code == RUNNING:
            return _explain_running(flow, position)
        case code if code == COMPLETED:
            arm = flow.table.arm.get(position)
            return "completed" if arm is None else f"completed: chose branch '{arm}'"
        case code if code == TOLERATED:
            return _append_detail("failed (tolerated)", detail)
        case code if code == WAIVED:
            summary = "skipped by a user"  # also the stored reason if the user gave none
            return summary if detail == summary else _append_detail(summary, detail)
        case code if code == SKIPPED:
            return _append_detail("skipped", detail)
        case code if code == FAILED:
            return _append_detail("failed", detail)
        case _:
            return _append_detail("cancelled", detail)


def get_stored_reason(flow: ExecutionFlow, position: int) -> str:
    """Return the reason to store with a step: the explicit one, or else the rule that skipped it."""
    explicit_reason = flow.table.reason.get(position) or flow.waived.get(position)
    if explicit_reason is not None:
        return explicit_reason
    return explain_skip(flow, position) if flow.table.code[position] == SKIPPED else ""


def explain_skip(flow: ExecutionFlow, position: int) -> str:
    """Describe the dependencies that cause a step to be skipped, or return "" if they do not."""
    table, graph = flow.table, flow.graph
    if position >= flow.size or table.evaluate_merge(position) != "skip":
        return ""
    for need, arm in graph.arms.get(position, ()):
        if table.arm.get(need) != arm:
            return f"branch '{arm}' of {graph.ids[need]} was not chosen"
    merge, needs = graph.merge[position], graph.needs[position]
    if merge in ("any", "first"):
        return f"none of {_format_names(flow, needs)} completed" if len(needs) > 1 else _describe_outcomes(flow, needs)
    blocking = [need for need in needs if table.code[need] >= FAILED]
    if not blocking or merge == "all":
        blocking = [need for need in needs if table.code[need] >= SKIPPED]
    return _describe_outcomes(flow, blocking)


def _describe_outcomes(flow: ExecutionFlow, needs: list[int] | tuple[int, ...]) -> str:
    """Describe the outcomes of steps, as in `fetch and parse failed and check was skipped`."""
    clauses: list[str] = []
    for code, singular, plural in (
        (FAILED, "failed", "failed"),
        (CANCELLED, "was cancelled", "were cancelled"),
        (SKIPPED, "was skipped", "were skipped"),
    ):
        matching = [need for need in needs if flow.table.code[need] == code]
        if matching:
            clauses.append(f"{_format_names(flow, matching)} {singular if len(matching) == 1 else plural}")
    return format_names(clauses)


def _explain_pending(flow: ExecutionFlow, position: int) -> str:
    owner = flow.get_owner(position)
    if owner is not None:
        return f"waiting for {flow.get_step_id(owner)} to resume"
    needs = flow.table.get_unfinished_needs(position)
    description = f"waiting for {_format_names(flow, needs)}" if needs else "waiting for the execution to start"
    return f"{description}, then will be skipped: {flow.waived[position]}" if position in flow.waived else description


def _explain_queued(flow: ExecutionFlow, position: int) -> str:
    if flow.paused:
        return "waiting for the paused execution to be resumed"
    group = flow.get_group(position)
    assert group is not None
    return f"waiting for a free slot: at most {group.limit} may run at a time"


def _explain_running(flow: ExecutionFlow, position: int) -> str:
    ending = flow.stopping.get(position)
    if ending is not None:
        return _append_detail("stopping", ending.reason)
    group = flow.maps.get(position)
    if group is None:
        return "running"
    if not group.unfinished:
        return f"collecting the results of its {len(group.members)} children"
    return f"waiting for {group.unfinished} of its {len(group.members)} children"


def _format_names(flow: ExecutionFlow, positions: list[int] | tuple[int, ...]) -> str:
    return format_names([flow.get_step_id(position) for position in positions])


def _append_detail(summary: str, detail: str) -> str:
    return f"{summary}: {detail}" if detail else summary
