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
from coterie.engine.executor.attempt_tracker import AttemptTracker
from coterie.engine.executor.clock import MS, ExecutionClock, find_latest_ms
from coterie.engine.executor.ready_steps import Deadlines, ReadySteps
from coterie.engine.executor.results import ResultStore
from coterie.engine.executor.state import (
    AttemptFailed,
    AttemptStopped,
    EngineCore,
    ExecutionState,
    RunningStep,
    StepRunner,
)
from coterie.engine.failures import Failure, StepFailed
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, apply_change
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.machine.execution_table import Compensate, Ended, Gather, Ready, Stop, Withdraw
from coterie.engine.machine.step_graph import StepGraph
from coterie.engine.model import RUN_ENDED, RunState, StepSpec, WorkflowSpec
from coterie_protocols.errors import UserError

LOST_ATTEMPTS_MAX: Final = 10
"""The maximum number of engine crashes during one step.

At this limit the step is not restarted, since it may be causing the crashes.
"""


def is_cancelled() -> bool:
    """Return whether the current task has been cancelled."""
    return anyio.current_effective_deadline() == float("-inf")


class ExecutionNotRunning(UserError):
    """The execution has finished or was interrupted, and accepts no more commands."""

    code = "not-possible"
    exit_code = 2


class LiveExecution(ExecutionState):
    """An execution in progress. Call `start`, then `run`. Posted commands are applied in the next iteration."""

    def __init__(
        self,
        core: EngineCore,
        runner: StepRunner | None,
        record: ExecutionRecord,
        spec: WorkflowSpec,
        graph: StepGraph,
        machine: ExecutionMachine,
        latest_ms: int = 0,
        earlier: ResultStore | None = None,
    ) -> None:
        results = ResultStore(core.journal, record.id, core.storage_mode, core.settings.result_bytes_max, earlier)
        clock = ExecutionClock(
            core.now_ms(), find_latest_ms(record.created_ms, record.started_ms, record.ended_ms, latest_ms)
        )
        super().__init__(record, spec, graph, machine, results, clock)
        self.core = core
        self.functions = core.get_functions(record.workflow)
        self.ended = anyio.Event()
        self.claimed_signals: set[int] = set()
        self._optional_runner = runner
        self._message = anyio.Event()
        self._wakeup = anyio.Event()
        self._inbox: list[Callable[[int], None]] = []
        self._launches: list[RunningStep] = []
        self._stops: list[int] = []
        self._compensations: list[int] = []
        self._waiters: set[anyio.Event] = set()  # one event per caller that is waiting for its command
        self._acknowledged: set[anyio.Event] = set()  # those whose command has been committed
        self._pending_acks: list[anyio.Event] = []  # those to acknowledge after this iteration
        self._outcome: RunState | None = None
        self._is_new = self._finished = False
        self._context = copy_context()
        self.attempts = AttemptTracker(core, self)
        self._queue = ReadySteps(core, self, self.attempts, self._start_attempt)
        self._deadlines = Deadlines(self, self.attempts, self._queue, self.cancel)

    @property
    def _runner(self) -> StepRunner:
        assert self._optional_runner is not None, "a read-only execution cannot run steps"
        return self._optional_runner

    @property
    def is_finished(self) -> bool:
        """Whether the execution has finished and accepts no more commands. `run` may not have returned yet."""
        return self._finished

    def start(self, prepare: "Callable[[LiveExecution, int], None] | None" = None, *, is_new: bool = False) -> None:
        """Commit the first iteration. `run` then applies its effects. `prepare` is an optional initial command.

        If `is_new` is true, the same commit adds the execution to the journal. Raise DiskFailed if the commit fails.
        """
        self._is_new = is_new
        self.core.starters[self.record.id] = self._on_admitted
        try:
            if prepare is not None:
                prepare(self, self.clock.now_ms())
            self.machine.begin(self.clock.now_ms())
            self._decide()
        except BaseException:  # `run`, which normally releases everything, will not be called
            self._release()
            raise

    async def run(self) -> None:
        """Run the started execution to completion.

        If cancelled, stop the running steps and leave the execution to be resumed later. Raise DiskFailed if a commit
        fails.
        """
        try:
            async with anyio.create_task_group() as self._tasks:
                self._finished = self._apply_effects()
                while not self._finished:
                    await self._wait()
                    # Errors caused by cancellation must not be recorded as step results.
                    await anyio.lowlevel.checkpoint_if_cancelled()
                    self._finished = self._finished or self._iterate()
        finally:
            self._release()

    def post(self, command: Callable[[int], None]) -> None:
        """Schedule `command(now_ms)` for the next iteration."""
        self._inbox.append(command)
        self._wakeup.set()

    async def apply_command(self, command: Callable[[int], None]) -> None:
        """Apply `command` and return once its consequences are durable. Re-raise any UserError that it raises."""
        ack = anyio.Event()
        errors: list[UserError] = []

        def apply(now_ms: int) -> None:
            try:
                command(now_ms)
            except UserError as error:
                errors.append(error)
            self._pending_acks.append(ack)

        if self.is_finished:
            raise ExecutionNotRunning(f"{self.record.id} has already finished ({self.state})", "retry or rerun it")
        self._waiters.add(ack)
        try:
            self.post(apply)
            await ack.wait()
            done = ack in self._acknowledged
        finally:
            self._waiters.discard(ack)
            self._acknowledged.discard(ack)
        if errors:
            raise errors[0]
        if not done:
            description = "was interrupted" if self._outcome is None else f"has {self._outcome}"
            raise ExecutionNotRunning(f"{self.record.id} {description}", "resume, retry or rerun it")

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

    def retry_manually(self, position: int | None, now_ms: int) -> None:
        """Retry a failed step, or all failed steps if `position` is None, even if the execution has finished.

        Call within an iteration or before the first one. Raise UserError if a retry is not possible.
        """
        self.machine.retry_manually(position, now_ms)
        self.add_note("reset", position, {}, now_ms)
        self.attempts.reset_counts(position)
        self.attempts.reason, self._outcome, self.committed_state = "", None, None

    def _on_admitted(self, request: StepRequest) -> None:
        """Schedule a step that was granted a slot to start in the next iteration."""
        self.post(partial(self._queue.start_admitted, request))

    # --- one iteration ---

    def _iterate(self) -> bool:
        self._decide()
        return self._apply_effects()

    def _decide(self) -> None:
        """Process pending commands and timers, and commit the resulting changes."""
        now_ms = self.clock.now_ms()
        inbox, self._inbox = self._inbox, []
        for command in inbox:
            command(now_ms)
        self._deadlines.fire_due(now_ms)
        self._drain_effects(now_ms)
        self._queue.offer_backlog(now_ms)
        self._queue.admit(now_ms)
        self._commit(now_ms)

    async def _wait(self) -> None:
        if not self._inbox:
            due_ms = self._deadlines.get_next_ms()
            if due_ms is None:
                await self._wakeup.wait()
            else:
                with anyio.move_on_after(max(0.0, (due_ms - self.clock.now_ms()) / MS)):
                    await self._wakeup.wait()
        else:
            await anyio.lowlevel.checkpoint()
        self._wakeup = anyio.Event()

    def _drain_effects(self, now_ms: int) -> None:
        """Handle the state machine's effects until it produces no more."""
        while effects := self.machine.take_effects():
            for effect in effects:
                match effect:
                    case Ready(position):
                        self._handle_ready(position, now_ms)
                    case Withdraw(position):
                        self._queue.withdraw(position)
                    case Stop(position):
                        self._stops.append(position)
                    case Gather(position):
                        self.post(partial(self.attempts.gather, position))
                    case Compensate(position):
                        self._compensations.append(position)
                    case Ended(state):
                        self._outcome = state
                    case _:
                        assert_never(effect)

    def _handle_ready(self, position: int, now_ms: int) -> None:
        step = self.steps.spec(position)
        if step.if_ and not self._check_condition(position, step, now_ms):
            return
        if self.machine.get_lost_attempts(position) >= LOST_ATTEMPTS_MAX:
            self.attempts.fail(
                position,
                f"the engine crashed {LOST_ATTEMPTS_MAX} times while this step was running: check whether the step "
                "causes the crashes",
                now_ms,
            )
            return
        if self._runner.is_wait_only(step.type):
            self._start_attempt(position, step, now_ms, None, now_ms)
            return
        if step.queue_timeout_s is not None:
            self._deadlines.add_queue_timeout(position, step.queue_timeout_s, now_ms)
        self._queue.add(position, step, now_ms)

    def _check_condition(self, position: int, step: StepSpec, now_ms: int) -> bool:
        """Return whether the step's `if` is true. If not, skip the step, or fail it if evaluation raised an error."""
        try:
            if self._runner.evaluate_condition(self, position, step.if_):
                return True
        except StepFailed as error:
            self.attempts.fail(position, f"if: {error}", now_ms)
            return False
        self.machine.mark_skipped(position, f"its condition is false: {step.if_}", now_ms)
        return False

    def _start_attempt(
        self, position: int, step: StepSpec, ready_ms: int, request: StepRequest | None, now_ms: int
    ) -> None:
        """Start the next attempt of a step, in the slot granted to `request`."""
        self.machine.mark_started(position, now_ms)
        attempt = self.machine.attempts(position)
        running = RunningStep(position, step, attempt, self.attempts.failures.get(position, 0), ready_ms, now_ms)
        running.request = request
        self.running[position] = running
        if step.total_timeout_s is not None:
            self.first_attempt_ms.setdefault(position, now_ms)
        self._launches.append(running)
        if self.started_ms is None:
            self.started_ms = now_ms

    # --- committing changes and applying their effects ---

    def _commit(self, now_ms: int) -> None:
        rows = [self.attempts.build_row(position, now_ms) for position in self.machine.take_changed()]
        change = self._build_change(now_ms)
        notes, self.notes = self.notes, []
        self.attempts.finished.clear()
        if self._is_new:
            assert not notes, "a new execution has no attempts or commands, so it cannot have notes"
            self.core.journal.create(apply_change(self.record, change), rows)
            self._is_new = False
        elif rows or notes or change is not None:
            self.core.journal.commit(self.record.id, rows, notes, change)
        else:
            return
        self.results.mark_saved()
        self.core.notify_observers(self, rows, notes, change)

    def _build_change(self, now_ms: int) -> ExecutionChange | None:
        state = self._outcome or self._get_visible_state()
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
            outputs=self._runner.collect_outputs(self),
            counts=cast("dict[str, int]", self.machine.counts()),
        )

    def _get_visible_state(self) -> RunState:
        if self.machine.run_state == "paused":
            return "paused"
        return "pending" if self.started_ms is None else "running"

    def _apply_effects(self) -> bool:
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
        compensations, self._compensations = self._compensations, []
        for position in compensations:
            self._tasks.start_soon(self._compensate, position)
        acks, self._pending_acks = self._pending_acks, []
        for event in acks:
            self._acknowledged.add(event)
            event.set()
        return self._outcome is not None and not self.running

    async def _run_step(self, running: RunningStep) -> None:
        try:
            result = await self._runner.run_attempt(self, running)
        except BaseException:
            # Record the attempt as stopped only if a stop was requested. Otherwise the execution was interrupted, and
            # the attempt is lost.
            if running.stopping:
                self.post(partial(self.attempts.finish, running, AttemptStopped()))
            raise
        # Defer to the execution's task, because other attempts may finish in this event loop iteration too. Also, a
        # closing event loop cancels its tasks one by one, which can look like a step failure. The execution's task is
        # cancelled as well in that case, so it never records the failure.
        if len(self.running) > 1 or self._inbox or isinstance(result, AttemptFailed) or is_cancelled():
            self.post(partial(self.attempts.finish, running, result))
            return
        self._inbox.append(partial(self.attempts.finish, running, result))
        self._finished = self._iterate()
        if self._finished or self._deadlines.get_next_ms() is not None:
            self._wakeup.set()

    async def _compensate(self, position: int) -> None:
        failure = await self._runner.compensate(self, position)
        self.post(lambda now_ms: self._handle_compensated(position, failure, now_ms))

    def _handle_compensated(self, position: int, failure: Failure | None, now_ms: int) -> None:
        body: dict[str, Any] = {"state": "done" if failure is None else "failed"}
        if failure is not None:
            body |= failure.to_json()
        self.add_note("compensated", position, body, now_ms)
        self.machine.mark_compensated(position, failure is None, "" if failure is None else failure.message, now_ms)

    def _release(self) -> None:
        """Release the slots held by this execution's steps and wake all waiters."""
        self.core.starters.pop(self.record.id, None)
        for running in self.running.values():
            if running.request is not None:
                self.core.admission.release(running.request.ticket)
        for position in self.machine.iter_positions("ready"):
            self._queue.withdraw(position)
        self.core.admission.clear_limits(self.record.id)
        self.core.admit()
        self.ended.set()
        for waiter in (*self._pending_acks, *self._waiters):
            waiter.set()
