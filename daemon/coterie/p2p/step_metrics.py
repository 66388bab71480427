"""`WorkflowMetrics`: durations and retries that a program measures, in the format of Prometheus."""

from collections.abc import Generator
from contextlib import contextmanager
from time import perf_counter
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest

from coterie.engine.service.prometheus import STEP_SECONDS

_LABELS: Final = ("step", "workflow")


class WorkflowMetrics:
    """Measures steps. `registry` can be served by `prometheus_client`; `str(metrics)` is what it would serve.

    Numbers may stand before or after the workflow's id, or be named.
    """

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self._seconds = Histogram(
            "workflow_step_seconds", "Durations of steps", _LABELS, buckets=STEP_SECONDS, registry=self.registry
        )
        self._retries = Counter("workflow_step_retries", "Tries after the first", _LABELS, registry=self.registry)
        self._efficiency = Gauge(
            "workflow_parallel_efficiency", "Work done, by the time that it took", _LABELS[1:], registry=self.registry
        )

    @contextmanager
    def measure_execution(self, step_id: str, workflow_id: str = "") -> Generator[None]:
        """Measures how long the block takes, also where it fails."""
        began = perf_counter()
        try:
            yield
        finally:
            self.record_step_duration(step_id, workflow_id, perf_counter() - began)

    def record_step_duration(
        self, step_id: str, *given: str | float, workflow_id: str = "", duration: float = 0.0
    ) -> None:
        """Records that a step took so many seconds."""
        workflow, seconds = _sorted(given, workflow_id, duration)
        self._seconds.labels(step_id, workflow).observe(seconds)

    def record_retry_attempt(self, step_id: str, *given: str | float, workflow_id: str = "", attempt: int = 1) -> None:
        """Records another try of a step; the number of the try is not kept."""
        workflow, _ = _sorted(given, workflow_id, attempt)
        self._retries.labels(step_id, workflow).inc()

    def record_parallel_efficiency(self, *given: str | float, workflow_id: str = "", efficiency: float = 0.0) -> None:
        """Records how well a workflow used what it ran on, 1.0 being one worker's full time."""
        workflow, share = _sorted(given, workflow_id, efficiency)
        self._efficiency.labels(workflow).set(share)

    def __str__(self) -> str:
        return generate_latest(self.registry).decode()


def _sorted(given: tuple[str | float, ...], workflow: str, number: float) -> tuple[str, float]:
    """The workflow's id and the number, in whatever order they came."""
    for each in given:
        if isinstance(each, str):
            workflow = each
        else:
            number = each
    return workflow, float(number)
