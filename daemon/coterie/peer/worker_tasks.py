"""Keeps the workers of this machine that wait for a task, and the tasks that they have."""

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
"""Workers that wait, and tasks that workers have. Those that wait take up connections of the control socket."""
GLANCE_S: Final = 2.0
"""The wait of a worker that wants no wait, where a task seems to be on its way to it."""
LEAVE_S_MAX: Final = 5.0
INPUT: Final = "input"
"""A small input stands in the submission itself, among its `inputs`; a larger one is its plan."""
NO_PLAN: Final = b"{}"
DUTY_NAME: Final = "duty "
"""Begins the name of the run of a duty."""

Life = WatchedProcess | float | None
"""For how long a worker has a task: while a process lives, or so many seconds after each heartbeat; else for ever."""


@dataclass(slots=True, eq=False)
class TakenTask:
    """A task that a worker has. `over` is set once it is no longer the worker's, and `lost` says why, if it was not
    the worker that ended it. Then `scope` is cancelled, in which a part of this daemon may work on it."""

    start: StartTask
    input: bytes
    life: Life
    over: trio.Event = field(default_factory=trio.Event)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    lost: str = ""
    result: TaskResult | None = None
    _patience: trio.CancelScope = field(default_factory=trio.CancelScope)

    def hear(self) -> None:
        """Notes a sign of life of the worker."""
        if isinstance(self.life, float):
            self._patience.deadline = trio.current_time() + self.life

    async def watch(self) -> None:
        """Gives the task back when the life of its worker ends."""
        if isinstance(self.life, WatchedProcess):
            await self.life.ended()
            self.give_back(f"its worker, process {self.life.pid}, has ended")
        elif self.life is not None:
            self.hear()
            with self._patience:
                await trio.sleep_forever()
            self.give_back(f"its worker gave no heartbeat for {self.life:g} s")

    def end(self, result: TaskResult) -> None:
        """The worker has ended the task."""
        self.result = result
        self.over.set()

    def give_back(self, reason: str) -> None:
        """Leaves the task to other workers."""
        self.lost = reason
        self.over.set()


@dataclass(slots=True, eq=False)
class _Waiting:
    """A worker that waits."""

    life: Life
    task: TakenTask | None = None
    has_task: trio.Event = field(default_factory=trio.Event)


class WorkerTasks:
    """The workers by their numbers, and their tasks by the runs. `ask` puts a question to the replica."""

    def __init__(
        self,
        replica: Replica,
        blobs: Blobs,
        ask: Callable[[Callable[[int], Stimulus]], Awaitable[object]],
        deliver: Callable[[Stimulus], Awaitable[None]],
    ) -> None:
        self._replica = replica
        self._blobs = blobs
        self._ask = ask
        self._deliver = deliver
        self._last = 0
        self._waiting: dict[int, _Waiting] = {}
        self._taken: dict[RunId, TakenTask] = {}

    def taken(self, run: RunId) -> TakenTask | None:
        """The task of a run, while a worker of this machine has it."""
        return self._taken.get(run)

    def count(self) -> int:
        """The workers of the user that wait or work here."""
        lives = [*(each.life for each in self._waiting.values()), *(each.life for each in self._taken.values())]
        return len(lives) - lives.count(None)

    def duties(self) -> tuple[str, ...]:
        """The names of the duties that this machine holds."""
        held = (task.start.workflow for task in self._taken.values() if task.life is None)
        return tuple(sorted(name.removeprefix(DUTY_NAME) for name in held if name.startswith(DUTY_NAME)))

    async def next(self, tags: Tags, wait_s: float, life: Life = None) -> TakenTask | None:
        """Waits until there is a task for a worker that names `tags`; None if there is none within `wait_s`.

        The task is the caller's until it ends it, or until its `life` ends. Raises UserError.
        """
        if life is not None and len(self._waiting) + len(self._taken) >= WORKERS_MAX:
            _close(life)
            raise TryLater(f"{WORKERS_MAX} workers wait or work here already", "end some, or use another machine")
        self._last += 1
        number, waiting = self._last, _Waiting(life)
        self._waiting[number] = waiting
        try:
            await self._ask(lambda request: WorkerWaits(request, number, tags))
            if wait_s > 0 or self._may_get(number, tags):
                with trio.move_on_after(wait_s or GLANCE_S):
                    await waiting.has_task.wait()
        except trio.Cancelled:
            if waiting.task is not None:
                waiting.task.give_back("its worker left before it had it")
            raise
        finally:
            del self._waiting[number]
            if waiting.task is None:
                _close(life)
                with trio.CancelScope(shield=True, deadline=trio.current_time() + LEAVE_S_MAX):
                    await self._deliver(WorkerLeft(number))
        return waiting.task

    def _may_get(self, number: int, tags: Tags) -> bool:
        """Is a task on its way to a worker, or open for it?"""
        return self._replica.local.has_task_for(number, tags)

    async def run(self, start: StartTask) -> TaskResult:
        """Hands a task to its worker, and returns what it came to. Raises UserError where it is given back."""
        waiting = None if start.worker is None else self._waiting.get(start.worker)
        if waiting is None:
            raise UserError("its worker left before it had it", "")
        task = waiting.task = self._taken[start.run] = TakenTask(start, self._input(start), waiting.life)
        waiting.has_task.set()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(task.watch)
                await task.over.wait()
                nursery.cancel_scope.cancel()
        finally:
            if self._taken.get(start.run) is task:  # else another worker here has it by now
                del self._taken[start.run]
            task.over.set()
            task.scope.cancel()
            _close(waiting.life)
        if task.result is None:
            raise UserError(task.lost, "")
        return task.result

    def _input(self, start: StartTask) -> bytes:
        small = start.inputs.get(INPUT)
        return self._blobs.content(start.plan) if small is None else small.encode()

    def end_duties(self, reason: str) -> None:
        """Hands the duties of this machine on."""
        for task in self._taken.values():
            run = self._replica.runs.get(task.start.run)
            if run is not None and run.submission is not None and is_duty(run.submission.op):
                task.lost = reason
                task.end(TaskResult("success"))

    def stop(self, effect: StopTask) -> None:
        """Notes why a task is taken away from its worker."""
        task = self._taken.get(effect.run)
        if task is not None and task.start.claim == effect.claim:
            task.lost = effect.reason


def _close(life: Life) -> None:
    if isinstance(life, WatchedProcess):
        life.close()
