"""Measures what alerts are made of: waiting jobs, missing machines, what scheduled workflows did, room on disks.

What is this machine's own can be summed up over all machines; what the clock says is the same on each, and `max` is the
way to read it. The help of each metric tells which of the two it is.
"""

import shutil
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from coterie.retention.inventory import Inventory
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.approval import gate_of
from coterie_protocols.scheduling.cron import last_times
from coterie_protocols.scheduling.registrations import Registration
from coterie_protocols.scheduling.run import Run

WORKFLOWS_MAX: Final = 50
"""Each scheduled workflow has series of its own; more than so many are left out."""
DUE_MAX: Final = 10
MS: Final = 1000


class CoterieMetrics(Collector):
    """Computes them from the replica when somebody asks."""

    def __init__(self, replica: Replica, data_dir: Path, wall_ms: Callable[[], int]) -> None:
        self._replica = replica
        self._data_dir = data_dir
        self._wall_ms = wall_ms

    def describe(self) -> Iterable[Metric]:
        """Nothing: the metrics are computed when somebody asks."""
        return ()

    def collect(self) -> Iterable[Metric]:
        """The metrics as they are now."""
        yield from self._machine()
        yield from self._queue()
        yield from self._schedules()

    def _machine(self) -> Iterable[Metric]:
        local, disk = self._replica.local, shutil.disk_usage(self._data_dir)
        free = local.free_slots
        yield _gauge("slots", "Jobs that this machine runs at a time", free + len(local.jobs))
        yield _gauge("slots_free", "How many more it would take on now", free)
        draining = int(local.is_drain_requested)
        yield _gauge("draining", "1 while this machine takes nothing new, by `coterie peer drain`", draining)
        yield _gauge("disk_size_bytes", "Size of the disk with this machine's data", disk.total)
        yield _gauge("disk_free_bytes", "Free space there", disk.free)
        log = self._replica.log
        yield _gauge("clock_bytes", "Size of the events in this machine's clock", log.size_bytes)
        yield _gauge("runs_since_seconds", "Unix time of the oldest runs in the clock; 0 for all", log.horizon_ms / MS)

    def _queue(self) -> Iterable[Metric]:
        runs, members = self._replica.runs, self._replica.members
        since = [at for run in runs.workflow_runs if not runs.has_ended(run) for at in self._ready_since(run)]
        oldest_s = max(0, self._wall_ms() - min(since)) / MS if since else 0
        yield _gauge("jobs_queued", "Jobs that could begin at once, by the clock: the same on each machine", len(since))
        yield _gauge("jobs_queued_oldest_seconds", "Time for which the first of them has waited", oldest_s)
        silent = sum(members.status(peer).is_missing for peer in members if peer != self._replica.me)
        yield _gauge("members_missing", "Members that fell silent, and did not say that they leave", silent)

    def _ready_since(self, run: Run) -> Iterable[int]:
        """Since when each queued job of a run could have begun, in Unix milliseconds."""
        for task in run.specs:
            view = self._replica.runs.task(run, task)
            is_open = view.status is None and view.ready and view.standing.phase != "claimed"
            has_turn = not self._replica.runs.concurrency_wait(run, view.spec)
            if is_open and has_turn and gate_of(view.spec) is None:
                yield self._replica.runs.ready_since_ms(run, task)

    def _schedules(self) -> Iterable[Metric]:
        success = GaugeMetricFamily(
            "coterie_schedule_last_success_timestamp_seconds",
            "Submission of the last run of a scheduled workflow that succeeded; before the first, its registration",
            labels=("workflow",),
        )
        due = GaugeMetricFamily(
            "coterie_schedule_due_since_success",
            f"How often it was due since then, at most {DUE_MAX} for each schedule",
            labels=("workflow",),
        )
        scheduled = (each for each in self._replica.coterie.registrations.values() if each.op.schedules)
        for each in islice(scheduled, WORKFLOWS_MAX):
            at_ms, now_ms = self._last_success_ms(each), self._wall_ms()
            times = [last_times(cron, zone, at_ms, now_ms, DUE_MAX) for cron, zone in each.op.schedules]
            success.add_metric((each.op.name,), at_ms / MS)
            due.add_metric((each.op.name,), sum(map(len, times)))
        yield from (success, due)

    def _last_success_ms(self, registration: Registration) -> int:
        runs = reversed(self._replica.runs.for_workflow(registration.op.name))
        good = (run.submission for run in runs if self._replica.runs.status(run) == "success")
        return next((each.header.time_ms for each in good if each), registration.header.time_ms)


class DiskMetrics(Collector):
    """Tells the size of runs' files, as it was when `inventory` last looked."""

    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory

    def describe(self) -> Iterable[Metric]:
        """Nothing: the metrics are computed when somebody asks."""
        return ()

    def collect(self) -> Iterable[Metric]:
        """The sizes."""
        what = "Room that logs, artifacts, source trees and caches take on this machine"
        yield GaugeMetricFamily("coterie_files_bytes", what, value=self._inventory.kept_bytes)


def _gauge(name: str, what: str, value: float) -> Metric:
    return GaugeMetricFamily(f"coterie_{name}", what, value=value)
