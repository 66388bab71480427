"""Computes the metrics of executions (durations, queue waits, retries, critical path) and their timelines.

Rows are processed a thousand at a time, to avoid blocking the event loop.
"""

from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from statistics import median
from typing import Final, Literal, assert_never

import trio

from coterie.engine.executor.plan_cache import PlannedWorkflow
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.journal.timeline import CHUNK_ROWS, StepTimes, Totals
from coterie.engine.machine.step_graph import ExecutionSteps, StepGraph
from coterie.engine.rendering.timeline import AttemptBar, render_timeline_svg, render_timeline_text
from coterie.engine.service.queries import ExecutionQueries
from coterie.engine.service.views import BarView, CriticalStep, MetricsView, StepMetrics, TimelineView, format_timestamp
from coterie.system.wall_clock import unix_ms
from coterie_protocols.bounded_cache import BoundedCache

MS: Final = 1000
CACHED_MAX: Final = 16
CACHE_TTL_MS: Final = 1000
"""How long the measurements of a running execution are cached."""
IDLE_TYPES: Final = frozenset({"input", "wait"})
"""Step types that only wait for input, a timer or a signal, and do not count as work."""
CRITICAL_STEPS_MAX: Final = 1000
"""Maximum number of steps reported for a critical path. The last ones are kept."""
UNKNOWN: Final = -1
BARS_MAX: Final = 5_000
"""Approximate maximum number of attempts in one response."""


@dataclass(slots=True)
class TimingColumns:
    """Timestamps of all steps in milliseconds, by position. Events that have not happened are UNKNOWN."""

    ready: "array[int]" = field(default_factory=lambda: array("q"))
    started: "array[int]" = field(default_factory=lambda: array("q"))
    ended: "array[int]" = field(default_factory=lambda: array("q"))
    attempt: "array[int]" = field(default_factory=lambda: array("q"))

    def add(self, row: StepTimes) -> None:
        """Append a row, padding any skipped positions with UNKNOWN."""
        for column, value in (
            (self.ready, row.ready_ms),
            (self.started, row.started_ms),
            (self.ended, row.ended_ms),
            (self.attempt, row.attempt),
        ):
            if len(column) < row.position:
                column.extend([UNKNOWN] * (row.position - len(column)))
            column.append(UNKNOWN if value is None else value)

    def get_duration_ms(self, position: int) -> int | None:
        """Return the duration of the step's last attempt, or None if it has not started or finished."""
        if position >= len(self.ended) or self.started[position] < 0 or self.ended[position] < 0:
            return None
        return max(0, self.ended[position] - self.started[position])

    def get_queue_wait_ms(self, position: int) -> int | None:
        """Return how long the step waited for a slot, or None if it has not started."""
        if position >= len(self.started) or self.started[position] < 0 or self.ready[position] < 0:
            return None
        return max(0, self.started[position] - self.ready[position])


@dataclass(frozen=True, slots=True)
class Measurements:
    """A snapshot of an execution's measurements. `children` maps each map step to the positions of its children.

    `ended_ms` is the execution's end time when the snapshot was taken. It changes if the execution is retried.
    """

    at_ms: int
    ended_ms: int | None
    columns: TimingColumns
    children: Mapping[int, range]
    totals: Totals
    work_ms: int
    critical: tuple[CriticalStep, ...]
    critical_ms: int

    def is_current(self, record: ExecutionRecord, now_ms: int) -> bool:
        """Return whether the snapshot is still valid for the execution."""
        return self.ended_ms == record.ended_ms and (self.ended_ms is not None or now_ms - self.at_ms < CACHE_TTL_MS)


