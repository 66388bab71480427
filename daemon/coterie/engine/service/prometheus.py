"""The engine's Prometheus metrics. All names start with `coterie_engine_`.

Values are stored in plain counters and converted to samples at scrape time, so recording a state change takes about a
microsecond. Label cardinality is bounded: the first WORKFLOWS_MAX workflows get their own series, and all others share
the label "other".
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from coterie.engine.executor.state import ExecutionState
from coterie.engine.journal.port import ExecutionChange, JournalNote, StepRow
from coterie.engine.model import RUN_ENDED, STEP_ENDED

WORKFLOWS_MAX: Final = 50
OTHER: Final = "other"
STEP_SECONDS: Final = (0.001, 0.005, 0.02, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 1800.0, 7200.0)
WAIT_SECONDS: Final = (0.001, 0.01, 0.1, 1.0, 10.0, 60.0, 600.0, 3600.0)
RUN_SECONDS: Final = (0.01, 0.1, 1.0, 10.0, 60.0, 300.0, 1800.0, 7200.0, 43_200.0)
MS: Final = 1000


class _Histogram:
    """Bucket counts and the sum of observed values. The last bucket is unbounded."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value

    def get_buckets(self) -> list[tuple[str, float]]:
        """Return cumulative bucket counts, as the Prometheus exposition format requires."""
        cumulative: list[tuple[str, float]] = []
        total = 0
        for bound, count in zip((*map(str, self.bounds), "+Inf"), self.counts, strict=True):
            total += count
            cumulative.append((bound, total))
        return cumulative


class _WorkflowSeries:
    """The metric values of one workflow."""

    __slots__ = ("attempts", "compensations", "executions", "lost", "retries", "run_seconds", "steps", "wait_seconds")

    def __init__(self) -> None:
        self.attempts = 0
        self.lost = 0
        self.retries: dict[str, int] = {}
        self.compensations: dict[str, int] = {}
        self.executions: dict[str, int] = {}
        self.steps: dict[str, _Histogram] = {}
        self.run_seconds: dict[str, _Histogram] = {}
        self.wait_seconds = _Histogram(WAIT_SECONDS)


