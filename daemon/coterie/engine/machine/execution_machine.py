"""The state machine of an execution: events in, effects out. No I/O, clock access or waiting.

Each transition costs time proportional to the steps that it affects, so a whole run costs O(steps + dependencies)
(Kahn, 1962). The same bound holds for a cancellation, a pause or a restart.
"""

from collections.abc import Iterable, Mapping

from coterie.engine.journal.port import StepRow
from coterie.engine.machine import execution_restore, manual_commands
from coterie.engine.machine.execution_report import ExecutionReport
from coterie.engine.machine.execution_table import (
    CANCELLED,
    COMPLETED,
    FAILED,
    QUEUED,
    READY,
    RUNNING,
    SKIPPED,
    TOLERATED,
    WAIVED,
    Compensate,
    Effect,
    Ended,
    StepEnding,
)
from coterie.engine.machine.step_graph import StepGraph
from coterie_protocols.errors import UserError


class InvalidTransition(RuntimeError):
    """The driver reported an event that is impossible in the step's current state. This indicates a bug."""


class ExecutionMachine(ExecutionReport):
    """The state machine of one execution. `compensable` holds the positions of steps that can be undone.

    Transitions take the time in Unix milliseconds as their last positional argument. The driver collects the resulting
    effects with `take_effects` and the rows to write with `take_changed`. No `Withdraw` is emitted when the driver
    itself reports that a ready step failed or was skipped.
    """

    @classmethod
    def restore(
        cls,
        graph: StepGraph,
        rows: Iterable[StepRow],
        now_ms: int,
        *,
        fail_fast: bool = False,
        paused: bool = False,
        cancelled: bool = False,
        expansions: Mapping[int, tuple[int, int]] | None = None,
        compensable: Iterable[int] = (),
    ) -> "ExecutionMachine":
        """Rebuild an execution from its stored rows. Call `begin` to continue it.

        `expansions` maps each map step to (position of its first child, child count). Steps that were running become
        ready again, and their attempt is counted as lost. Raise ValueError if the expansions are inconsistent.
        """
        machine = cls(graph, fail_fast, compensable)
        execution_restore.restore(machine._flow, machine._undo, rows, expansions or {})
        machine._flow.paused = paused and not cancelled
        if cancelled:
            machine._cancel_reason = "cancelled"
        return machine

    # --- the whole execution ---

    def begin(self, now_ms: int) -> None:
        """Start the execution, or continue it after `restore`. May be called only once."""
        if self._started:
            raise InvalidTransition("the execution has already started")
        self._started = True
        flow = self._flow
        if self._cancel_reason is not None:
            flow.halt_all(StepEnding(CANCELLED, self._cancel_reason))
        flow.wake(now_ms)
        code, missing, firsts = self._table.code, self._table.missing, flow.graph.merge_first_steps
        for position in range(flow.size):
            if not code[position] and (not missing[position] or position in firsts):
                flow.decide(position)
        self._advance()

    def pause(self, now_ms: int) -> None:
        """Stop starting steps until `resume`. Running steps continue."""
        if self._cancel_reason is None and not self._flow.paused:
            self._flow.pause()

    def resume(self, now_ms: int) -> None:
        """Resume a paused execution."""
        if self._flow.paused:
            self._flow.resume()
            self._advance()

    def cancel(self, reason: str, now_ms: int) -> None:
        """Cancel all unfinished steps, emitting `Stop` for running ones, and clear any pause.

        If all steps have already finished, the outcome is unchanged.
        """
        if self._cancel_reason is not None:
            return
        if self._table.all_finished:
            self.resume(now_ms)
            return
        self._cancel_reason = reason or "cancelled"
        self._flow.paused = False
        self._flow.halt_all(StepEnding(CANCELLED, self._cancel_reason))
        self._advance()

    def wake(self, now_ms: int) -> None:
        """Mark steps as ready if their retries are due."""
        self._flow.wake(now_ms)

    def next_due_ms(self) -> int | None:
        """Return when `wake` should next be called, or None."""
        return self._flow.next_due_ms()

    # --- attempts ---

    def mark_started(self, position: int, now_ms: int) -> None:
        """Record that a ready step was admitted and is starting its next attempt."""
        table = self._table
        if table.code[position] != READY:
            raise self._build_transition_error(position, "started")
        table.set_code(position, RUNNING)
        table.attempt[position] += 1
        table.changed[position] = None
        if table.reason:
            table.reason.pop(position, None)

    def mark_completed(self, position: int, now_ms: int, *, arm: str | None = None) -> None:
        """Record that a step succeeded, even if it was being stopped. `arm` is the branch that a conditional chose."""
        if self._table.code[position] != RUNNING:
            raise self._build_transition_error(position, "completed")
        self._check_children_finished(position, "completed")
        if arm is not None:
            self._table.arm[position] = arm
        self._undo.record_completion(position, now_ms)
        self._flow.end(position, COMPLETED)
        self._advance()

    def mark_failed(self, position: int, reason: str, now_ms: int, *, tolerated: bool = False) -> None:
        """Record the final failure of a running step, or of a ready step that timed out in the queue.

        A `tolerated` failure counts as completed. A map step fails only after its children have been stopped.
        """
        self._check_active(position, "failed")
        code = TOLERATED if tolerated else FAILED
        ending = self._flow.stopping.get(position)
        group = self._flow.maps.get(position)
        if group is not None and group.unfinished:
            self._flow.halt(position, StepEnding(code, reason or "failed"))
        elif ending is not None and ending.code == WAIVED:
            self._flow.end(position, WAIVED, ending.reason)
        else:
            self._flow.end(position, code, reason)
        self._advance()

    def retry_at(self, position: int, due_ms: int, now_ms: int, *, reason: str = "") -> None:
        """Record a failed attempt and schedule a retry at `due_ms`. A step that was being stopped ends instead."""
        self._check_active(position, "retry_at")
        if position in self._flow.maps:
            raise self._build_transition_error(
                position, "retried, because a map step's children are retried individually"
            )
        ending = self._flow.stopping.get(position)
        if ending is not None:
            self._flow.end(position, ending.code, ending.reason)
        else:
            self._table.changed[position] = None
            if reason:
                self._table.reason[position] = reason
            self._flow.wait_until(position, due_ms)
        self._advance()

    def mark_skipped(self, position: int, reason: str, now_ms: int) -> None:
        """Record that a step was skipped because its condition is false."""
        self._check_active(position, "skipped")
        self._check_children_finished(position, "skipped")
        self._flow.end(position, SKIPPED, reason)
        self._advance()

    def mark_cancelled(self, position: int, now_ms: int, *, reason: str = "") -> None:
        """Record that a running step has been stopped."""
        if self._table.code[position] != RUNNING:
            raise self._build_transition_error(position, "cancelled")
        self._check_children_finished(position, "cancelled")
        ending = self._flow.stopping.get(position, StepEnding(CANCELLED, reason))
        self._flow.end(position, ending.code, ending.reason)
        self._advance()

    # --- children of map steps ---

    def expand(self, position: int, count: int, now_ms: int) -> int:
        """Create `count` children for a running map step and return the first of their consecutive positions.

        The map step stays running until `Gather`. The graph defines the children's concurrency limit and whether the
        first failure stops the others.
        """
        flow = self._flow
        if self._table.code[position] != RUNNING or position in flow.maps:
            raise self._build_transition_error(position, "expanded")
        group = flow.add_children(position, count)
        self._table.changed[position] = None
        ending = flow.stopping.get(position)
        if ending is not None:
            for child in group.members:
                flow.halt(child, StepEnding(CANCELLED, ending.reason))
        flow.start_children(group)
        self._advance()
        return group.first

    # --- manual commands ---

    def skip_manually(self, position: int, reason: str, now_ms: int) -> None:
        """Make a failed, cancelled or unfinished step count as completed, without a result.

        A step with unfinished dependencies stays pending until they finish. Steps that were skipped or cancelled
        because this step failed become pending again. Raise UserError, without changing anything, if the step cannot be
        skipped.
        """
        self._check_not_compensated()
        if self._cancel_reason is not None:
            raise UserError("the execution was cancelled", "retry its steps instead")
        manual_commands.skip(self._flow, position, reason)
        self._finished = False
        self._advance()

    def retry_manually(self, position: int | None, now_ms: int) -> None:
        """Reset one step, or all failed and cancelled steps, to pending, along with the dependents that they blocked.

        A finished execution is reopened, and completed steps stay completed. Raise UserError, without changing
        anything, if there is nothing to retry.
        """
        self._check_not_compensated()
        manual_commands.retry(self._flow, position)
        self._cancel_reason = None
        self._finished = False
        self._advance()

    def _check_not_compensated(self) -> None:
        if self._undo.has_started:
            raise UserError("steps of this execution were undone after it failed", "rerun it as a new execution")

    # --- compensation ---

    def mark_compensated(self, position: int, ok: bool, message: str, now_ms: int) -> None:
        """Record the outcome of a compensation. The next one starts whether or not this one succeeded."""
        if self._undo.current != position:
            raise self._build_transition_error(position, "compensated")
        self._undo.finish_current(ok)
        self._table.changed[position] = None
        if not ok:
            self._table.reason[position] = message
        self._advance()

    # --- effects and changed rows ---

    def take_effects(self) -> list[Effect]:
        """Return the effects emitted since the last call, in order."""
        effects = self._flow.effects
        self._flow.effects = []
        return effects

    def take_changed(self) -> list[int]:
        """Return the positions of the steps whose rows changed since the last call."""
        changed = self._table.changed
        self._table.changed = {}
        return list(changed)

    # --- internals ---

    def _advance(self) -> None:
        """Propagate outcomes and, once all steps have finished, compensate or end the execution."""
        self._flow.propagate()
        counts = self._table.counts
        if counts[RUNNING] or counts[READY] or counts[QUEUED] or self._finished or not self._table.all_finished:
            return
        outcome = self._compute_outcome()
        if outcome != "completed":
            if self._undo.current is not None or (self._undo.has_remaining and self._flow.paused):
                return
            if self._undo.has_remaining:
                self._flow.effects.append(Compensate(self._undo.start_next()))
                return
        self._finished = True
        self._flow.effects.append(Ended(outcome))

    def _check_active(self, position: int, transition: str) -> None:
        if self._table.code[position] not in (QUEUED, READY, RUNNING):
            raise self._build_transition_error(position, transition)

    def _check_children_finished(self, position: int, transition: str) -> None:
        group = self._flow.maps.get(position)
        if group is not None and group.unfinished:
            raise self._build_transition_error(position, f"{transition} with {group.unfinished} unfinished children")

    def _build_transition_error(self, position: int, transition: str) -> InvalidTransition:
        return InvalidTransition(f"{self.name(position)} ({self.explain(position)}) cannot be {transition}")
