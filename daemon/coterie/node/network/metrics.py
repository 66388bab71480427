"""The metrics of the network."""

from collections.abc import Callable, Iterable
from typing import get_args

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from coterie.node.network.report import NetworkReport
from coterie.node.network.verdict import Reach, classify_reach


class ReachabilityMetrics(Collector):
    """Metrics on whether other peers can reach this peer. Alert on these metrics to detect router changes."""

    def __init__(self, report: Callable[[], NetworkReport]) -> None:
        self._report = report

    def describe(self) -> Iterable[Metric]:
        """Return nothing, so that registering the collector does not compute the metrics."""
        return ()

    def collect(self) -> Iterable[Metric]:
        report = self._report()
        current, mapping = classify_reach(report), report.mapping
        reach = GaugeMetricFamily(
            "coterie_reach", "Reachability of this machine: 1 for the current level", labels=("reach",)
        )
        for level in get_args(Reach):
            reach.add_metric((level,), level == current)
        yield reach
        forwarded = mapping is not None and mapping.external is not None
        yield GaugeMetricFamily(
            "coterie_port_forwarded", "Whether the router forwards this machine's port", value=forwarded
        )
        relays = len(report.relay.relays) if report.relay else 0
        yield GaugeMetricFamily("coterie_relays", "Peers that relay connections to this machine", value=relays)
