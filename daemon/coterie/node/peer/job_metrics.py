"""Metrics for the wait time and run time of jobs on this machine, by workflow."""

from typing import Final

from prometheus_client import CollectorRegistry, Histogram

from coterie_protocols.clock.ops import Status
from coterie_protocols.effects import StartTask
from coterie_protocols.replica.queries.runs import RunQueries

WORKFLOWS_MAX: Final = 50
OTHER: Final = "other"
"""The label shared by all workflows beyond WORKFLOWS_MAX."""
WAIT_SECONDS: Final = (0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14_400.0)
RUN_SECONDS: Final = (1.0, 5.0, 15.0, 60.0, 180.0, 600.0, 1800.0, 3600.0, 21_600.0)
COMPLETED_STATUSES: Final = frozenset({"success", "failure"})
MS: Final = 1000


class JobMetrics:
    """Histograms of job wait time and duration. Worker tasks and approvals do not count as jobs."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._labeled_workflows: set[str] = set()
        wait_help = "Time from when a job became ready to its first start, for jobs started on this machine"
        self._wait_histogram = Histogram(
            "coterie_job_wait_seconds", wait_help, ["workflow"], buckets=WAIT_SECONDS, registry=registry
        )
        duration_help = "Duration of jobs that succeeded or failed on this machine"
        self._duration_histogram = Histogram(
            "coterie_job_seconds", duration_help, ["workflow"], buckets=RUN_SECONDS, registry=registry
        )

    def record_start(self, task: StartTask, runs: RunQueries, now_ms: int) -> None:
        """Record the start of a job.

        Only the first attempt counts, because a later attempt's wait time includes the previous attempts.
        """
        run = runs.get(task.run)
        if _is_job(task) and task.attempt == 1 and run is not None and task.task in run.specs:
            waited_ms = now_ms - runs.get_ready_since_ms(run, task.task)
            self._wait_histogram.labels(self._get_label(task)).observe(max(0, waited_ms) / MS)

    def record_end(self, task: StartTask, status: Status, took_s: float) -> None:
        """Record the duration of a job that finished on this machine."""
        if _is_job(task) and status in COMPLETED_STATUSES:
            self._duration_histogram.labels(self._get_label(task)).observe(took_s)

    def _get_label(self, task: StartTask) -> str:
        if len(self._labeled_workflows) < WORKFLOWS_MAX:
            self._labeled_workflows.add(task.workflow)
        return task.workflow if task.workflow in self._labeled_workflows else OTHER


def _is_job(task: StartTask) -> bool:
    return task.worker is None and not task.gate
