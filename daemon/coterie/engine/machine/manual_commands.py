"""Manual commands for individual steps: skip and retry."""

from collections.abc import Sequence
from typing import Final

from coterie.engine.machine.execution_flow import ExecutionFlow
from coterie.engine.machine.execution_table import (
    CANCELLED,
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
    StepEnding,
)
from coterie_protocols.errors import UserError

CAN_RETRY: Final = frozenset({TOLERATED, FAILED, CANCELLED})
SUCCESSFUL: Final = frozenset({COMPLETED, WAIVED, SKIPPED})
"""The states in which a map step cannot be reopened for one of its children."""


def skip(flow: ExecutionFlow, position: int, reason: str) -> None:
    """Skip a step so that it counts as completed, stopping it if it is running. Call `propagate` afterward.

    A step with unfinished dependencies is skipped once they finish, unless it would not have run anyway. Steps that
    were skipped or cancelled because this one failed are reopened. Raise UserError if the step cannot be skipped.
    """
    code = flow.table.code[position]
    name = flow.get_step_id(position)
    if code in (COMPLETED, WAIVED, SKIPPED):
        raise UserError(f"{name} {_describe_state(code)}: only a failed or unfinished step can be skipped")
    ending = StepEnding(WAIVED, reason or "skipped by a user")
    if position in flow.stopping:
        flow.stopping[position] = ending
        flow.table.changed[position] = None
        return
    if code == PENDING and position < flow.size and flow.table.evaluate_merge(position) != "run":
        flow.waived[position] = ending.reason  # defer, or its dependents would start before its dependencies finish
        flow.table.changed[position] = None
        return
    if code < COMPLETED:
        flow.halt(position, ending)
        return
    _check_parents_can_resume(flow, position)
    seeds = [position, *_find_fail_fast_cancellations(flow, position)]
    reopen(flow, seeds, waived=ending)


def retry(flow: ExecutionFlow, position: int | None) -> None:
    """Reset one step, or all failed and cancelled steps, to pending, along with the dependents that they blocked.

    A step that is waiting for a retry is retried immediately. Call `propagate` afterward. Raise UserError if there is
    nothing to retry.
    """
    stopping = [step for step, ending in flow.stopping.items() if ending.code == CANCELLED]
    if stopping:
        raise UserError(f"{flow.get_step_id(stopping[0])} is still being stopped", "try again when it has stopped")
    if position is None:
        seeds = _find_failed_steps(flow)
        if not seeds:
            raise UserError("nothing to retry: no step has failed or been cancelled")
        reopen(flow, seeds)
        return
    code = flow.table.code[position]
    if code == WAITING:
        flow.table.changed[position] = None
        flow.retry_now(position)
        return
    if code not in CAN_RETRY:
        raise UserError(
            f"{flow.get_step_id(position)} {_describe_state(code)}: only a failed or cancelled step can be retried"
        )
    _check_parents_can_resume(flow, position)
    reopen(flow, [position, *_find_fail_fast_cancellations(flow, position)])


def reopen(flow: ExecutionFlow, seeds: Sequence[int], waived: StepEnding | None = None) -> None:
    """Reset finished steps to pending, along with their skipped and cancelled dependents.

    If `waived` is given, the first step in `seeds` ends with that state and reason instead of running again. Its
    dependents are then evaluated against that outcome.
    """
    reopened = _find_steps_to_reopen(flow, seeds, waived is None)
    for position in reopened:
        _reset(flow, position)
    steps = [position for position in reopened if position < flow.size]
    for position in steps:
        flow.table.missing[position] = len(flow.table.get_unfinished_needs(position))
    for position in sorted({dependent for step in steps for dependent in flow.graph.dependents[step]} - reopened):
        _on_dependency_reopened(flow, position)
    flow.failed_fast = False
    if waived is not None:
        flow.end(seeds[0], waived.code, waived.reason)
        flow.propagate()
    for position in sorted(reopened):
        if flow.table.code[position] == PENDING:
            _restart(flow, position)


