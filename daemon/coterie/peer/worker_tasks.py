"""The workers on this machine that are waiting for a task, and the tasks assigned to them."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.ports.blobs import Blobs
from coterie.sandbox.processes.worker_process import WatchedProcess
from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.workers import Tags, is_duty
from coterie_protocols.stimuli import Stimulus, TaskResult, WorkerLeft, WorkerWaits

WORKERS_MAX: Final = 100
"""The limit on waiting workers plus assigned tasks. Each waiting worker holds a control socket connection."""
GLANCE_S: Final = 2.0
"""How long a non-blocking request waits when a matching task is open or already being claimed."""
LEAVE_S_MAX: Final = 5.0
INPUT: Final = "input"
"""The key of a small input in the submission's `inputs`. A larger input is stored as the plan blob."""
NO_PLAN: Final = b"{}"
DUTY_NAME: Final = "duty "
"""The prefix of the run name of a singleton task."""

Life = WatchedProcess | float | None
"""How long a worker holds a task: while a process lives, for this many seconds after each heartbeat, or forever."""


@dataclass(slots=True, eq=False)
class TakenTask:
    """A task that is assigned to a worker.

    `finished` is set once the worker no longer holds the task, and `lost_reason` explains why if the worker did not
    complete it. `scope` is then cancelled, which stops any daemon component that works on the task inside it.
    """

    start: StartTask
    input: bytes
    life: Life
    over: trio.Event = field(default_factory=trio.Event)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    lost: str = ""
    result: TaskResult | None = None
    _patience: trio.CancelScope = field(default_factory=trio.CancelScope)

    def hear(self) -> None:
        """Restart the heartbeat timeout."""
        if isinstance(self.life, float):
            self._patience.deadline = trio.current_time() + self.life

    async def watch(self) -> None:
        """Release the task when its worker exits or stops sending heartbeats."""
        if isinstance(self.life, WatchedProcess):
            await self.life.ended()
            self.give_back(f"its worker, process {self.life.pid}, exited")
        elif self.life is not None:
            self.hear()
            with self._patience:
                await trio.sleep_forever()
            self.give_back(f"its worker sent no heartbeat for {self.life:g} s")

    def end(self, result: TaskResult) -> None:
        """Finish the task with a result."""
        self.result = result
        self.over.set()

    def give_back(self, reason: str) -> None:
        """Release the task so that another worker can take it."""
        self.lost = reason
        self.over.set()


@dataclass(slots=True, eq=False)
class _Waiting:
    life: Life
    task: TakenTask | None = None
    has_task: trio.Event = field(default_factory=trio.Event)


class WorkerTasks:
    """The local workers by ID, and their tasks by run. `send_request` sends a request to the replica."""

    def __init__(
        self,
        replica: Replica,
        blobs: Blobs,
        send_request: Callable[[Callable[[int], Stimulus]], Awaitable[object]],
        deliver: Callable[[Stimulus], Awaitable[None]],
    ) -> None:
        self._replica = replica
        self._blobs = blobs
        self._ask = send_request
        self._deliver = deliver
        self._last = 0
        self._waiting: dict[int, _Waiting] = {}
        self._taken: dict[RunId, TakenTask] = {}

    def taken(self, run: RunId) -> TakenTask | None:
        """Return the task of a run while a worker on this machine holds it."""
        return self._taken.get(run)

    def count(self) -> int:
        """Return the number of the user's workers that are waiting or working on this machine."""
        lifetimes = [
            *(holder.life for holder in self._waiting.values()),
            *(holder.life for holder in self._taken.values()),
        ]
        return len(lifetimes) - lifetimes.count(None)

    def duties(self) -> tuple[str, ...]:
        """Return the names of the singleton tasks that this machine holds."""
        held = (task.start.workflow for task in self._taken.values() if task.life is None)
        return tuple(sorted(name.removeprefix(DUTY_NAME) for name in held if name.startswith(DUTY_NAME)))

    async def next(self, tags: Tags, wait_s: float, lifetime: Life = None) -> TakenTask | None:
        """Wait up to `wait_s` for a task that matches `tags`, and return it or None.

        The caller holds the task until it completes it or `lifetime` ends. Raise UserError on failure.
        """
        if lifetime is not None and len(self._waiting) + len(self._taken) >= WORKERS_MAX:
            _close(lifetime)
            raise TryLater(
                f"this machine already has {WORKERS_MAX} workers", "stop some workers, or use another machine"
            )
        self._last += 1
        worker_id, worker = self._last, _Waiting(lifetime)
        self._waiting[worker_id] = worker
        try:
            await self._ask(lambda request: WorkerWaits(request, worker_id, tags))
            if wait_s > 0 or self._may_get(worker_id, tags):
                with trio.move_on_after(wait_s or GLANCE_S):
                    await worker.has_task.wait()
        except trio.Cancelled:
            if worker.task is not None:
                worker.task.give_back("its worker left before receiving it")
            raise
        finally:
            del self._waiting[worker_id]
            if worker.task is None:
                _close(lifetime)
                with trio.CancelScope(shield=True, deadline=trio.current_time() + LEAVE_S_MAX):
                    await self._deliver(WorkerLeft(worker_id))
        return worker.task

    def _may_get(self, worker_id: int, tags: Tags) -> bool:
        """Return whether a task is being claimed for a worker or is available to it."""
        return self._replica.local.has_task_for(worker_id, tags)

    async def run(self, start: StartTask) -> TaskResult:
        """Hand a task to its worker and return the result. Raise UserError if the task is released."""
        worker = None if start.worker is None else self._waiting.get(start.worker)
        if worker is None:
            raise UserError("its worker left before receiving it", "")
        task = worker.task = self._taken[start.run] = TakenTask(start, self._input(start), worker.life)
        worker.has_task.set()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(task.watch)
                await task.over.wait()
                nursery.cancel_scope.cancel()
        finally:
            if self._taken.get(start.run) is task:  # otherwise it has been reassigned to another local worker
                del self._taken[start.run]
            task.over.set()
            task.scope.cancel()
            _close(worker.life)
        if task.result is None:
            raise UserError(task.lost, "")
        return task.result

    def _input(self, start: StartTask) -> bytes:
        inline_input = start.inputs.get(INPUT)
        return self._blobs.content(start.plan) if inline_input is None else inline_input.encode()

    def end_duties(self, reason: str) -> None:
        """Finish this machine's singleton tasks so that other members can take them over."""
        for task in self._taken.values():
            run = self._replica.runs.get(task.start.run)
            if run is not None and run.submission is not None and is_duty(run.submission.op):
                task.lost = reason
                task.end(TaskResult("success"))

    def stop(self, effect: StopTask) -> None:
        """Record why a task is being taken from its worker."""
        task = self._taken.get(effect.run)
        if task is not None and task.start.claim == effect.claim:
            task.lost = effect.reason


def _close(lifetime: Life) -> None:
    if isinstance(lifetime, WatchedProcess):
        lifetime.close()
