"""Reports the states of an execution and its steps, and the reasons in plain English."""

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
from coterie.engine.machine.execution_undo import Undo
from coterie.engine.machine.step_graph import StepGraph
from coterie.engine.model import RunState, StepState
from coterie.formats.humanize import listed


class ExecutionReport:
    """Answers for one execution, and changes nothing."""

    def __init__(self, graph: StepGraph, fail_fast: bool = False, compensable: Iterable[int] = ()) -> None:
        self._flow = ExecutionFlow(graph, fail_fast)
        self._table = self._flow.table
        self._undo = Undo(self._flow, compensable)
        self._begun = False
        self._over = False
        self._cancel_reason: str | None = None

    @property
    def run_state(self) -> RunState:
        """The state of the execution: cancelled as soon as that was asked for, else the outcome once all steps have
        ended. Some may have to be undone then before `Ended`; a pause holds that up.
        """
        if self._cancel_reason is not None:
            return "cancelled"
        if self._flow.paused and not self._over:
            return "paused"
        if not self._begun:
            return "pending"
        return self._outcome() if self._table.all_ended else "running"

    def state(self, position: int) -> StepState:
        """The state of a step. Raises IndexError."""
        return STATES[self._table.code[position]]

    def attempts(self, position: int) -> int:
        """The number of times that a step was started."""
        return self._table.attempt[position]

    def losses(self, position: int) -> int:
        """The number of a step's attempts that were lost with the engine."""
        return self._table.lost.get(position, 0)

    def succeeded(self, position: int) -> bool:
        """Has it completed, or does it count as completed?"""
        return COMPLETED <= self._table.code[position] < SKIPPED

    def counts(self) -> dict[StepState, int]:
        """Counts the steps by state, children included, in constant time."""
        counts = self._table.counts
        return {state: sum(counts[code] for code in codes) for state, codes in CODES.items()}

    def positions_in(self, state: StepState) -> Iterator[int]:
        """The steps that stand there, in no particular order."""
        for code in CODES[state]:
            yield from self._table.at(code)

    def why(self, position: int) -> str:
        """The reason for the state of a step, in one sentence without a full stop. Raises IndexError."""
        return why(self._flow, position)

    def name(self, position: int) -> str:
        """Its id, `resize[3]` for the fourth child of `resize`. Raises IndexError."""
        return self._flow.name(position)

    def expansion(self, position: int) -> tuple[int, int]:
        """The position of the first child of a map step and their number; (0, 0) where it has none yet."""
        group = self._flow.maps.get(position)
        return (0, 0) if group is None else (group.first, len(group.members))

    def row(self, position: int) -> StepRow:
        """The record of a step; the driver fills in times and results.

        A running step that is being stopped has the reason of that. One that a person had skipped is `tolerated`, also
        before it has ended.
        """
        table, flow = self._table, self._flow
        code = table.code[position]
        row = StepRow(position, STATES[code], table.attempt[position])
        if table.lost:
            row.lost = table.lost.get(position, 0)
        if code == COMPLETED:
            row.arm = table.arm.get(position)
            row.compensation = self._undo.done.get(position, "")
            row.reason = table.reason.get(position, "")
            return row
        row.due_ms = table.due.get(position)
        row.tolerated = code in (TOLERATED, WAIVED) or position in flow.waived
        row.reason = reason(flow, position)
        ending = flow.stopping.get(position)
        if ending is not None and ending.code in (WAIVED, CANCELLED):  # else a map step: its children tell of it again
            row.tolerated, row.reason = ending.code == WAIVED, ending.reason
        return row

    def _outcome(self) -> Outcome:
        code, size = self._table.code, self._flow.size
        if self._cancel_reason is not None:
            return "cancelled"
        if code.find(FAILED, 0, size) >= 0:
            return "failed"
        return "cancelled" if code.find(CANCELLED, 0, size) >= 0 else "completed"


