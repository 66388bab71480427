"""The routes for `coterie network status` and `coterie bootstrap`: peer discovery and reachability."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

from coterie.api.routing import DASHBOARD, Routes
from coterie.cluster.health_checks import list_other_members
from coterie.cluster.interface import Daemon
from coterie.node.network.bootstrap.search import BootstrapAttempt, Outcome
from coterie.node.network.report import NetworkReport
from coterie.node.network.verdict import Verdict, build_verdict
from coterie.system.wall_clock import format_rfc3339


class NetworkReporter(Protocol):
    """A network that reports its state."""

    def report(self) -> NetworkReport:
        """Return the current state of all network components."""
        ...

    async def recheck(self) -> None:
        """Measure the round-trip time to each machine, and repeat a failed reachability test. Wait only briefly."""
        ...


@dataclass(frozen=True, slots=True)
class NetworkView:
    """The overall `verdict` on connectivity, the detailed `report`, and the number of other members (`others`).

    While this machine `is_joining`, the members are those that its invitation names.
    """

    verdict: Verdict
    report: NetworkReport
    others: int
    is_joining: bool = False
    schema: Literal["coterie.network/1"] = "coterie.network/1"


def build_network_view(daemon: Daemon, reporter: NetworkReporter) -> NetworkView:
    """Describe the network of a member."""
    report, members = reporter.report(), daemon.list_members()
    local_peer = next((member.peer for member in members if member.state == "self"), "")
    others = list_other_members(members)
    return NetworkView(build_verdict(report, others, local_peer), report, len(others))


def add_network_routes(routes: Routes, build_view: Callable[[], NetworkView], reporter: NetworkReporter) -> None:
    @routes.get("/v1/network", DASHBOARD)
    async def network(recheck: bool = False) -> NetworkView:
        """Report whether and how other machines can reach this one, and suggest fixes if they cannot.

        With `recheck`, first measure the round-trip times and repeat a failed test, which takes up to two seconds.
        """
        if recheck:
            await reporter.recheck()
        return build_view()


class PeerDiscovery(Protocol):
    """The network component that discovers peers."""

    def tries(self) -> Sequence[BootstrapAttempt]:
        """Return the recent discovery attempts, oldest first."""
        ...

    async def discover_peers(self) -> Sequence[BootstrapAttempt]:
        """Search for missing peers with every discovery method, and return the attempts."""
        ...


@dataclass(frozen=True, slots=True)
class TryView:
    """A discovery attempt: one dialed address, or a method that found no address. `at` is an RFC 3339 time."""

    at: str
    method: str
    peer: str | None
    address: str | None
    outcome: Outcome
    reason: str
    duration_s: float


@dataclass(frozen=True, slots=True)
class TriesView:
    """Discovery attempts, oldest first."""

    tries: tuple[TryView, ...]
    schema: Literal["coterie.bootstrap/1"] = "coterie.bootstrap/1"


def add_bootstrap_routes(routes: Routes, discovery: PeerDiscovery) -> None:
    @routes.get("/v1/bootstrap")
    async def history() -> TriesView:
        """List the recent attempts to discover peers."""
        return _build_attempts_view(discovery.tries())

    @routes.post("/v1/bootstrap")
    async def run() -> TriesView:
        """Search for missing peers for up to 30 seconds, and return the attempts."""
        return _build_attempts_view(await discovery.discover_peers())


def _build_attempts_view(attempts: Iterable[BootstrapAttempt]) -> TriesView:
    return TriesView(
        tuple(
            TryView(
                at=format_rfc3339(attempt.at_ms),
                method=attempt.method,
                peer=attempt.peer or None,
                address=attempt.address or None,
                outcome=attempt.outcome,
                reason=attempt.reason,
                duration_s=round(attempt.duration_s, 3),
            )
            for attempt in attempts
        )
    )
