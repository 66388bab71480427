"""`WorkflowMetrics`: step durations and retries recorded by a program, in Prometheus format."""

from collections.abc import Generator
from contextlib import contextmanager
from time import perf_counter
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest

from coterie.engine.service.prometheus import STEP_SECONDS

_LABELS: Final = ("step", "workflow")


class WorkflowMetrics:
    """Step metrics. Serve `registry` with `prometheus_client`, or use `str(metrics)` for the exposition text.

    The numeric argument of each method can come before or after the workflow ID, or be passed by keyword.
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

    @contextmanager
    def measure_execution(self, step_id: str, workflow_id: str = "") -> Generator[None]:
        """Record the duration of the block, even if it raises an exception."""
        start_time = perf_counter()
        try:
            yield
        finally:
            self.record_step_duration(step_id, workflow_id, perf_counter() - start_time)

    def record_step_duration(
        self, step_id: str, *given: str | float, workflow_id: str = "", duration: float = 0.0
    ) -> None:
        """Record a step's duration in seconds."""
        workflow, seconds = _parse_arguments(given, workflow_id, duration)
        self._seconds.labels(step_id, workflow).observe(seconds)

    def record_retry_attempt(self, step_id: str, *given: str | float, workflow_id: str = "", attempt: int = 1) -> None:
        """Count a retry of a step. The attempt number is ignored."""
        workflow, _ = _parse_arguments(given, workflow_id, attempt)
        self._retries.labels(step_id, workflow).inc()

    def record_parallel_efficiency(self, *given: str | float, workflow_id: str = "", efficiency: float = 0.0) -> None:
        """Record a workflow's parallel efficiency, where 1.0 equals one fully used worker."""
        workflow, share = _parse_arguments(given, workflow_id, efficiency)
        self._efficiency.labels(workflow).set(share)

    def __str__(self) -> str:
        return generate_latest(self.registry).decode()


def _parse_arguments(args: tuple[str | float, ...], workflow: str, number: float) -> tuple[str, float]:
    """Return the workflow ID and the number from positional arguments in either order."""
    for arg in args:
        if isinstance(arg, str):
            workflow = arg
        else:
            number = arg
    return workflow, float(number)
