"""The timeouts of a step attempt."""

import threading

import anyio
import anyio.from_thread

from coterie.engine.executor.clock import MS
from coterie.engine.executor.state import ExecutionState, RunningStep


class TimeLimits:
    """The timeouts that apply to one attempt: per-attempt, total and heartbeat."""

    def __init__(self, live: ExecutionState, running: RunningStep) -> None:
        step = running.spec
        self._running = running
        self._thread = threading.get_ident()
        self._heartbeat_timeout_s = step.heartbeat_timeout_s
        self.has_timeout = not (
            step.timeout_s is None and step.total_timeout_s is None and self._heartbeat_timeout_s is None
        )
        self.scope: anyio.CancelScope | None = None
        self._postponed_until_s: float | None = None
        if self.has_timeout:
            self._spent_s = (running.started_ms - live.get_first_attempt_ms(running.position)) / MS
            self._start()

    def _start(self) -> None:
        step = self._running.spec
        now_s = anyio.current_time()
        self._attempt_deadline_s = _compute_deadline(now_s, step.timeout_s)
        self._total_deadline_s = _compute_deadline(now_s - self._spent_s, step.total_timeout_s)
        self._last_heartbeat_s = now_s

    def postpone(self, seconds: float) -> None:
        """Replace the timeouts by this one until `restart`."""
        self._postponed_until_s = anyio.current_time() + seconds
        if self.scope is not None:
            self.scope.deadline = self.deadline

    def restart(self) -> None:
        self._postponed_until_s = None
        if self.scope is not None:
            self._start()
            self.scope.deadline = self.deadline

    @property
    def deadline(self) -> float:
        """The earliest deadline, on the event loop's clock."""
        if self._postponed_until_s is not None:
            return self._postponed_until_s
        return min(
            self._attempt_deadline_s,
            self._total_deadline_s,
            _compute_deadline(self._last_heartbeat_s, self._heartbeat_timeout_s),
        )

    def heartbeat(self, progress: str) -> None:
        """Record a heartbeat. May be called from the worker thread of a sync function."""
        if threading.get_ident() != self._thread:
            anyio.from_thread.run_sync(self.heartbeat, progress)
            return
        self._running.heartbeat(progress)
        self._last_heartbeat_s = anyio.current_time()
        if self.scope is not None:
            self.scope.deadline = self.deadline

    def describe_timeout(self) -> str:
        """Return a message that describes which timeout expired."""
        step, deadline = self._running.spec, self.deadline
        if self._postponed_until_s is not None:
            return "timed out while importing its module"
        if deadline == self._attempt_deadline_s:
            return f"timed out after {step.timeout_s:g} s"
        if deadline == self._total_deadline_s:
            return f"exceeded the total timeout of {step.total_timeout_s:g} s for all attempts"
        return f"sent no heartbeat for {self._heartbeat_timeout_s:g} s"


def _compute_deadline(start_s: float, timeout_s: float | None) -> float:
    return float("inf") if timeout_s is None else start_s + timeout_s
