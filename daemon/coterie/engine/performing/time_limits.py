"""The timeouts of a step attempt."""

import threading

import anyio
import anyio.from_thread

from coterie.engine.performing.clock import MS
from coterie.engine.performing.state import ExecutionState, RunningStep


class TimeLimits:
    """The timeouts that apply to one attempt: per-attempt, total and heartbeat."""

    def __init__(self, live: ExecutionState, running: RunningStep) -> None:
        step = running.spec
        self._running = running
        self._thread = threading.get_ident()
        self._silence_s = step.heartbeat_timeout_s
        self.any = not (step.timeout_s is None and step.total_timeout_s is None and self._silence_s is None)
        self.scope: anyio.CancelScope | None = None
        if not self.any:
            return
        now_s = anyio.current_time()
        self._try_s = _after(now_s, step.timeout_s)
        spent_s = (running.started_ms - live.first_started_ms(running.position)) / MS
        self._total_s = _after(now_s - spent_s, step.total_timeout_s)
        self._heard_s = now_s

    @property
    def deadline(self) -> float:
        """The earliest deadline, on the event loop's clock."""
        return min(self._try_s, self._total_s, _after(self._heard_s, self._silence_s))

    def told(self, progress: str) -> None:
        """Record a heartbeat. May be called from the worker thread of a sync function."""
        if threading.get_ident() != self._thread:
            anyio.from_thread.run_sync(self.told, progress)
            return
        self._running.told(progress)
        self._heard_s = anyio.current_time()
        if self.scope is not None:
            self.scope.deadline = self.deadline

    def sentence(self) -> str:
        """Return a message that describes which timeout expired."""
        step, deadline = self._running.spec, self.deadline
        if deadline == self._try_s:
            return f"timed out after {step.timeout_s:g} s"
        if deadline == self._total_s:
            return f"exceeded the total timeout of {step.total_timeout_s:g} s for all attempts"
        return f"sent no heartbeat for {self._silence_s:g} s"


def _after(start_s: float, timeout_s: float | None) -> float:
    return float("inf") if timeout_s is None else start_s + timeout_s
