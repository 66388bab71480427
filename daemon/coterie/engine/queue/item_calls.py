"""Runs single attempts of a map's nested step in an engine. The ledger decides when, and the engine how."""

import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import cast

import anyio

from coterie.engine.context import find_outer_index
from coterie.engine.distributed.job import JobAssignment
from coterie.engine.executor.clock import MS
from coterie.engine.executor.host import ExecutionHost
from coterie.engine.executor.pacing import Pacer
from coterie.engine.executor.state import AttemptFailed, AttemptReturned, ExecutionState, RunningStep
from coterie.engine.failures import Failure, StepFailed
from coterie.engine.functions.file import INDEX_PLACEHOLDER
from coterie.engine.functions.objects import STORED, read_stored
from coterie.engine.model import Json, StepSpec
from coterie.engine.queue.earlier_errors import decode_errors, encode_error
from coterie.engine.queue.nested_maps import run_nested_map
from coterie.engine.queue.workspaces import Workspaces
from coterie.engine.steps.process import ProcessExecutor
from coterie.engine.templates import is_fixed
from coterie.formats.item_logs import format_label
from coterie.generated.outside_writes import MAP_HINT, OutsideWrites
from coterie.lists.plan import ITEMS_MAX
from coterie.tries.repository_probe import MISSING_REPOSITORY, take_git_failure


class _LedgersPace(Pacer):
    """Delays nothing. The timeouts of an item begin only after its worker's import."""

    async def wait(self, step: StepSpec, host: str = "") -> None:
        """The lease was the item's turn."""

    def pause(self, step: StepSpec, seconds: float, host: str = "") -> None:
        """The lane reports it."""


@dataclass(frozen=True, slots=True)
class ItemTry:
    """The fields of the ledger's `Try` that an attempt needs."""

    position: int
    number: int
    spent_s: float
    errors: Sequence[str]


@dataclass(frozen=True, slots=True)
class FailedTry:
    failure: Failure
    delay_s: float | None = None
    """None if it is not to be retried."""
    error: str = ""
    """See `earlier_errors.py`."""


class ItemCalls:
    """The map of `work` in the execution `live` must be running, and must not have expanded.

    The methods that load or run something need a workspace.
    """

    def __init__(self, host: ExecutionHost, live: ExecutionState, work: JobAssignment, workspaces: Workspaces) -> None:
        host.submissions.directories = self.workspaces = workspaces
        self._host = host
        self._live = live
        self._work = work
        self._outbox = str(work.outbox)
        self._outside = OutsideWrites()
        self._first = len(live.spec.steps)
        self._items: list[Json] = [None] * ITEMS_MAX
        """Only those that are running are set."""
        self._ends: dict[int, anyio.Event] = {}
        live.pacer = _LedgersPace(is_in_pilot=True)
        live.steps.expand(live.steps.position(work.step), self._first, self._items)
        child = live.steps.spec(self._first)
        self._is_nested = child.type == "map"
        self.is_paced = bool(child.rate or child.host_rate)
        self._can_load = child.type == "process" and "function" in child.config and is_fixed(child.config)

    def label_line(self, step: str) -> str:
        return format_label(int(find_outer_index(step)))

    async def ensure_worker(self) -> bool:
        """Load the function in a new worker unless one is idle, and return whether that was so. Raise StepFailed."""
        workspace = self.workspaces.current
        if not self._can_load or workspace.pool.idle:
            return False
        executor = cast("ProcessExecutor", workspace.host.get_executor("process"))
        await executor.load(workspace.host.build_first_call(self._live, self._first))
        await workspace.run(workspace.writes.reset)
        return True

    @asynccontextmanager
    async def reserve(self, index: int) -> AsyncGenerator[Path]:
        """Yield the directory of the item's files. After a failover, two lanes can have the same item."""
        while index in self._ends:
            await self._ends[index].wait()
        self._ends[index] = anyio.Event()
        try:
            yield Path(self._outbox.replace(INDEX_PLACEHOLDER, str(index)))
        finally:
            self._items[index] = None
            self._ends.pop(index).set()

    async def run(self, attempt: ItemTry, text: str) -> bytes | FailedTry:
        """Return the JSON of the result. Raise UserError if the item is in an artifact that is unavailable."""
        item = json.loads(text)
        if isinstance(item, dict) and STORED in item:
            item = json.loads(await anyio.to_thread.run_sync(read_stored, *item[STORED]))
        self._items[attempt.position] = item
        result = await self._run_item(attempt, item)
        if take_git_failure(self.workspaces.current.writes.place.temporary):
            hint = 'pass its output as an argument; if that is not needed, add exclude=[".git"]'
            return FailedTry(Failure("configuration", f"{MISSING_REPOSITORY}: {hint}"))
        if isinstance(result, bytes):
            problem = self._outside.find()
            return FailedTry(Failure("configuration", f"{problem}: {MAP_HINT}")) if problem else result
        if self._outside.is_cause([result.failure.message]):
            return replace(result, failure=replace(result.failure, message=f"{result.failure.message} ({MAP_HINT})"))
        return result

    async def _run_item(self, attempt: ItemTry, item: Json) -> bytes | FailedTry:
        try:
            if self._is_nested:
                return await run_nested_map(self._work, self.workspaces.current.host, attempt.position, item)
            return await self._run_attempt(attempt)
        except StepFailed as error:  # from its condition, its result or its inner items, so a retry would not help
            return FailedTry(self._host.core.classify(error))

    async def _run_attempt(self, attempt: ItemTry) -> bytes | FailedTry:
        live = self._live
        position = self._first + attempt.position
        step = live.steps.spec(position)
        if step.if_ and not self._host.evaluate_condition(live, position, step.if_):
            return b"null"
        workspace = self.workspaces.current
        if not workspace.pool.idle:
            with suppress(StepFailed):  # the attempt imports the function again, and fails as its policy says
                await self.ensure_worker()
        now_ms = live.clock.now_ms()
        running = RunningStep(position, step, attempt.number, attempt.number - 1, now_ms, now_ms)
        running.foreign_errors = list(decode_errors(step.id, attempt.errors))
        live.running[position] = running
        live.first_attempt_ms[position] = now_ms - round(MS * attempt.spent_s)
        try:
            result = await workspace.host.run_attempt(live, running)
        finally:
            del live.running[position], live.first_attempt_ms[position]
        if isinstance(result, AttemptFailed):
            return self._describe_failure(running, result)
        assert isinstance(result, AttemptReturned), "only a map expands"
        return live.results.serialize(result.value)

    def _describe_failure(self, running: RunningStep, result: AttemptFailed) -> FailedTry:
        if result.retry_at_ms is None:
            return FailedTry(result.failure)
        now_ms = self._live.clock.now_ms()
        error = encode_error(running.describe_failure(result, now_ms))
        return FailedTry(result.failure, max(0.0, result.retry_at_ms - now_ms) / MS, error)
