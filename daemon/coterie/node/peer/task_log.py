"""Log entries for the start and outcome of each job and execution on this machine."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import structlog

from coterie.node.peer.worker_tasks import SINGLETON_RUN_PREFIX
from coterie_protocols.clock.ops import Status
from coterie_protocols.effects import StartTask, StopCause, StopTask
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.stimuli import TaskResult

if TYPE_CHECKING:
    from coterie.engine.executor.state import ExecutionState
    from coterie.engine.journal.port import ExecutionChange, JournalNote, StepRow

_STATUS_VERBS: Final[dict[Status, str]] = {
    "success": "succeeded",
    "failure": "failed",
    "cancelled": "cancelled",
    "skipped": "skipped",
}
_STOP_VERBS: Final[dict[StopCause, str]] = {
    "cancelled": "cancelled",
    "released": "released",
    "lost": "stopped after losing its lease",
}

log = structlog.get_logger(__name__)


def log_start(task: StartTask) -> None:
    """Log the start of a task."""
    if not _is_singleton(task):
        log.info(f"{_get_kind(task)} started", **_build_log_fields(task))


def log_end(
    task: StartTask, result: TaskResult | None, reason: str, stop: StopTask | None, canceller: str, took_s: float
) -> None:
    """Log that a task finished or was stopped by `stop`. A task without a result was released for `reason`."""
    if _is_singleton(task):
        return
    fields, kind = {**_build_log_fields(task), "took_s": round(took_s, 1)}, _get_kind(task)
    if stop is not None and (stop.cause == "lost" or result is None or result.status == "cancelled"):
        canceller_field = {"by": canceller} if canceller and stop.cause == "cancelled" else {}
        log.info(f"{kind} {_STOP_VERBS[stop.cause]}", **fields, **canceller_field, reason=stop.reason)
    elif result is None:
        log.warning(f"{kind} released", **fields, reason=reason)
    else:
        log.info(
            f"{kind} {_STATUS_VERBS[result.status]}", **fields, **({"reason": result.reason} if result.reason else {})
        )


def find_canceller(task: StartTask, runs: RunQueries, get_name: Callable[[PeerId], str]) -> str:
    """Return the name of the member that cancelled the run or the task, or an empty string if none did."""
    run = runs.get(task.run)
    if run is None:
        return ""
    cancellation = runs.get_cancellation(run) or runs.get_cancellation(run, task.task)
    return "" if cancellation is None else get_name(cancellation[0].author)


class ExecutionLog:
    """An engine observer that logs finished executions."""

    def committed(
        self,
        live: "ExecutionState",
        rows: "Sequence[StepRow]",
        notes: "Sequence[JournalNote]",
        change: "ExecutionChange | None",
    ) -> None:
        """Log the execution's outcome if this commit finishes it."""
        if change is None or change.ended_ms is None:
            return
        fields = {"workflow": live.record.workflow, "execution": live.record.id}
        log.info(f"execution {change.state}", **fields, **({"reason": change.reason} if change.reason else {}))


def _build_log_fields(task: StartTask) -> dict[str, object]:
    if task.worker is not None:
        return {"name": task.workflow, "task": task.run, "attempt": task.attempt}
    return {"workflow": task.workflow, "run": task.run, "job": task.task, "attempt": task.attempt}


def _get_kind(task: StartTask) -> str:
    return "job" if task.worker is None else "task"


def _is_singleton(task: StartTask) -> bool:
    """Return whether `task` is a singleton task. `cluster/singleton_tasks.py` logs singleton tasks separately."""
    return task.worker is not None and task.workflow.startswith(SINGLETON_RUN_PREFIX)