class EngineMetrics(Collector):
    """An `ExecutionObserver` that collects metrics. Call `watch` to provide the executions for the gauges."""

    def __init__(self) -> None:
        self._series: dict[str, _WorkflowSeries] = {}
        self._live: Mapping[str, ExecutionState] | None = None

    def watch(self, live: Mapping[str, ExecutionState]) -> None:
        """Set the running executions from which the gauges are computed."""
        self._live = live

    # --- ExecutionObserver ---

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        """Update the metrics for a commit."""
        series = self._get_series(live.record.workflow)
        for row in rows:
            self._record_row(series, row)
        for note in notes:
            self._record_note(series, note)
        if change is not None and change.state in RUN_ENDED and change.ended_ms is not None:
            state = str(change.state)
            _increment(series.executions, state)
            start_ms = change.started_ms if change.started_ms is not None else live.record.created_ms
            histogram = series.run_seconds.setdefault(state, _Histogram(RUN_SECONDS))
            histogram.observe(max(0, change.ended_ms - start_ms) / MS)

    def _record_row(self, series: _WorkflowSeries, row: StepRow) -> None:
        if row.started_ms is None:
            return
        if row.state == "running":
            series.attempts += 1
            if row.ready_ms is not None:
                series.wait_seconds.observe(max(0, row.started_ms - row.ready_ms) / MS)
        elif row.state in STEP_ENDED and row.ended_ms is not None and not row.compensation:
            histogram = series.steps.get(row.state)
            if histogram is None:
                histogram = series.steps[row.state] = _Histogram(STEP_SECONDS)
            histogram.observe(max(0, row.ended_ms - row.started_ms) / MS)

    def _record_note(self, series: _WorkflowSeries, note: JournalNote) -> None:
        if note.kind == "lost":
            series.lost += 1
        elif note.kind == "failed" and note.body.get("retry_at_ms") is not None:
            _increment(series.retries, str(note.body.get("class", OTHER)))
        elif note.kind == "compensated":
            _increment(series.compensations, str(note.body.get("state", OTHER)))

    def _get_series(self, workflow: str) -> _WorkflowSeries:
        series = self._series.get(workflow)
        if series is None:
            name = workflow if len(self._series) < WORKFLOWS_MAX else OTHER
            series = self._series.setdefault(name, _WorkflowSeries())
        return series

    # --- Collector ---

    def describe(self) -> Iterable[Metric]:
        """Return no descriptions, so that metrics are computed only at scrape time."""
        return ()

    def collect(self) -> Iterable[Metric]:
        """Yield the current samples of all metrics."""
        yield from self._collect_counters()
        yield from self._collect_histograms()
        if self._live is not None:
            yield from _collect_gauges(self._live.values())

    def _collect_counters(self) -> Iterable[Metric]:
        attempts = CounterMetricFamily("coterie_engine_attempts", "Step attempts started", labels=["workflow"])
        lost = CounterMetricFamily(
            "coterie_engine_lost", "Step attempts lost when the daemon stopped", labels=["workflow"]
        )
        retries = CounterMetricFamily(
            "coterie_engine_retries", "Failed step attempts that were retried", labels=["workflow", "class"]
        )
        compensations = CounterMetricFamily(
            "coterie_engine_compensations", "Step compensations run", labels=["workflow", "state"]
        )
        finished = CounterMetricFamily("coterie_engine_executions", "Executions finished", labels=["workflow", "state"])
        for workflow, series in self._series.items():
            attempts.add_metric([workflow], series.attempts)
            lost.add_metric([workflow], series.lost)
            _add_counters(retries, workflow, series.retries)
            _add_counters(compensations, workflow, series.compensations)
            _add_counters(finished, workflow, series.executions)
        return (attempts, lost, retries, compensations, finished)

    def _collect_histograms(self) -> Iterable[Metric]:
        steps = HistogramMetricFamily(
            "coterie_engine_step_seconds", "Duration of step attempts", labels=["workflow", "state"]
        )
        waits = HistogramMetricFamily(
            "coterie_engine_queue_wait_seconds", "Time that ready steps waited for a slot", labels=["workflow"]
        )
        runs = HistogramMetricFamily(
            "coterie_engine_execution_seconds", "Duration of executions", labels=["workflow", "state"]
        )
        for workflow, series in self._series.items():
            waits.add_metric([workflow], series.wait_seconds.get_buckets(), series.wait_seconds.sum)
            _add_histograms(steps, workflow, series.steps)
            _add_histograms(runs, workflow, series.run_seconds)
        return (steps, waits, runs)


def _collect_gauges(live_executions: Iterable[ExecutionState]) -> Iterable[Metric]:
    executions: dict[str, int] = {"pending": 0, "running": 0, "paused": 0}
    running = waiting = 0
    for live in live_executions:
        _increment(executions, live.state)
        counts = live.machine.counts()
        running += counts.get("running", 0)
        waiting += counts.get("ready", 0)
    open_ = GaugeMetricFamily(
        "coterie_engine_executions_open", "Unfinished executions on this daemon, by state", labels=["state"]
    )
    for state, count in executions.items():
        open_.add_metric([state], count)
    yield open_
    yield GaugeMetricFamily("coterie_engine_steps_running", "Steps currently running", value=running)
    yield GaugeMetricFamily("coterie_engine_steps_waiting", "Steps waiting for a free slot", value=waiting)


def _increment(counts: dict[str, int], name: str) -> None:
    counts[name] = counts.get(name, 0) + 1


def _add_counters(family: CounterMetricFamily, workflow: str, counts: Mapping[str, int]) -> None:
    for label, count in counts.items():
        family.add_metric([workflow, label], count)


def _add_histograms(family: HistogramMetricFamily, workflow: str, series: Mapping[str, _Histogram]) -> None:
    for state, histogram in series.items():
        family.add_metric([workflow, state], histogram.get_buckets(), histogram.sum)
