"""Applies the results of finished attempts to an execution."""

from collections.abc import Iterable, Sequence
from typing import Final, assert_never

from coterie.engine.executor.state import (
    AttemptExpanded,
    AttemptFailed,
    AttemptResult,
    AttemptReturned,
    AttemptStopped,
    EngineCore,
    ExecutionState,
    RunningStep,
)
from coterie.engine.failures import ConfigurationFailure
from coterie.engine.journal.port import JournalNote, StepRow
from coterie.engine.model import STEP_ENDED, Json
from coterie.engine.text_cuts import CUTS

REASON_CHARS_MAX: Final = 2000


def describe_failed_items(ids: Sequence[str], count: int, first_reason: str) -> str:
    summary = f"{len(ids)} of {count} items did not complete: {', '.join(ids[:5])}"
    return f"{summary} ({first_reason})" if first_reason else summary


def describe_oversized_results(bytes_max: int) -> str:
    problem = f"the combined results exceed {bytes_max} bytes of JSON (result_bytes_max)"
    return f"{problem}: write them to files and return the file names, each as a coterie.File"


class AttemptTracker:
    """Passes attempt results to the state machine and builds the journal rows of the current iteration.

    Attributes:
        finished: Attempts that finished in this iteration, with their results as JSON.
        expanded_maps: Map steps whose children are running.
        failures: Number of failed attempts of each step since its last manual retry.
        child_result_bytes: Total size of the results that the children of each map step have returned so far.
        reason: The first failure that was not tolerated.
    """

    def __init__(self, core: EngineCore, live: ExecutionState) -> None:
        self._core = core
        self._live = live
        self._machine = live.machine
        self.finished: dict[int, tuple[RunningStep, bytes | None]] = {}
        self.expanded_maps: dict[int, RunningStep] = {}
        self.failures: dict[int, int] = {}
        self.child_result_bytes: dict[int, int] = {}
        self.reason = live.record.reason

    def build_row(self, position: int, now_ms: int) -> StepRow:
        """Build the journal row of a step that changed in this iteration."""
        row = self._machine.row(position)
        running = self._live.running.get(position) or self.expanded_maps.get(position)
        if position in self.finished:
            running, row.result = self.finished[position]
        if running is not None:
            row.ready_ms, row.started_ms = running.ready_ms, running.started_ms
        elif row.attempt:
            self._restore_times(row)
        if row.state in STEP_ENDED and row.ended_ms is None:
            row.ended_ms = now_ms
        return row

    def _restore_times(self, row: StepRow) -> None:
        """Restore the timestamps of a step that changed without an attempt: compensation, manual skip or retry."""
        stored_row = self._core.journal.row(self._live.record.id, row.position)
        if stored_row is not None:
            row.ready_ms, row.started_ms = stored_row.ready_ms, stored_row.started_ms
            if row.state in STEP_ENDED:
                row.ended_ms = stored_row.ended_ms

    def finish(self, running: RunningStep, result: AttemptResult, now_ms: int) -> None:
        """Report the result of an attempt to the state machine."""
        position = running.position
        if running.request is not None:
            self._core.admission.release(running.request.ticket)
        del self._live.running[position]
        match result:
            case AttemptReturned():
                self._handle_return(running, result, now_ms)
            case AttemptExpanded():
                self._handle_expansion(running, result.items, now_ms)
            case AttemptFailed():
                self._handle_failure(running, result, now_ms)
            case AttemptStopped():
                self.finished[position] = (running, None)
                self._machine.mark_cancelled(position, now_ms)
            case _:
                assert_never(result)

    def _handle_return(self, running: RunningStep, result: AttemptReturned, now_ms: int) -> None:
        try:
            data = self._live.results.put(running.position, result.value)
        except ConfigurationFailure as error:
            self._handle_failure(running, AttemptFailed(self._core.classify(error), None), now_ms)
            return
        self.finished[running.position] = (running, data)
        self._machine.mark_completed(running.position, now_ms, arm=result.arm)
        if running.position >= len(self._live.graph.ids) and data is not None:
            self._track_child_result(running.position, len(data), now_ms)

    def _track_child_result(self, child: int, size: int, now_ms: int) -> None:
        """Fail a map step as soon as its combined results exceed the limit, without waiting for all children."""
        position, _ = self._live.steps.parent(child)
        self.child_result_bytes[position] = self.child_result_bytes.get(position, 0) + size
        if self._live.results.fits(self.child_result_bytes[position]) or self._machine.state(position) != "running":
            return
        self.fail(position, describe_oversized_results(self._core.settings.result_bytes_max), now_ms)

    def _handle_failure(self, running: RunningStep, result: AttemptFailed, now_ms: int) -> None:
        failure, position = result.failure, running.position
        self._live.add_note("failed", position, running.describe_failure(result, now_ms), now_ms)
        self.failures[position] = running.retries + 1
        self.finished[position] = (running, None)
        if result.retry_at_ms is not None:
            self._machine.retry_at(position, result.retry_at_ms, now_ms)
        else:
            self.fail(position, failure.summary, now_ms)

    def fail(self, position: int, reason: str, now_ms: int) -> None:
        """Fail a running or ready step permanently."""
        tolerated = self._live.steps.spec(position).tolerated
        if not tolerated and not self.reason:
            self.reason = CUTS.truncate(f"{self._live.steps.id(position)}: {reason}", REASON_CHARS_MAX)
        self._machine.mark_failed(position, CUTS.truncate(reason, REASON_CHARS_MAX), now_ms, tolerated=tolerated)

    def _handle_expansion(self, running: RunningStep, items: list[Json], now_ms: int) -> None:
        self.expanded_maps[running.position] = running
        first = self._machine.expand(running.position, len(items), now_ms)
        self._live.steps.expand(running.position, first, items)
        stored_items = self._live.results.encode(items)
        self._live.add_note("expanded", running.position, {"first": first, "items": stored_items}, now_ms)

    def restore_expansion(self, position: int, first: int, items: list[Json], row: StepRow) -> None:
        """Restore a map step that was expanded before the engine stopped."""
        self._live.steps.expand(position, first, items)
        running = RunningStep(
            position, self._live.steps.spec(position), row.attempt, 0, row.ready_ms or 0, row.started_ms or 0
        )
        self.expanded_maps[position] = running

    def restore_counts(self, notes: Iterable[JournalNote]) -> None:
        """Restore failure counts and first start times from the journal, for retry limits and total timeouts."""
        for note in notes:
            if note.kind == "reset":
                self.reset_counts(note.position)
            elif note.kind in ("failed", "lost") and note.position is not None:
                if note.kind == "failed":
                    self.failures[note.position] = self.failures.get(note.position, 0) + 1
                if self._live.steps.spec(note.position).total_timeout_s is not None:
                    self._live.first_attempt_ms.setdefault(note.position, int(note.body["started_ms"]))

    def reset_counts(self, position: int | None) -> None:
        """Reset the retry count and total timeout of a step, or of all steps if `position` is None."""
        for by_position in (self.failures, self._live.first_attempt_ms):
            if position is None:
                by_position.clear()
            else:
                by_position.pop(position, None)

    def gather(self, position: int, now_ms: int) -> None:
        """Collect a map step's results once all of its children have finished and their results are committed."""
        self._live.results.end_sharing(position)
        if self._machine.state(position) != "running":
            return  # it was stopped in the meantime
        running = self.expanded_maps[position]
        first, count = self._machine.get_expansion(position)
        failed = [child for child in range(first, first + count) if not self._machine.has_succeeded(child)]
        if failed:
            self.finished[position] = (running, None)
            failed_ids = list(map(self._live.steps.id, failed))
            self.fail(position, describe_failed_items(failed_ids, count, self._machine.row(failed[0]).reason), now_ms)
            return
        self._handle_return(running, AttemptReturned(self._live.results.gather(first, count)), now_ms)