class ExecutionMeasurer:
    """Computes and caches the metrics of executions."""

    def __init__(self, queries: ExecutionQueries, journal: SqliteJournal) -> None:
        self._queries = queries
        self._journal = journal
        self._cache = BoundedCache[str, Measurements](CACHED_MAX, lru=False)

    async def get_metrics(self, id_: str, start: int, limit: int) -> MetricsView:
        """Return an execution's metrics, with up to `limit` steps from position `start` in `by_step`.

        Raise NotFound if the execution does not exist.
        """
        record = self._queries.find(id_)
        planned = await self._queries.get_plan(record)
        steps = await self._queries.get_steps(record)
        measured = await self._measure(record, planned, steps)
        totals, count = measured.totals, len(planned.graph.ids)
        end_ms = record.ended_ms or unix_ms()
        wall_ms = 0 if record.started_ms is None else max(0, end_ms - record.started_ms)
        positions = range(start, min(start + limit, count))
        return MetricsView(
            execution=record.id,
            status=record.state,
            steps=totals.steps,
            retries=totals.retries,
            lost=totals.lost,
            work_s=measured.work_ms / MS,
            wall_s=wall_ms / MS,
            queue_wait_s=totals.waited_ms / MS,
            queue_wait_max_s=totals.waited_ms_max / MS,
            parallel_efficiency=round(measured.work_ms / wall_ms, 4) if wall_ms else None,
            critical_path=measured.critical,
            critical_path_s=measured.critical_ms / MS,
            by_step=tuple(
                _build_step_metrics(steps.id(position), measured.columns, position, measured.children.get(position))
                for position in positions
            ),
            next=start + limit if start + limit < count else None,
        )

    async def _measure(self, record: ExecutionRecord, planned: PlannedWorkflow, steps: ExecutionSteps) -> Measurements:
        cached, now_ms = self._cache.get(record.id), unix_ms()
        if cached is not None and cached.is_current(record, now_ms):
            return cached
        columns = TimingColumns()
        for number, row in enumerate(self._journal.times(record.id), 1):
            columns.add(row)
            if number % CHUNK_ROWS == 0:
                await trio.lowlevel.checkpoint()
        has_maps = any(step.type == "map" for step in planned.spec.steps)
        expansions = self._queries.summarize_notes(record.id).expansions if has_maps else ()
        children = {parent: range(first, first + count) for parent, first, count in expansions}
        critical = _find_critical_path(columns, planned.graph)
        measured = Measurements(
            at_ms=now_ms,
            ended_ms=record.ended_ms,
            columns=columns,
            children=children,
            totals=self._journal.totals(record.id),
            work_ms=await _sum_work_ms(columns, planned, steps, children) + self._journal.repeated_ms(record.id),
            critical=tuple(
                [_build_critical_step(planned, columns, position) for position in critical[-CRITICAL_STEPS_MAX:]]
            ),
            critical_ms=sum(columns.get_duration_ms(position) or 0 for position in critical),
        )
        return self._cache.put(record.id, measured)


async def _sum_work_ms(
    columns: TimingColumns, planned: PlannedWorkflow, steps: ExecutionSteps, children: Mapping[int, range]
) -> int:
    """Sum the duration of each step's last attempt. Idle steps and map steps only wait, so they are excluded."""
    idle = {position for position, step in enumerate(planned.spec.steps) if step.type in IDLE_TYPES}
    idle.update(children)
    for positions in children.values():
        if positions and steps.spec(positions[0]).type in IDLE_TYPES:
            idle.update(positions)
    total_ms = 0
    for start in range(0, len(columns.ended), CHUNK_ROWS):
        positions = range(start, min(start + CHUNK_ROWS, len(columns.ended)))
        total_ms += sum(columns.get_duration_ms(position) or 0 for position in positions if position not in idle)
        await trio.lowlevel.checkpoint()
    return total_ms


def _find_critical_path(columns: TimingColumns, graph: StepGraph) -> list[int]:
    """Return the critical path.

    It is traced backward from the step that finished last, always following the dependency that finished last.
    """
    ended = columns.ended[: len(graph.ids)]
    if not ended or (last := max(ended)) < 0:
        return []
    path = [ended.index(last)]
    while finished_needs := [need for need in graph.needs[path[-1]] if need < len(ended) and ended[need] >= 0]:
        path.append(max(finished_needs, key=lambda need: ended[need]))
    return path[::-1]


