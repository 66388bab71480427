"""Restoration of an execution's state from its stored rows."""

from collections.abc import Iterable, Mapping

from coterie.engine.journal.port import StepRow
from coterie.engine.machine.execution_flow import ExecutionFlow
from coterie.engine.machine.execution_report import explain_skip
from coterie.engine.machine.execution_table import (
    CANCELLED,
    COMPLETED,
    FAILED,
    SKIPPED,
    TOLERATED,
    WAIVED,
)
from coterie.engine.machine.execution_undo import CompensationTracker


def restore(
    flow: ExecutionFlow, undo: CompensationTracker, rows: Iterable[StepRow], expansions: Mapping[int, tuple[int, int]]
) -> None:
    """Populate a new flow from stored rows.

    A step that was running counts a lost attempt and is due for a retry immediately. A step that was being stopped is
    ended. Raise ValueError if the expansions are not contiguous.
    """
    for owner, (first, count) in sorted(expansions.items(), key=lambda expansion: expansion[1]):
        if first != len(flow.table.code):
            raise ValueError(f"the children of {owner} start at position {first}, expected {len(flow.table.code)}")
        flow.add_children(owner, count)
    skip_reasons: list[tuple[int, str]] = []
    for row in sorted(rows, key=lambda row: (row.ended_ms or 0, row.position)):
        _restore_row(flow, undo, row)
        if row.reason and row.state == "skipped":
            skip_reasons.append((row.position, row.reason))
    _restore_counters(flow)
    for position, reason in skip_reasons:
        if reason != explain_skip(flow, position):
            flow.table.reason[position] = reason
    _set_failed_fast(flow)


def _restore_row(flow: ExecutionFlow, undo: CompensationTracker, row: StepRow) -> None:
    table, position = flow.table, row.position
    table.attempt[position] = row.attempt
    if row.lost:
        table.lost[position] = row.lost
    if row.arm is not None:
        table.arm[position] = row.arm
    if row.reason and row.state in ("completed", "failed", "cancelled"):
        table.reason[position] = row.reason
    match row.state:
        case "completed":
            table.set_code(position, COMPLETED)
            undo.record_completion(position, row.ended_ms or 0)
            if row.compensation:
                undo.outcomes[position] = row.compensation
        case "failed":
            table.set_code(position, TOLERATED if row.tolerated else FAILED)
        case "skipped":
            table.set_code(position, WAIVED if row.tolerated else SKIPPED)
        case "cancelled":
            table.set_code(position, CANCELLED)
        case "running":
            _restore_running_row(flow, row)
        case "pending" | "ready":
            if row.due_ms is not None:
                flow.wait_until(position, row.due_ms)
                if row.reason:
                    table.reason[position] = row.reason
            elif row.tolerated:
                flow.waived[position] = row.reason


def _restore_running_row(flow: ExecutionFlow, row: StepRow) -> None:
    """Restore a running step.

    If the row has a `reason`, the step was being stopped. If it is also `tolerated`, a user skipped the step.
    """
    table, position = flow.table, row.position
    if row.reason:
        table.set_code(position, WAIVED if row.tolerated else CANCELLED)
        table.reason[position] = row.reason
        table.changed[position] = None
        return
    if position not in flow.maps:
        table.lost[position] = row.lost + 1
        table.changed[position] = None
    flow.wait_until(position, 0)


def _restore_counters(flow: ExecutionFlow) -> None:
    """Recompute the dependency and group counters, and cancel the unfinished children of finished map steps."""
    table, code = flow.table, flow.table.code
    for group in flow.maps.values():  # outer maps come before nested ones
        if code[group.owner] >= COMPLETED:
            for child in group.members:
                if code[child] < COMPLETED:
                    table.due.pop(child, None)
                    table.set_code(child, CANCELLED)
                    table.reason[child] = f"{flow.get_step_id(group.owner)} has finished"
                    table.changed[child] = None
        group.unfinished = sum(1 for child in group.members if code[child] < COMPLETED)
    for position in range(flow.size):
        if code[position] >= COMPLETED:
            for dependent in flow.graph.dependents[position]:
                table.missing[dependent] -= 1


def _set_failed_fast(flow: ExecutionFlow) -> None:
    """Mark fail-fast as already applied wherever a step has failed and nothing is left to stop."""
    code = flow.table.code
    flow.failed_fast = flow.fail_fast_enabled and flow.table.all_finished and code.find(FAILED, 0, flow.size) >= 0
    for group in flow.groups:
        if group.fail_fast:
            codes = [code[member] for member in group.members]
            group.failed = FAILED in codes and min(codes) >= COMPLETED
