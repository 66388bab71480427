"""The routes for `coterie network status` and `coterie bootstrap`: peer discovery and reachability."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api.answers import answers, json_answer, use
from coterie.cluster.interface import Daemon
from coterie.network.bootstrap.search import Outcome, Try
from coterie.network.report import NetworkReport
from coterie.network.verdict import Verdict, judge
from coterie.system.wall_clock import rfc3339


class Reporting(Protocol):
    """A network that reports its state."""

    def report(self) -> NetworkReport:
        """Return the current state of all network components."""
        ...


@dataclass(frozen=True, slots=True)
class NetworkView:
    """The overall `verdict` on connectivity, the detailed `report`, and the number of other members (`others`)."""

    verdict: Verdict
    report: NetworkReport
    others: int
    schema: Literal["coterie.network/1"] = "coterie.network/1"


def network_routes(daemon: Daemon, reporter: Reporting) -> APIRouter:
    """Create the route /v1/network."""
    router = APIRouter()

    @router.get("/v1/network", **answers(NetworkView))
    async def network() -> Response:
        """Report whether and how other peers can reach this one, and suggest fixes if they cannot."""
        report, others = reporter.report(), len(daemon.members()) - 1
        return json_answer(NetworkView(judge(report, others), report, others))

    use(network)
    return router


class Searching(Protocol):
    """The network component that discovers peers."""

    def tries(self) -> Sequence[Try]:
        """Return the recent discovery attempts, oldest first."""
        ...

    async def look_for_peers(self) -> Sequence[Try]:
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


def bootstrap_routes(discovery: Searching) -> APIRouter:
    """Create the routes at /v1/bootstrap."""
    router = APIRouter()

    @router.get("/v1/bootstrap", **answers(TriesView))
    async def history() -> Response:
        """List the recent attempts to discover peers."""
        return json_answer(_view(discovery.tries()))

    @router.post("/v1/bootstrap", **answers(TriesView))
    async def run() -> Response:
        """Search for missing peers for up to 30 seconds, and return the attempts."""
        return json_answer(_view(await discovery.look_for_peers()))

    use(history, run)
    return router


def _view(attempts: Iterable[Try]) -> TriesView:
    return TriesView(
        tuple(
            TryView(
                at=rfc3339(attempt.at_ms),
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
