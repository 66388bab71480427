"""The steps of one execution that are waiting for a slot, and the execution's deadlines."""

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from coterie.engine.admission.admission import StepRequest
from coterie.engine.executor.attempt_tracker import AttemptTracker
from coterie.engine.executor.clock import MS
from coterie.engine.executor.state import EngineCore, ExecutionState
from coterie.engine.model import PRIORITY_NORMAL, StepSpec
from coterie_protocols.errors import UserError

OFFERED_MAX: Final = 1000
"""The maximum number of one execution's ready steps in the admission queue.

An entry takes 340 bytes in that queue, but only 44 bytes in the execution's own backlog.
"""

POSITION_BITS: Final = 32
Start = Callable[[int, StepSpec, int, StepRequest | None, int], None]
"""Callback that starts a step. Arguments: position, spec, time it became ready, granted request, current time."""

Cancel = Callable[[str, int], None]
"""Callback that cancels the execution. Arguments: reason, current time."""


class ReadySteps:
    """Submits ready steps to admission control and starts those that are granted a slot.

    All methods must be called within an iteration of the execution.
    """

    def __init__(self, core: EngineCore, live: ExecutionState, attempts: AttemptTracker, start: Start) -> None:
        self._core = core
        self._live = live
        self._attempts = attempts
        self._start = start
        self._offered = 0
        self._backlog: deque[int] = deque()

    def add(self, position: int, step: StepSpec, now_ms: int) -> None:
        """Queue a ready step for a slot."""
        if self._offered < OFFERED_MAX or step.key or step.resources or step.priority != PRIORITY_NORMAL:
            self._offer(position, step, now_ms, now_ms)
        else:
            self._backlog.append(now_ms << POSITION_BITS | position)

    def offer_backlog(self, now_ms: int) -> None:
        """Move steps from the backlog to the admission queue as space frees up.

        Backlog steps have normal priority and no key or resources, so the delay does not change their order.
        """
        live = self._live
        while self._backlog and self._offered < OFFERED_MAX:
            entry = self._backlog.popleft()
            position = entry & (1 << POSITION_BITS) - 1
            if live.machine.state(position) == "ready" and not self._core.admission.is_waiting(
                (live.record.id, position)
            ):
                self._offer(position, live.steps.spec(position), entry >> POSITION_BITS, now_ms)

    def admit(self, now_ms: int) -> None:
        """Start this execution's admitted steps, and forward the other admitted requests to their executions."""
        live = self._live
        for request in self._core.admission.admit(live.clock.to_monotonic_s(now_ms)):
            if request.execution == live.record.id:
                self.start_admitted(request, now_ms)
            else:
                self._core.dispatch_admitted(request)

    def start_admitted(self, request: StepRequest, now_ms: int) -> None:
        """Start a step that was granted a slot."""
        live = self._live
        self._offered -= 1
        position = request.ticket[1]
        if live.machine.state(position) != "ready" or position in live.running:
            self._core.admission.release(request.ticket)  # withdrawn in the meantime
            return
        self._start(position, live.steps.spec(position), live.clock.from_monotonic_s(request.since_s), request, now_ms)

    def withdraw(self, position: int) -> None:
        """Remove a step from the admission queue."""
        if self._core.admission.withdraw((self._live.record.id, position)):
            self._offered -= 1

    def _offer(self, position: int, step: StepSpec, ready_ms: int, now_ms: int) -> None:
        live = self._live
        request = StepRequest(
            ticket=(live.record.id, position),
            workflow=live.record.workflow,
            execution=live.record.id,
            priority=step.priority + live.record.priority - live.spec.priority,
            since_s=live.clock.to_monotonic_s(ready_ms),
            resources=step.resources or None,
            key=step.key,
        )
        try:
            self._core.admission.offer(request)
            self._offered += 1
        except UserError as error:
            self._attempts.fail(position, f"{error.message}; {error.hint}", now_ms)


class Deadlines:
    """The timers of an execution: retries, queue timeouts and the workflow timeout. Times are Unix milliseconds."""

    def __init__(self, live: ExecutionState, attempts: AttemptTracker, ready: ReadySteps, cancel: Cancel) -> None:
        self._live = live
        self._attempts = attempts
        self._ready = ready
        self._cancel = cancel
        self._queued: list[tuple[int, int]] = []  # a heap of (deadline, position)

    def add_queue_timeout(self, position: int, timeout_s: float, now_ms: int) -> None:
        """Limit how long a step may wait for a slot."""
        heappush(self._queued, (now_ms + int(timeout_s * MS), position))

    def get_next_ms(self) -> int | None:
        """Return the next deadline, or None if there is none."""
        deadlines = [
            deadline
            for deadline in (self._live.machine.next_due_ms(), self._get_run_deadline_ms())
            if deadline is not None
        ]
        if self._queued:
            deadlines.append(self._queued[0][0])
        return min(deadlines, default=None)

    def fire_due(self, now_ms: int) -> None:
        """Handle all deadlines that have passed."""
        live = self._live
        live.machine.wake(now_ms)
        run_ms = self._get_run_deadline_ms()
        if run_ms is not None and run_ms <= now_ms:
            self._cancel(f"the run timed out after {live.spec.timeout_s:g} s", now_ms)
        while self._queued and self._queued[0][0] <= now_ms:
            _, position = heappop(self._queued)
            if live.machine.state(position) == "ready" and position not in live.running:
                timeout_s = live.steps.spec(position).queue_timeout_s
                self._ready.withdraw(position)
                self._attempts.fail(position, f"timed out after waiting {timeout_s:g} s for a free slot", now_ms)

    def _get_run_deadline_ms(self) -> int | None:
        live = self._live
        if live.spec.timeout_s is None or live.started_ms is None or live.machine.run_state in ("cancelled", "failed"):
            return None
        return live.started_ms + int(live.spec.timeout_s * MS)
