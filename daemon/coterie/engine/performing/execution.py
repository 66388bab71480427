"""Performs one execution: what its `ExecutionMachine` decides is committed first and acted on then.

One turn takes everything that happened since the last one (ends of attempts, commands, timers), lets the machine and
the admission decide, writes all of it in one transaction, and only then starts, stops and tells. So an attempt's end
and the starts that follow from it share one fsync, and so do all attempts that end in the same turn of the event loop.
"""

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any, Final, assert_never, cast

import anyio
import anyio.lowlevel

from coterie.engine.admission.admission import StepRequest
from coterie.engine.failures import Failure, StepFailed
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, changed
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.machine.execution_table import Compensate, Ended, Gather, Ready, Stop, Withdraw
from coterie.engine.machine.step_graph import StepGraph
from coterie.engine.model import RUN_ENDED, RunState, StepSpec, WorkflowSpec
from coterie.engine.performing.clock import MS, ExecutionClock, last_ms
from coterie.engine.performing.ended_attempts import EndedAttempts
from coterie.engine.performing.ready_steps import Deadlines, ReadySteps
from coterie.engine.performing.results import Results
from coterie.engine.performing.state import (
    Core,
    ExecutionState,
    Failed,
    RunningStep,
    StepRunner,
    Stopped,
)
from coterie_protocols.errors import UserError

LOST_MAX: Final = 10
"""The number of times that a step is started again after the engine died while it ran: it may be the cause."""


def is_cancelled() -> bool:
    """Is the task that asks cancelled?"""
    return anyio.current_effective_deadline() == float("-inf")


class AlreadyOver(UserError):
    """The execution takes no more commands."""

    code = "not-possible"
    exit_code = 2


