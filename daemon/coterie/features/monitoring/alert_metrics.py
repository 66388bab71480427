"""Metrics for alerting: queued jobs, missing members, scheduled workflows and disk space.

Per-machine metrics can be summed across machines. Metrics derived from the clock are the same on every machine and
should be aggregated with `max`. The help text of each metric indicates which kind it is.
"""

import shutil
from collections.abc import Callable, Iterable, Sized
from itertools import islice
from pathlib import Path
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from coterie.cluster.retention.inventory import Inventory
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.triggers.cron import find_last_times
from coterie_protocols.scheduling.triggers.registrations import Registration

WORKFLOWS_MAX: Final = 50
"""The maximum number of scheduled workflows that are exported, since each has its own time series."""
DUE_MAX: Final = 10
MS: Final = 1000


class AlertMetrics(Collector):
    """A collector that computes its metrics from the replica on each scrape."""

    def __init__(
        self,
        replica: ReplicaQueries,
        data_dir: Path,
        wall_ms: Callable[[], int],
        find_outages: Callable[[], Sized] = tuple,
    ) -> None:
        self._replica = replica
        self._find_outages = find_outages
        self._data_dir = data_dir
        self._wall_ms = wall_ms

    def describe(self) -> Iterable[Metric]:
        """Return nothing, so that registering the collector does not compute the metrics."""
        return ()

    def collect(self) -> Iterable[Metric]:
        yield from self._collect_machine()
        yield from self._collect_queue()
        yield from self._collect_schedules()
        help_text = "Number of added repositories that cannot be polled or reported; the same on every machine"
        yield _build_gauge("repositories_failing", help_text, len(self._find_outages()))

    def _collect_machine(self) -> Iterable[Metric]:
        local, disk = self._replica.local, shutil.disk_usage(self._data_dir)
        free = local.free_slots
        yield _build_gauge("slots", "Number of jobs that this machine can run concurrently", free + len(local.jobs))
        yield _build_gauge("slots_free", "Number of additional jobs that this machine would accept now", free)
        draining = int(local.is_drain_requested)
        yield _build_gauge("draining", "1 while this machine is draining because of `coterie peer drain`", draining)
        yield _build_gauge("disk_size_bytes", "Size of the disk that holds this machine's data directory", disk.total)
        yield _build_gauge(
            "disk_free_bytes", "Free space on the disk that holds this machine's data directory", disk.free
        )
        log = self._replica.log
        yield _build_gauge("clock_bytes", "Size of the events in this machine's clock", log.size_bytes)
        yield _build_gauge(
            "runs_since_seconds",
            "Unix time of the pruning horizon of this machine's clock; 0 if nothing is pruned",
            log.horizon_ms / MS,
        )

    def _collect_queue(self) -> Iterable[Metric]:
        runs, members = self._replica.runs, self._replica.members
        ready_times = [
            ready_ms
            for run in runs.workflow_runs
            if not runs.has_ended(run)
            for ready_ms in self._iter_ready_times(run)
        ]
        oldest_s = max(0, self._wall_ms() - min(ready_times)) / MS if ready_times else 0
        yield _build_gauge(
            "jobs_queued", "Number of jobs that are ready to start; the same on every machine", len(ready_times)
        )
        yield _build_gauge("jobs_queued_oldest_seconds", "Time that the oldest queued job has been waiting", oldest_s)
        others = (peer for peer in members if peer != self._replica.me and not members.is_temporary(peer))
        missing = sum(members.get_status(peer).is_missing for peer in others)
        yield _build_gauge("members_missing", "Number of machines that went offline without announcing it", missing)

    def _iter_ready_times(self, run: Run) -> Iterable[int]:
        """Yield the time at which each queued job of a run became ready to start, in Unix milliseconds."""
        for task in run.specs:
            view = self._replica.runs.get_task(run, task)
            is_open = view.status is None and view.ready and view.state.phase != "claimed"
            is_unblocked = not self._replica.runs.get_concurrency_wait(run, view.spec)
            if is_open and is_unblocked and get_gate(view.spec) is None and not self._replica.runs.is_spare(run, task):
                yield self._replica.runs.get_ready_since_ms(run, task)

    def _collect_schedules(self) -> Iterable[Metric]:
        success = GaugeMetricFamily(
            "coterie_schedule_last_success_timestamp_seconds",
            "Submission time of a scheduled workflow's last successful run, or its registration time if none",
            labels=("workflow",),
        )
        due = GaugeMetricFamily(
            "coterie_schedule_due_since_success",
            f"Number of times the workflow was due since its last success, at most {DUE_MAX} per schedule",
            labels=("workflow",),
        )
        scheduled = (
            registration for registration in self._replica.coterie.registrations.values() if registration.op.schedules
        )
        for registration in islice(scheduled, WORKFLOWS_MAX):
            at_ms, now_ms = self._find_last_success_ms(registration), self._wall_ms()
            times = [find_last_times(cron, zone, at_ms, now_ms, DUE_MAX) for cron, zone in registration.op.schedules]
            success.add_metric((registration.op.name,), at_ms / MS)
            due.add_metric((registration.op.name,), sum(map(len, times)))
        yield from (success, due)

    def _find_last_success_ms(self, registration: Registration) -> int:
        runs = reversed(self._replica.runs.find_by_workflow(registration.op.name))
        successful = (run.submission for run in runs if self._replica.runs.get_status(run) == "success")
        return next((submission.header.time_ms for submission in successful if submission), registration.header.time_ms)


class DiskMetrics(Collector):
    """A collector for the size of run files, as of the last scan by `inventory`."""

    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory

    def describe(self) -> Iterable[Metric]:
        """Return nothing, so that registering the collector does not compute the metrics."""
        return ()

    def collect(self) -> Iterable[Metric]:
        help_text = "Disk space used by logs, artifacts, source trees and caches on this machine"
        yield GaugeMetricFamily("coterie_files_bytes", help_text, value=self._inventory.stored_bytes)


def _build_gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"coterie_{name}", help_text, value=value)