def why(flow: ExecutionFlow, position: int) -> str:
    """One sentence, without its full stop. Raises IndexError."""
    told = reason(flow, position)
    match flow.table.code[position]:
        case code if code == PENDING:
            return _why_pending(flow, position)
        case code if code == WAITING:
            return _with("waits to be tried again", told)
        case code if code == QUEUED:
            return _why_queued(flow, position)
        case code if code == READY:
            return "is ready and waits for room"
        case code if code == RUNNING:
            return _why_running(flow, position)
        case code if code == COMPLETED:
            arm = flow.table.arm.get(position)
            return "completed" if arm is None else f"completed: chose arm '{arm}'"
        case code if code == TOLERATED:
            return _with("failed, which is tolerated", told)
        case code if code == WAIVED:
            return _with("skipped by a person", told)
        case code if code == SKIPPED:
            return _with("skipped", told)
        case code if code == FAILED:
            return _with("failed", told)
        case _:
            return _with("cancelled", told)


def reason(flow: ExecutionFlow, position: int) -> str:
    """The reason that is kept with a step: the one that was given, or the rule by which it was skipped."""
    given = flow.table.reason.get(position) or flow.waived.get(position)
    if given is not None:
        return given
    return skipped_by(flow, position) if flow.table.code[position] == SKIPPED else ""


def skipped_by(flow: ExecutionFlow, position: int) -> str:
    """Names the needs because of which a step is skipped; empty if they do not skip it."""
    table, graph = flow.table, flow.graph
    if position >= flow.size or table.verdict(position) != "skip":
        return ""
    for need, arm in graph.arms.get(position, ()):
        if table.arm.get(need) != arm:
            return f"arm '{arm}' of {graph.ids[need]} was not chosen"
    merge, needs = graph.merge[position], graph.needs[position]
    if merge in ("any", "first"):
        return f"none of {_names(flow, needs)} completed" if len(needs) > 1 else _came_to(flow, needs)
    bad = [need for need in needs if table.code[need] >= FAILED]
    if not bad or merge == "all":
        bad = [need for need in needs if table.code[need] >= SKIPPED]
    return _came_to(flow, bad)


def _came_to(flow: ExecutionFlow, needs: list[int] | tuple[int, ...]) -> str:
    """`fetch and parse failed and check was skipped`."""
    clauses: list[str] = []
    for code, one, many in (
        (FAILED, "failed", "failed"),
        (CANCELLED, "was cancelled", "were cancelled"),
        (SKIPPED, "was skipped", "were skipped"),
    ):
        found = [need for need in needs if flow.table.code[need] == code]
        if found:
            clauses.append(f"{_names(flow, found)} {one if len(found) == 1 else many}")
    return listed(clauses)


def _why_pending(flow: ExecutionFlow, position: int) -> str:
    owner = flow.owner(position)
    if owner is not None:
        return f"waits for {flow.name(owner)} to go on"
    needs = flow.table.unended_needs(position)
    waits = f"waits for {_names(flow, needs)}" if needs else "waits for the execution to begin"
    return f"{waits}, and is skipped then: {flow.waived[position]}" if position in flow.waived else waits


def _why_queued(flow: ExecutionFlow, position: int) -> str:
    if flow.paused:
        return "waits for the execution to be resumed: it is paused"
    group = flow.group(position)
    assert group is not None
    return f"waits for one of the {group.limit} that may run at a time"


def _why_running(flow: ExecutionFlow, position: int) -> str:
    ending = flow.stopping.get(position)
    if ending is not None:
        return _with("is being stopped", ending.reason)
    group = flow.maps.get(position)
    if group is None:
        return "runs"
    if not group.left:
        return f"gathers what its {len(group.members)} children returned"
    return f"waits for {group.left} of its {len(group.members)} children"


def _names(flow: ExecutionFlow, positions: list[int] | tuple[int, ...]) -> str:
    return listed([flow.name(position) for position in positions])


def _with(words: str, told: str) -> str:
    return f"{words}: {told}" if told else words