class LiveExecution(ExecutionState):
    """One execution under way: it has to `begin`, and then `run`. Commands posted to it take part in its next turn."""

    def __init__(
        self,
        core: Core,
        runner: StepRunner | None,
        record: ExecutionRecord,
        spec: WorkflowSpec,
        graph: StepGraph,
        machine: ExecutionMachine,
        known_ms: int = 0,
        earlier: Results | None = None,
    ) -> None:
        results = Results(core.journal, record.id, core.keeping, core.settings.result_bytes_max, earlier)
        clock = ExecutionClock(core.now_ms(), last_ms(record.created_ms, record.started_ms, record.ended_ms, known_ms))
        super().__init__(record, spec, graph, machine, results, clock)
        self.core = core
        self.functions = core.functions_of(record.workflow)
        self.ended = anyio.Event()
        self.claimed_signals: set[int] = set()
        self._given_runner = runner
        self._message = anyio.Event()
        self._woken = anyio.Event()
        self._inbox: list[Callable[[int], None]] = []
        self._launches: list[RunningStep] = []
        self._stops: list[int] = []
        self._undoing: list[int] = []
        self._waiting: set[anyio.Event] = set()  # who waits for a turn, which of them had theirs, and in this turn
        self._done: set[anyio.Event] = set()
        self._told: list[anyio.Event] = []
        self._outcome: RunState | None = None
        self._is_new = self._over = False
        self._context = copy_context()
        self.attempts = EndedAttempts(core, self)
        self._queue = ReadySteps(core, self, self.attempts, self._start)
        self._deadlines = Deadlines(self, self.attempts, self._queue, self.cancel)

    @property
    def _runner(self) -> StepRunner:
        assert self._given_runner is not None, "an execution that is only looked at runs nothing"
        return self._given_runner

    @property
    def over(self) -> bool:
        """Has it ended, though `run` may not have returned yet? It takes no more commands then."""
        return self._over

    def begin(self, prepare: "Callable[[LiveExecution, int], None] | None" = None, *, is_new: bool = False) -> None:
        """Takes the first turn, which `run` acts on; `prepare` is a command to begin with.

        An execution that `is_new` is not in the journal yet: the same commit puts it there. Raises DiskFailed.
        """
        self._is_new = is_new
        self.core.starters[self.record.id] = self._admitted
        try:
            if prepare is not None:
                prepare(self, self.clock.now_ms())
            self.machine.begin(self.clock.now_ms())
            self._decide()
        except BaseException:  # `run`, which leaves in the end, is not called then
            self._leave()
            raise

    async def run(self) -> None:
        """Performs what has begun to its end.

        Cancelled, it stops its steps and leaves the rest to the next start. Raises DiskFailed.
        """
        try:
            async with anyio.create_task_group() as self._tasks:
                self._over = self._act()
                while not self._over:
                    await self._wait()
                    await anyio.lowlevel.checkpoint_if_cancelled()  # what steps make of that is not how they ended
                    self._over = self._over or self._turn()
        finally:
            self._leave()

    def post(self, act: Callable[[int], None]) -> None:
        """Has `act(now_ms)` done in the next turn."""
        self._inbox.append(act)
        self._woken.set()

    async def perform(self, act: Callable[[int], None]) -> None:
        """Performs `act`, and returns once what follows from it is durable. Raises the UserError that `act` raised."""
        told = anyio.Event()
        refused: list[UserError] = []

        def then(now_ms: int) -> None:
            try:
                act(now_ms)
            except UserError as error:
                refused.append(error)
            self._told.append(told)

        if self.over:
            raise AlreadyOver(f"{self.record.id} has {self.state}", "retry or rerun it")
        self._waiting.add(told)
        try:
            self.post(then)
            await told.wait()
            done = told in self._done
        finally:
            self._waiting.discard(told)
            self._done.discard(told)
        if refused:
            raise refused[0]
        if not done:
            what = "was interrupted" if self._outcome is None else f"has {self._outcome}"
            raise AlreadyOver(f"{self.record.id} {what}", "resume, retry or rerun it")

    def wake_waiting_steps(self) -> None:
        """Has steps that wait for an answer or a signal look again."""
        self._message.set()
        self._message = anyio.Event()

    async def wait_for_message(self) -> None:
        """Returns when there is an answer or a signal."""
        await self._message.wait()

    def cancel(self, reason: str, now_ms: int) -> None:
        """Stops what runs and starts nothing more. Call within a turn."""
        self.attempts.reason = reason
        self.machine.cancel(reason, now_ms)

    def try_again(self, position: int | None, now_ms: int) -> None:
        """Has a failed step, or all of them, tried again, also when it had ended.

        Call within a turn, or before the first. Raises UserError.
        """
        self.machine.retry_by_hand(position, now_ms)
        self.note("reset", position, {}, now_ms)
        self.attempts.forgive(position)
        self.attempts.reason, self._outcome, self.committed_state = "", None, None

    def _admitted(self, request: StepRequest) -> None:
        """Notes that there is room for one of its steps; the turn that follows starts it."""
        self.post(partial(self._queue.admitted, request))

    # --- one turn ---

    def _turn(self) -> bool:
        self._decide()
        return self._act()

    def _decide(self) -> None:
        """Takes what happened, and writes what follows from it."""
        now_ms = self.clock.now_ms()
        inbox, self._inbox = self._inbox, []
        for act in inbox:
            act(now_ms)
        self._deadlines.look(now_ms)
        self._settle(now_ms)
        self._queue.offer_more(now_ms)
        self._queue.admit(now_ms)
        self._commit(now_ms)

    async def _wait(self) -> None:
        if not self._inbox:
            due_ms = self._deadlines.next_ms()
            if due_ms is None:
                await self._woken.wait()
            else:
                with anyio.move_on_after(max(0.0, (due_ms - self.clock.now_ms()) / MS)):
                    await self._woken.wait()
        else:
            await anyio.lowlevel.checkpoint()
        self._woken = anyio.Event()

    def _settle(self, now_ms: int) -> None:
        """Takes what the machine asks for until it asks for nothing more."""
        while effects := self.machine.take_effects():
            for effect in effects:
                match effect:
                    case Ready(position):
                        self._ready(position, now_ms)
                    case Withdraw(position):
                        self._queue.withdraw(position)
                    case Stop(position):
                        self._stops.append(position)
                    case Gather(position):
                        self.post(partial(self.attempts.gather, position))
                    case Compensate(position):
                        self._undoing.append(position)
                    case Ended(state):
                        self._outcome = state
                    case _:
                        assert_never(effect)

    def _ready(self, position: int, now_ms: int) -> None:
        step = self.steps.spec(position)
        if step.if_ and not self._wanted(position, step, now_ms):
            return
        if self.machine.losses(position) >= LOST_MAX:
            self.attempts.fail(
                position, f"the engine died {LOST_MAX} times while it ran: see what it does to the machine", now_ms
            )
            return
        if self._runner.takes_no_room(step.type):
            self._start(position, step, now_ms, None, now_ms)
            return
        if step.queue_timeout_s is not None:
            self._deadlines.queued(position, step.queue_timeout_s, now_ms)
        self._queue.add(position, step, now_ms)

    def _wanted(self, position: int, step: StepSpec, now_ms: int) -> bool:
        """Evaluates the step's own `if`."""
        try:
            if self._runner.condition(self, position, step.if_):
                return True
        except StepFailed as error:
            self.attempts.fail(position, f"if: {error}", now_ms)
            return False
        self.machine.skipped(position, f"its condition is false: {step.if_}", now_ms)
        return False

    def _start(self, position: int, step: StepSpec, ready_ms: int, request: StepRequest | None, now_ms: int) -> None:
        """Begins the next attempt of a step, in the room that `request` got for it."""
        self.machine.started(position, now_ms)
        attempt = self.machine.attempts(position)
        running = RunningStep(position, step, attempt, self.attempts.failures.get(position, 0), ready_ms, now_ms)
        running.request = request
        self.running[position] = running
        if step.total_timeout_s is not None:
            self.first_ms.setdefault(position, now_ms)
        self._launches.append(running)
        if self.started_ms is None:
            self.started_ms = now_ms

    # --- writing, and acting on what was written ---

    def _commit(self, now_ms: int) -> None:
        rows = [self.attempts.row(position, now_ms) for position in self.machine.take_changed()]
        change = self._change(now_ms)
        notes, self.notes = self.notes, []
        self.attempts.ended.clear()
        if self._is_new:
            assert not notes, "notes tell of attempts and commands, and there were none"
            self.core.journal.create(changed(self.record, change), rows)
            self._is_new = False
        elif rows or notes or change is not None:
            self.core.journal.commit(self.record.id, rows, notes, change)
        else:
            return
        self.results.saved()
        self.core.tell(self, rows, notes, change)

    def _change(self, now_ms: int) -> ExecutionChange | None:
        state = self._outcome or self._shown_state()
        if state == self.committed_state:
            return None
        self.committed_state = state
        if state not in RUN_ENDED:
            return ExecutionChange(state=state, started_ms=self.started_ms, reason=self.attempts.reason)
        return ExecutionChange(
            state=state,
            started_ms=self.started_ms,
            ended_ms=now_ms,
            reason=self.attempts.reason if state != "completed" else "",
            outputs=self._runner.outputs(self),
            counts=cast("dict[str, int]", self.machine.counts()),
        )

    def _shown_state(self) -> RunState:
        if self.machine.run_state == "paused":
            return "paused"
        return "pending" if self.started_ms is None else "running"

    def _act(self) -> bool:
        """Starts, stops and tells what was written; has the execution ended?"""
        launches, self._launches = self._launches, []
        for running in launches:
            # A turn may be taken by a step's own task: the next step must not see what that one did to its context.
            running.task = self._context.run(self._tasks.start_soon, self._run_step, running)
        stops, self._stops = self._stops, []
        for position in stops:
            step = self.running.get(position)
            if step is not None and step.task is not None:
                step.stopping = True
                step.task.cancel()
        undoing, self._undoing = self._undoing, []
        for position in undoing:
            self._tasks.start_soon(self._undo, position)
        told, self._told = self._told, []
        for event in told:
            self._done.add(event)
            event.set()
        return self._outcome is not None and not self.running

    async def _run_step(self, running: RunningStep) -> None:
        try:
            result = await self._runner.attempt(self, running)
        except BaseException:
            # Only what was to be stopped has ended by this: else the execution is interrupted, and the attempt lost.
            if running.stopping:
                self.post(partial(self.attempts.end, running, Stopped()))
            raise
        # Others may end in this turn of the loop too. And a loop that closes cancels all of its tasks one by one: what
        # looks like a failure then is none, and the execution's own task, cancelled as well, takes no further turn.
        if len(self.running) > 1 or self._inbox or isinstance(result, Failed) or is_cancelled():
            self.post(partial(self.attempts.end, running, result))
            return
        self._inbox.append(partial(self.attempts.end, running, result))
        self._over = self._turn()
        if self._over or self._deadlines.next_ms() is not None:
            self._woken.set()

    async def _undo(self, position: int) -> None:
        failure = await self._runner.compensate(self, position)
        self.post(lambda now_ms: self._undone(position, failure, now_ms))

    def _undone(self, position: int, failure: Failure | None, now_ms: int) -> None:
        body: dict[str, Any] = {"state": "done" if failure is None else "failed"}
        if failure is not None:
            body |= failure.to_json()
        self.note("compensated", position, body, now_ms)
        self.machine.compensated(position, failure is None, "" if failure is None else failure.message, now_ms)

    def _leave(self) -> None:
        """Gives back what its steps held of the engine, and tells those who wait that it is performed no more."""
        self.core.starters.pop(self.record.id, None)
        for running in self.running.values():
            if running.request is not None:
                self.core.admission.release(running.request.ticket)
        for position in self.machine.positions_in("ready"):
            self._queue.withdraw(position)
        self.core.admission.forget(self.record.id)
        self.core.admit()
        self.ended.set()
        for told in (*self._told, *self._waiting):
            told.set()
