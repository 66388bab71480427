"""`WorkflowMetrics`: step durations and retries recorded by a program, in Prometheus format."""

from collections.abc import Callable
from contextlib import ContextDecorator
from time import perf_counter
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest

from coterie.engine.service.prometheus import STEP_SECONDS
from coterie.p2p.awaitables import Completed

_LABELS: Final = ("step", "workflow")


class WorkflowMetrics:
    """Step metrics. Serve `registry` with `prometheus_client`, or use `str(metrics)` for the exposition text.

    The `record_` methods take effect immediately, and may be awaited.
    """

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self._seconds = Histogram(
            "workflow_step_seconds", "Step duration", _LABELS, buckets=STEP_SECONDS, registry=self.registry
        )
        self._retries = Counter("workflow_step_retries", "Number of step retries", _LABELS, registry=self.registry)
        self._efficiency = Gauge(
            "workflow_parallel_efficiency", "Ratio of work time to elapsed time", _LABELS[1:], registry=self.registry
        )
        self._batch_size = Gauge(
            "workflow_batch_size", "Number of steps in the latest batch", _LABELS[1:], registry=self.registry
        )

    def measure_execution(self, step_id: str, workflow_id: str = "") -> "Stopwatch":
        """Record the duration of an `async with` or `with` block, even if it raises an exception."""
        return Stopwatch(self._seconds.labels(step_id, workflow_id).observe)

    def record_step_duration(
        self, step_id: str, *given: str | float, workflow_id: str = "", duration: float = 0.0
    ) -> Completed:
        """Record a step's duration in seconds: `record_step_duration(step_id, workflow_id, duration)`."""
        for argument in given:
            if isinstance(argument, str):
                workflow_id = argument
            else:
                duration = argument
        self._seconds.labels(step_id, workflow_id).observe(duration)
        return Completed()

    def record_retry_attempt(
        self, step_id: str, *given: object, attempt: int = 1, error: object = None, workflow_id: str = ""
    ) -> Completed:
        """Count a retry of a step: `record_retry_attempt(step_id, attempt, error)`.

        `attempt` and `error` do not become labels, because each new value would create a time series. A string before
        the attempt number is the workflow ID.
        """
        if given and isinstance(given[0], str):
            workflow_id = given[0]
        self._retries.labels(step_id, workflow_id).inc()
        return Completed()

    def record_parallel_efficiency(
        self,
        *given: str | float,
        batch_size: float | None = None,
        actual_duration: float | None = None,
        sequential_estimate: float | None = None,
        workflow_id: str = "",
        efficiency: float = 0.0,
    ) -> Completed:
        """Record a batch's speedup: `record_parallel_efficiency(batch_size, actual_duration, sequential_estimate)`.

        The efficiency is `sequential_estimate / actual_duration`, so 1.0 equals one fully used worker. A single number
        is the efficiency itself, and a string is the workflow ID.
        """
        workflow_id = next((argument for argument in given if isinstance(argument, str)), workflow_id)
        numbers = [argument for argument in given if not isinstance(argument, str)]
        numbers += [number for number in (batch_size, actual_duration, sequential_estimate) if number is not None]
        match numbers:
            case [size, actual_s, sequential_s]:
                self._batch_size.labels(workflow_id).set(size)
                efficiency = sequential_s / actual_s if actual_s > 0 else 0.0
            case [ratio] if given:
                efficiency = ratio
            case [_, *_]:
                raise TypeError("record_parallel_efficiency needs batch_size, actual_duration and sequential_estimate")
        self._efficiency.labels(workflow_id).set(efficiency)
        return Completed()

    def __str__(self) -> str:
        return generate_latest(self.registry).decode()


class Stopwatch(ContextDecorator):
    """A synchronous and asynchronous context manager that passes the duration of its block to `record`."""

    def __init__(self, record: Callable[[float], None]) -> None:
        self._record = record
        self._start_time = 0.0

    def _recreate_cm(self) -> "Stopwatch":
        """Give each call of a decorated function its own start time."""
        return Stopwatch(self._record)

    def __enter__(self) -> None:
        self._start_time = perf_counter()

    def __exit__(self, *_: object) -> None:
        self._record(perf_counter() - self._start_time)

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()