def _build_critical_step(planned: PlannedWorkflow, columns: TimingColumns, position: int) -> CriticalStep:
    waited_ms, ran_ms = columns.get_queue_wait_ms(position), columns.get_duration_ms(position)
    return CriticalStep(planned.graph.ids[position], (waited_ms or 0) / MS, (ran_ms or 0) / MS)


def _build_step_metrics(id_: str, columns: TimingColumns, position: int, children: range | None) -> StepMetrics:
    positions = [position] if children is None else children
    durations = [length_ms for index in positions if (length_ms := columns.get_duration_ms(index)) is not None]
    waits = [length_ms for index in positions if (length_ms := columns.get_queue_wait_ms(index)) is not None]
    recorded = [index for index in positions if index < len(columns.attempt)]
    return StepMetrics(
        step=id_,
        items=len(positions),
        duration_p50_s=median(durations) / MS if durations else None,
        duration_max_s=max(durations) / MS if durations else None,
        queue_wait_p50_s=median(waits) / MS if waits else None,
        queue_wait_max_s=max(waits) / MS if waits else None,
        retries=sum(max(columns.attempt[index] - 1, 0) for index in recorded),
    )


TimelineFormat = Literal["text", "svg"]


class Timelines:
    """Builds the timelines of executions."""

    def __init__(self, queries: ExecutionQueries, journal: SqliteJournal) -> None:
        self._queries = queries
        self._journal = journal

    async def get_timeline(self, id_: str, start: int) -> TimelineView:
        """Return up to about BARS_MAX attempts, starting with the step at position `start`.

        Raise NotFound if the execution does not exist.
        """
        record = self._queries.find(id_)
        bars, next_position = await self._load_bars(id_, start)
        views: list[BarView] = []
        for first in range(0, len(bars), CHUNK_ROWS):
            views += map(_build_bar_view, bars[first : first + CHUNK_ROWS])
            await trio.lowlevel.checkpoint()
        return TimelineView(record.id, record.state, format_timestamp(unix_ms()) or "", tuple(views), next_position)

    async def render(self, id_: str, kind: TimelineFormat, columns: int) -> str:
        """Render the timeline as SVG, or as text that is `columns` wide.

        Raise NotFound if the execution does not exist.
        """
        record = self._queries.find(id_)
        bars, _ = await self._load_bars(id_, 0)
        now_ms = record.ended_ms or unix_ms()
        match kind:
            case "text":
                draw = partial(render_timeline_text, bars, now_ms, columns)
            case "svg":
                draw = partial(render_timeline_svg, bars, now_ms, f"{record.name} {record.id}")
            case _:
                assert_never(kind)
        return await trio.to_thread.run_sync(draw)

    async def _load_bars(self, id_: str, start: int) -> tuple[Sequence[AttemptBar], int | None]:
        """Return the bars, and the position of the first omitted step (None if there is none)."""
        record = self._queries.find(id_)
        steps = await self._queries.get_steps(record)
        ready: dict[int, int | None] = {}
        for number, row in enumerate(self._journal.times(record.id), 1):
            ready[row.position] = row.ready_ms
            if number % CHUNK_ROWS == 0:
                await trio.lowlevel.checkpoint()
        bars: list[AttemptBar] = []
        for number, attempt in enumerate(self._journal.attempts(record.id), 1):
            if number % CHUNK_ROWS == 0:
                await trio.lowlevel.checkpoint()
            if attempt.position < start:
                continue
            if len(bars) >= BARS_MAX and bars[-1].step != (name := steps.id(attempt.position)):
                return bars, steps.position(name)
            ready_ms = attempt.note.get("ready_ms") if attempt.note else ready.get(attempt.position)
            bars.append(
                AttemptBar(
                    steps.id(attempt.position),
                    attempt.attempt,
                    ready_ms,
                    attempt.started_ms,
                    attempt.ended_ms,
                    attempt.state,
                )
            )
        return bars, None


def _build_bar_view(bar: AttemptBar) -> BarView:
    ready, started, ended = map(format_timestamp, (bar.ready_ms, bar.started_ms, bar.ended_ms))
    return BarView(bar.step, bar.attempt, ready, started, ended, bar.state)