def _find_steps_to_reopen(flow: ExecutionFlow, seeds: Sequence[int], rerun_first: bool) -> set[int]:
    """Return the seeds plus their skipped or cancelled dependents, parent map steps and failed children.

    The children of the first seed are included only if `rerun_first` is set.
    """
    code = flow.table.code
    reopened: set[int] = set()
    descended: set[int] = set()
    stack = [(position, rerun_first or index > 0) for index, position in enumerate(seeds)]
    while stack:
        position, descend = stack.pop()
        if descend and position in flow.maps and position not in descended:
            descended.add(position)
            stack += [(child, True) for child in flow.maps[position].members if code[child] in (FAILED, CANCELLED)]
        if position in reopened or code[position] < COMPLETED:
            continue
        reopened.add(position)
        owner = flow.get_owner(position)
        if owner is not None:
            stack.append((owner, False))
        else:
            dependents = flow.graph.dependents[position]
            stack += [(dependent, True) for dependent in dependents if code[dependent] in (SKIPPED, CANCELLED)]
    return reopened


def _reset(flow: ExecutionFlow, position: int) -> None:
    table = flow.table
    table.set_code(position, PENDING)
    table.changed[position] = None
    table.reason.pop(position, None)
    table.arm.pop(position, None)
    group = flow.get_group(position)
    if group is not None:
        group.failed = False
        group.unfinished += 1


def _on_dependency_reopened(flow: ExecutionFlow, position: int) -> None:
    """Update a step after one of its dependencies was reopened. A step that has already started is left alone."""
    table = flow.table
    table.missing[position] = len(table.get_unfinished_needs(position))
    ready = table.code[position] in (QUEUED, READY) and not table.attempt[position]
    if ready and table.evaluate_merge(position) != "run":
        flow.withdraw(position, PENDING)
        flow.fill_slots(position)


def _restart(flow: ExecutionFlow, position: int) -> None:
    owner = flow.get_owner(position)
    if owner is None:
        flow.decide(position)
    elif flow.table.code[owner] == RUNNING:
        flow.offer(position)


def _find_failed_steps(flow: ExecutionFlow) -> list[int]:
    """Return the failed or cancelled plan steps, and the failed or cancelled children of running map steps."""
    table = flow.table
    ended = sorted([*table.iter_positions(FAILED), *table.iter_positions(CANCELLED)])
    return [position for position in ended if _can_run_children(flow, flow.get_owner(position))]


def _can_run_children(flow: ExecutionFlow, owner: int | None) -> bool:
    return owner is None or (flow.table.code[owner] == RUNNING and owner not in flow.gathering)


def _find_fail_fast_cancellations(flow: ExecutionFlow, position: int) -> list[int]:
    """Return the steps that fail-fast cancelled solely because of this step's failure."""
    table, group = flow.table, flow.get_group(position)
    cancelled: list[int] = []
    if table.code[position] != FAILED:
        return cancelled
    if group is not None and group.failed and sum(table.code[member] == FAILED for member in group.members) == 1:
        cancelled += [member for member in group.members if table.code[member] == CANCELLED]
    if flow.failed_fast and position < flow.size and table.code.count(FAILED, 0, flow.size) == 1:
        cancelled += [step for step in table.iter_positions(CANCELLED) if step < flow.size]
    return cancelled


def _check_parents_can_resume(flow: ExecutionFlow, position: int) -> None:
    owner = flow.get_owner(position)
    while owner is not None:
        code, name = flow.table.code[owner], flow.get_step_id(owner)
        if code in SUCCESSFUL or owner in flow.stopping:
            raise UserError(f"{name} {_describe_state(code)}, so its children can no longer run")
        if owner in flow.gathering:
            raise UserError(f"{name} is collecting the results of its children", "try again when it has finished")
        owner = flow.get_owner(owner)


def _describe_state(code: int) -> str:
    match STATES[code]:
        case "completed" | "failed" as state:
            return f"has {state}"
        case "skipped" | "cancelled" as state:
            return f"was {state}"
        case "running":
            return "is running"
        case "pending" | "ready":
            return "has not started"
