"""The event loop of one execution. Decisions of its `ExecutionMachine` are committed before they take effect.

Each iteration takes all pending input (finished attempts, commands, timers), lets the state machine and admission
control decide, and writes the outcome in one transaction. Only then does it start or stop steps and notify waiters. A
finished attempt and the starts that it triggers therefore share one fsync, as do all attempts that finish in the same
iteration of the event loop.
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
"""Number of engine crashes during a step after which the step is not restarted, since it may be causing them."""


def is_cancelled() -> bool:
    """Return whether the current task has been cancelled."""
    return anyio.current_effective_deadline() == float("-inf")


class AlreadyOver(UserError):
    """The execution has finished or was interrupted, and accepts no more commands."""

    code = "not-possible"
    exit_code = 2


class LiveExecution(ExecutionState):
    """An execution in progress. Call `start`, then `run`. Posted commands are applied in the next iteration."""

    def __init__(
        self,
        core: Core,
        runner: StepRunner | None,
        record: ExecutionRecord,
        spec: WorkflowSpec,
        graph: StepGraph,
        machine: ExecutionMachine,
        latest_ms: int = 0,
        earlier: Results | None = None,
    ) -> None:
        results = Results(core.journal, record.id, core.keeping, core.settings.result_bytes_max, earlier)
        clock = ExecutionClock(core.now_ms(), last_ms(record.created_ms, record.started_ms, record.ended_ms, latest_ms))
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
        self._waiting: set[anyio.Event] = set()  # one event per caller that is waiting for its command
        self._done: set[anyio.Event] = set()  # those whose command has been committed
        self._told: list[anyio.Event] = []  # those to acknowledge after this iteration
        self._outcome: RunState | None = None
        self._is_new = self._over = False
        self._context = copy_context()
        self.attempts = EndedAttempts(core, self)
        self._queue = ReadySteps(core, self, self.attempts, self._start)
        self._deadlines = Deadlines(self, self.attempts, self._queue, self.cancel)

    @property
    def _runner(self) -> StepRunner:
        assert self._given_runner is not None, "a read-only execution cannot run steps"
        return self._given_runner

    @property
    def over(self) -> bool:
        """Whether the execution has finished and accepts no more commands. `run` may not have returned yet."""
        return self._over

    def begin(self, prepare: "Callable[[LiveExecution, int], None] | None" = None, *, is_new: bool = False) -> None:
        """Commit the first iteration, whose effects `run` applies. `prepare` is an optional initial command.

        If `is_new` is true, the same commit adds the execution to the journal. Raise DiskFailed if the commit fails.
        """
        self._is_new = is_new
        self.core.starters[self.record.id] = self._admitted
        try:
            if prepare is not None:
                prepare(self, self.clock.now_ms())
            self.machine.begin(self.clock.now_ms())
            self._decide()
        except BaseException:  # `run`, which normally releases everything, will not be called
            self._leave()
            raise

    async def run(self) -> None:
        """Run the started execution to completion.

        If cancelled, stop the running steps and leave the execution to be resumed later. Raise DiskFailed if a commit
        fails.
        """
        try:
            async with anyio.create_task_group() as self._tasks:
                self._over = self._act()
                while not self._over:
                    await self._wait()
                    # Errors caused by cancellation must not be recorded as step results.
                    await anyio.lowlevel.checkpoint_if_cancelled()
                    self._over = self._over or self._turn()
        finally:
            self._leave()

    def post(self, command: Callable[[int], None]) -> None:
        """Schedule `command(now_ms)` for the next iteration."""
        self._inbox.append(command)
        self._woken.set()

    async def perform(self, command: Callable[[int], None]) -> None:
        """Apply `command` and return once its consequences are durable. Re-raise any UserError that it raises."""
        ack = anyio.Event()
        errors: list[UserError] = []

        def apply(now_ms: int) -> None:
            try:
                command(now_ms)
            except UserError as error:
                errors.append(error)
            self._told.append(ack)

        if self.over:
            raise AlreadyOver(f"{self.record.id} has already finished ({self.state})", "retry or rerun it")
        self._waiting.add(ack)
        try:
            self.post(apply)
            await ack.wait()
            done = ack in self._done
        finally:
            self._waiting.discard(ack)
            self._done.discard(ack)
        if errors:
            raise errors[0]
        if not done:
            description = "was interrupted" if self._outcome is None else f"has {self._outcome}"
            raise AlreadyOver(f"{self.record.id} {description}", "resume, retry or rerun it")

    def wake_waiting_steps(self) -> None:
        """Wake the steps that are waiting for input or a signal, so that they check the journal again."""
        self._message.set()
        self._message = anyio.Event()

    async def wait_for_message(self) -> None:
        """Wait until an answer or a signal arrives."""
        await self._message.wait()

    def cancel(self, reason: str, now_ms: int) -> None:
        """Stop the running steps and start no new ones. Call within an iteration."""
        self.attempts.reason = reason
        self.machine.cancel(reason, now_ms)

    def try_again(self, position: int | None, now_ms: int) -> None:
        """Retry a failed step, or all failed steps if `position` is None, even if the execution has finished.

        Call within an iteration or before the first one. Raise UserError if a retry is not possible.
        """
        self.machine.retry_by_hand(position, now_ms)
        self.note("reset", position, {}, now_ms)
        self.attempts.forgive(position)
        self.attempts.reason, self._outcome, self.committed_state = "", None, None

    def _admitted(self, request: StepRequest) -> None:
        """Schedule a step that was granted a slot to start in the next iteration."""
        self.post(partial(self._queue.admitted, request))

    # --- one iteration ---

    def _turn(self) -> bool:
        self._decide()
        return self._act()

    def _decide(self) -> None:
        """Process pending commands and timers, and commit the resulting changes."""
        now_ms = self.clock.now_ms()
        inbox, self._inbox = self._inbox, []
        for command in inbox:
            command(now_ms)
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
        """Handle the state machine's effects until it produces no more."""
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
                position,
                f"the engine crashed {LOST_MAX} times while this step was running: check whether the step "
                "causes the crashes",
                now_ms,
            )
            return
        if self._runner.takes_no_room(step.type):
            self._start(position, step, now_ms, None, now_ms)
            return
        if step.queue_timeout_s is not None:
            self._deadlines.queued(position, step.queue_timeout_s, now_ms)
        self._queue.add(position, step, now_ms)

    def _wanted(self, position: int, step: StepSpec, now_ms: int) -> bool:
        """Return whether the step's `if` is true. If not, skip the step, or fail it if evaluation raised an error."""
        try:
            if self._runner.condition(self, position, step.if_):
                return True
        except StepFailed as error:
            self.attempts.fail(position, f"if: {error}", now_ms)
            return False
        self.machine.skipped(position, f"its condition is false: {step.if_}", now_ms)
        return False

    def _start(self, position: int, step: StepSpec, ready_ms: int, request: StepRequest | None, now_ms: int) -> None:
        """Start the next attempt of a step, in the slot granted to `request`."""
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

    # --- committing changes and applying their effects ---

    def _commit(self, now_ms: int) -> None:
        rows = [self.attempts.row(position, now_ms) for position in self.machine.take_changed()]
        change = self._change(now_ms)
        notes, self.notes = self.notes, []
        self.attempts.ended.clear()
        if self._is_new:
            assert not notes, "a new execution has no attempts or commands, so it cannot have notes"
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
        """Start and stop steps and acknowledge commands, as committed. Return whether the execution has finished."""
        launches, self._launches = self._launches, []
        for running in launches:
            # An iteration may run in a step's task. The next step must not inherit that step's context variables.
            running.task = self._context.run(self._tasks.start_soon, self._run_step, running)
        stops, self._stops = self._stops, []
        for position in stops:
            step = self.running.get(position)
            if step is not None and step.task is not None:
                step.stopping = True
                step.task.cancel()
        compensations, self._undoing = self._undoing, []
        for position in compensations:
            self._tasks.start_soon(self._undo, position)
        acks, self._told = self._told, []
        for event in acks:
            self._done.add(event)
            event.set()
        return self._outcome is not None and not self.running

    async def _run_step(self, running: RunningStep) -> None:
        try:
            result = await self._runner.attempt(self, running)
        except BaseException:
            # Record the attempt as stopped only if a stop was requested. Otherwise the execution was interrupted, and
            # the attempt is lost.
            if running.stopping:
                self.post(partial(self.attempts.end, running, Stopped()))
            raise
        # Defer to the execution's task, because other attempts may finish in this event loop iteration too. Also, a
        # closing event loop cancels its tasks one by one, which can look like a step failure. The execution's task is
        # cancelled as well in that case, so it never records the failure.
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
        """Release the slots held by this execution's steps and wake all waiters."""
        self.core.starters.pop(self.record.id, None)
        for running in self.running.values():
            if running.request is not None:
                self.core.admission.release(running.request.ticket)
        for position in self.machine.positions_in("ready"):
            self._queue.withdraw(position)
        self.core.admission.forget(self.record.id)
        self.core.admit()
        self.ended.set()
        for waiter in (*self._told, *self._waiting):
            waiter.set()
