"""Reports in the daemon's log how each job and each execution here ended, and why."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import structlog

from coterie.peer.worker_tasks import DUTY_NAME
from coterie_protocols.clock.ops import Status
from coterie_protocols.effects import StartTask, Stop, StopTask
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.stimuli import TaskResult

if TYPE_CHECKING:
    from coterie.engine.journal.port import ExecutionChange, KeptNote, StepRow
    from coterie.engine.performing.state import ExecutionState

_ENDS: Final[dict[Status, str]] = {
    "success": "succeeded",
    "failure": "failed",
    "cancelled": "cancelled",
    "skipped": "skipped",
}
_STOPS: Final[dict[Stop, str]] = {
    "cancelled": "cancelled",
    "released": "given back",
    "lost": "stopped, its lease is lost",
}

log = structlog.get_logger(__name__)


def log_start(task: StartTask) -> None:
    """A task begins."""
    if not _is_duty(task):
        log.info(f"{_kind(task)} started", **_names(task))


def log_end(
    task: StartTask, result: TaskResult | None, reason: str, stop: StopTask | None, canceller: str, took_s: float
) -> None:
    """A task has ended, by itself or by `stop`. Without a result it is given back for `reason`."""
    if _is_duty(task):
        return
    told, kind = {**_names(task), "took_s": round(took_s, 1)}, _kind(task)
    if stop is not None and (stop.why == "lost" or result is None or result.status == "cancelled"):
        by = {"by": canceller} if canceller and stop.why == "cancelled" else {}
        log.info(f"{kind} {_STOPS[stop.why]}", **told, **by, reason=stop.reason)
    elif result is None:
        log.warning(f"{kind} given back", **told, reason=reason)
    else:
        log.info(f"{kind} {_ENDS[result.status]}", **told, **({"reason": result.reason} if result.reason else {}))


def canceller_of(task: StartTask, runs: RunQueries, name_of: Callable[[PeerId], str]) -> str:
    """The member who cancelled the run, or that task of it; empty where nobody did."""
    run = runs.get(task.run)
    if run is None:
        return ""
    said = runs.cancellation(run) or runs.cancellation(run, task.task)
    return "" if said is None else name_of(said[0].author)


class ExecutionLog:
    """Implements `engine.core.Observer`."""

    def committed(
        self,
        live: "ExecutionState",
        rows: "Sequence[StepRow]",
        notes: "Sequence[KeptNote]",
        change: "ExecutionChange | None",
    ) -> None:
        """Tells of the end."""
        if change is None or change.ended_ms is None:
            return
        told = {"workflow": live.record.workflow, "execution": live.record.id}
        log.info(f"execution {change.state}", **told, **({"reason": change.reason} if change.reason else {}))


def _names(task: StartTask) -> dict[str, object]:
    if task.worker is not None:
        return {"name": task.workflow, "task": task.run, "attempt": task.attempt}
    return {"workflow": task.workflow, "run": task.run, "job": task.task, "attempt": task.attempt}


def _kind(task: StartTask) -> str:
    return "job" if task.worker is None else "task"


def _is_duty(task: StartTask) -> bool:
    """`cluster/singleton_tasks.py` tells of these itself."""
    return task.worker is not None and task.workflow.startswith(DUTY_NAME)
