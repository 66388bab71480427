"""The metrics of one daemon, in the Prometheus text format.

The number of time series is bounded: no label value comes from a peer, and the number of label values from workflows is
capped. All metric names start with `coterie_`.
"""

from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.platform_collector import PlatformCollector
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from coterie.node.peer.job_metrics import JobMetrics
from coterie.node.ports.network import NetworkCounters
from coterie_protocols.clock.ops import Status

SAVE_SECONDS: Final = (0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 2.0)
"""Buckets that range from a cached write to a severely overloaded disk."""


class Metrics:
    """The metrics of one daemon. Each instance has its own registry, so that one process can run several daemons."""

    def __init__(self, version: str = "", peer: str = "") -> None:
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        PlatformCollector(registry=self._registry)
        self._create_gauge("build_info", "Always 1; labeled with version and peer ID", "version", "peer").labels(
            version, peer
        ).set(1)
        self._appended = self._create_counter("events_appended", "Events written by this machine")
        self._received = self._create_counter("events_received", "Events received from other machines and stored")
        self._events = self._create_gauge("events", "Events in the clock")
        self._pending = self._create_gauge("events_pending", "Events waiting for a missing parent")
        self._heads = self._create_gauge("heads", "Heads of the clock")
        self._members = self._create_gauge("members", "Machines in the coterie")
        self._connected = self._create_gauge("members_connected", "Machines with a live connection")
        self._claimed = self._create_counter("tasks_claimed", "Claims made by this machine")
        self._started = self._create_counter("tasks_started", "Attempts started on this machine")
        self._ended = self._create_counter("tasks_ended", "Attempts finished on this machine", "status")
        self._running = self._create_gauge("tasks_running", "Attempts running on this machine")
        self._runs = self._create_gauge("runs", "Runs in the clock", "status")
        self._worker_tasks = self._create_gauge("worker_tasks", "Worker tasks in the clock", "status")
        self._workers = self._create_gauge("workers", "Idle and busy workers on this machine")
        self._inbox = self._create_gauge("inbox_depth", "Stimuli queued for the daemon's main loop")
        self._save = Histogram(
            "coterie_save_seconds",
            "Time to make a batch of events durable",
            buckets=SAVE_SECONDS,
            registry=self._registry,
        )
        self.jobs = JobMetrics(self._registry)
        self._network = _NetworkCollector()
        self._registry.register(self._network)

    def _create_counter(self, name: str, help_text: str, *labels: str) -> Counter:
        return Counter(f"coterie_{name}", help_text, labels, registry=self._registry)

    def _create_gauge(self, name: str, help_text: str, *labels: str) -> Gauge:
        return Gauge(f"coterie_{name}", help_text, labels, registry=self._registry)

    def count_appended_events(self, count: int = 1) -> None:
        """Count events that this peer wrote."""
        self._appended.inc(count)

    def count_received_events(self, count: int = 1) -> None:
        """Count events that were received from other peers and stored."""
        self._received.inc(count)

    @contextmanager
    def time_save(self) -> Generator[None]:
        """Time a commit, whether or not it succeeds."""
        with self._save.time():
            yield

    def record_claim(self) -> None:
        """Count a claim made by this peer."""
        self._claimed.inc()

    def record_task_start(self) -> None:
        """Count the start of an attempt. A call to `record_task_end` must follow."""
        self._started.inc()
        self._running.inc()

    def record_task_end(self, status: Status) -> None:
        """Count the end of an attempt that started on this machine."""
        self._ended.labels(status).inc()
        self._running.dec()

    def set_clock_stats(self, events: int, pending: int, heads: int) -> None:
        self._events.set(events)
        self._pending.set(pending)
        self._heads.set(heads)

    def set_peer_counts(self, members: int, connected: int) -> None:
        self._members.set(members)
        self._connected.set(connected)

    def set_run_counts(self, by_status: Mapping[str, int]) -> None:
        """Set the number of runs for each status."""
        for status, count in by_status.items():
            self._runs.labels(status).set(count)

    def set_worker_counts(self, count: int, tasks: Mapping[str, int]) -> None:
        """Set the number of local workers, and the number of worker tasks for each status."""
        self._workers.set(count)
        for status, number in tasks.items():
            self._worker_tasks.labels(status).set(number)

    def set_inbox_depth(self, depth: int) -> None:
        self._inbox.set(depth)

    def set_network_counters(self, counters: NetworkCounters) -> None:
        """Set the network's cumulative counters."""
        self._network.counters = counters

    def register(self, collector: Collector) -> None:
        """Add another collector to the registry."""
        self._registry.register(collector)

    def render(self) -> bytes:
        """Return all metrics in the Prometheus text format."""
        return generate_latest(self._registry)


class _NetworkCollector(Collector):
    """A collector for the counters that the network maintains."""

    def __init__(self) -> None:
        self.counters: NetworkCounters | None = None

    def describe(self) -> Iterable[Metric]:
        """Return nothing, so that registering the collector does not compute the metrics."""
        return ()

    def collect(self) -> Iterable[Metric]:
        """Yield the counters that were last set."""
        counters = self.counters
        if counters is None:
            return
        frames = {"in": counters.frames_in, "out": counters.frames_out}
        yield _build_counter_family("frames", "Frames on streams", "direction", frames)
        frame_bytes = {"in": counters.frame_bytes_in, "out": counters.frame_bytes_out}
        yield _build_counter_family("frame_bytes", "Bytes in frames", "direction", frame_bytes)
        gossip = {"in": counters.gossip_in, "out": counters.gossip_out}
        yield _build_counter_family("gossip_messages", "Announcements by gossip", "direction", gossip)
        fetch_bytes = {"in": counters.fetch_bytes_in, "out": counters.fetch_bytes_out}
        yield _build_counter_family("fetch_bytes", "Bytes of blobs and logs", "direction", fetch_bytes)
        yield _build_counter_family(
            "dials", "Attempts to reach a peer", "result", {"all": counters.dials, "failed": counters.dial_failures}
        )
        yield _build_counter_family("dropped", "Items dropped by the network layer", "reason", counters.dropped)
        attempts = CounterMetricFamily(
            "coterie_bootstrap_attempts", "Attempts to reach a peer during a peer search", labels=("method", "result")
        )
        for labels, count in sorted(counters.bootstrap_attempts.items()):
            attempts.add_metric(labels, count)
        yield attempts


def _build_counter_family(name: str, help_text: str, label: str, values: Mapping[str, int]) -> Metric:
    family = CounterMetricFamily(f"coterie_{name}", help_text, labels=(label,))
    for key, value in sorted(values.items()):
        family.add_metric((key,), value)
    return family
