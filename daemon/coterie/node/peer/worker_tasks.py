"""The workers on this machine that are waiting for a task, and the tasks assigned to them."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.node.ports.blobs import Blobs
from coterie.node.ports.tasks import WorkerProcess
from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.claims.workers import Tags, get_worker_tags, is_singleton_task
from coterie_protocols.stimuli import Stimulus, TaskResult, WorkerLeft, WorkerWaiting

WORKERS_MAX: Final = 100
"""The limit on waiting workers plus assigned tasks. Each waiting worker holds a control socket connection."""
NONBLOCKING_WAIT_S: Final = 2.0
"""How long a non-blocking request waits when a matching task is open or already being claimed."""
LEAVE_S_MAX: Final = 5.0
INPUT: Final = "input"
"""The key of a small input in the submission's `inputs`. A larger input is stored as the plan blob."""
NO_PLAN: Final = b"{}"
SINGLETON_RUN_PREFIX: Final = "duty "
"""The prefix of the run name of a singleton task."""

WorkerLifetime = WorkerProcess | float | None
"""How long a worker holds a task: while a process lives, for this many seconds after each heartbeat, or forever."""


@dataclass(slots=True, eq=False)
class AssignedTask:
    """A task that is assigned to a worker.

    `finished` is set when the worker no longer holds the task. If the worker did not complete the task, `lost_reason`
    explains why. `scope` is then cancelled, which stops any daemon component that is working on the task within that
    scope.
    """

    start: StartTask
    input: bytes
    lifetime: WorkerLifetime
    finished: trio.Event = field(default_factory=trio.Event)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    lost_reason: str = ""
    result: TaskResult | None = None
    _heartbeat_timeout: trio.CancelScope = field(default_factory=trio.CancelScope)

    def record_heartbeat(self) -> None:
        """Restart the heartbeat timeout."""
        if isinstance(self.lifetime, float):
            self._heartbeat_timeout.deadline = trio.current_time() + self.lifetime

    async def watch(self) -> None:
        """Release the task when its worker exits or stops sending heartbeats."""
        if isinstance(self.lifetime, WorkerProcess):
            await self.lifetime.wait_for_exit()
            self.release(f"its worker, process {self.lifetime.pid}, exited")
        elif self.lifetime is not None:
            self.record_heartbeat()
            with self._heartbeat_timeout:
                await trio.sleep_forever()
            self.release(f"its worker sent no heartbeat for {self.lifetime:g} s")

    def complete(self, result: TaskResult) -> None:
        """Finish the task with a result."""
        self.result = result
        self.finished.set()

    def release(self, reason: str) -> None:
        """Release the task so that another worker can take it."""
        self.lost_reason = reason
        self.finished.set()


@dataclass(slots=True, eq=False)
class _WaitingWorker:
    lifetime: WorkerLifetime
    task: AssignedTask | None = None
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
        self._request = send_request
        self._deliver = deliver
        self._last_worker_id = 0
        self._waiting: dict[int, _WaitingWorker] = {}
        self._assigned: dict[RunId, AssignedTask] = {}

    def get_assigned(self, run: RunId) -> AssignedTask | None:
        """Return the task of a run while a worker on this machine holds it."""
        return self._assigned.get(run)

    def count(self) -> int:
        """Return the number of the user's workers that are waiting or working on this machine."""
        lifetimes = [
            *(holder.lifetime for holder in self._waiting.values()),
            *(holder.lifetime for holder in self._assigned.values()),
        ]
        return len(lifetimes) - lifetimes.count(None)

    def list_singletons(self) -> tuple[str, ...]:
        """Return the names of the singleton tasks that this machine holds."""
        held = (task.start.workflow for task in self._assigned.values() if task.lifetime is None)
        return tuple(
            sorted(name.removeprefix(SINGLETON_RUN_PREFIX) for name in held if name.startswith(SINGLETON_RUN_PREFIX))
        )

    async def acquire(self, tags: Tags, wait_s: float, lifetime: WorkerLifetime = None) -> AssignedTask | None:
        """Wait up to `wait_s` for a task that matches `tags`. Return the task, or None on timeout.

        The caller holds the task until the task is completed or `lifetime` ends. Raise UserError on failure.
        """
        if lifetime is not None and len(self._waiting) + len(self._assigned) >= WORKERS_MAX:
            _close(lifetime)
            raise TryLater(
                f"this machine already has {WORKERS_MAX} workers", "stop some workers, or use another machine"
            )
        self._last_worker_id += 1
        worker_id, worker = self._last_worker_id, _WaitingWorker(lifetime)
        self._waiting[worker_id] = worker
        try:
            await self._request(lambda request: WorkerWaiting(request, worker_id, tags))
            if wait_s > 0 or self._has_candidate(worker_id, tags):
                with trio.move_on_after(wait_s or NONBLOCKING_WAIT_S):
                    await worker.has_task.wait()
        except trio.Cancelled:
            if worker.task is not None:
                worker.task.release("its worker left before receiving it")
            raise
        finally:
            del self._waiting[worker_id]
            if worker.task is None:
                _close(lifetime)
                with trio.CancelScope(shield=True, deadline=trio.current_time() + LEAVE_S_MAX):
                    await self._deliver(WorkerLeft(worker_id))
        return worker.task

    def _has_candidate(self, worker_id: int, tags: Tags) -> bool:
        """Return whether a task is being claimed for a worker or is available to it."""
        return self._replica.local.has_task_for(worker_id, tags)

    async def run(self, start: StartTask) -> TaskResult:
        """Hand a task to its worker and return the result. Raise UserError if the task is released."""
        worker = None if start.worker is None else self._waiting.get(start.worker)
        if worker is None:
            raise UserError("its worker left before receiving it", "")
        task = worker.task = self._assigned[start.run] = AssignedTask(start, self._read_input(start), worker.lifetime)
        worker.has_task.set()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(task.watch)
                await task.finished.wait()
                nursery.cancel_scope.cancel()
        finally:
            if self._assigned.get(start.run) is task:  # otherwise it has been reassigned to another local worker
                del self._assigned[start.run]
            task.finished.set()
            task.scope.cancel()
            _close(worker.lifetime)
        if task.result is None:
            raise UserError(task.lost_reason, "")
        return task.result

    def _read_input(self, start: StartTask) -> bytes:
        inline_input = start.inputs.get(INPUT)
        return self._blobs.read_bytes(start.plan) if inline_input is None else inline_input.encode()

    def release_singletons(self, reason: str, may_keep: Callable[[frozenset[str]], bool] = lambda _: False) -> None:
        """Finish this machine's singleton tasks so that other members can take them over."""
        for task in self._assigned.values():
            run = self._replica.runs.get(task.start.run)
            if run is None or run.submission is None or not is_singleton_task(run.submission.op):
                continue
            if not task.lost_reason and not may_keep(get_worker_tags(run.submission.op) or frozenset()):
                task.lost_reason = reason
                task.complete(TaskResult("success"))

    def hand_over_singletons(self) -> None:
        """If this machine is unfit, finish the singleton tasks for which a fit member waits."""
        fitness = self._replica.capacity.fitness
        if reason := fitness.explain(self._replica.me):
            self.release_singletons(reason, fitness.may_serve)

    def stop(self, effect: StopTask) -> None:
        """Record why a task is being taken from its worker."""
        task = self._assigned.get(effect.run)
        if task is not None and task.start.claim == effect.claim:
            task.lost_reason = effect.reason


def _close(lifetime: WorkerLifetime) -> None:
    if isinstance(lifetime, WorkerProcess):
        lifetime.close()
