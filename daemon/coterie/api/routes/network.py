"""The routes of `coterie network status` and `coterie bootstrap`: how peers find and reach each other."""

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
    """A network that tells how it is."""

    def report(self) -> NetworkReport:
        """All its parts, now."""
        ...


@dataclass(frozen=True, slots=True)
class NetworkView:
    """The conclusion, the findings, and how many members there are beside this peer."""

    verdict: Verdict
    report: NetworkReport
    others: int
    schema: Literal["coterie.network/1"] = "coterie.network/1"


def network_routes(daemon: Daemon, reporting: Reporting) -> APIRouter:
    """The one at /v1/network."""
    router = APIRouter()

    @router.get("/v1/network", **answers(NetworkView))
    async def network() -> Response:
        """Tells whether others can reach this peer, how, through whom, and what to do if they cannot."""
        report, others = reporting.report(), len(daemon.members()) - 1
        return json_answer(NetworkView(judge(report, others), report, others))

    use(network)
    return router


class Searching(Protocol):
    """The part of a network that looks for peers."""

    def tries(self) -> Sequence[Try]:
        """The latest attempts, oldest first."""
        ...

    async def look_for_peers(self) -> Sequence[Try]:
        """Tries every way to find those that are missing, and returns what was tried."""
        ...


@dataclass(frozen=True, slots=True)
class TryView:
    """One address that was dialled, or a method that had none. `at` is RFC 3339."""

    at: str
    method: str
    peer: str | None
    address: str | None
    outcome: Outcome
    reason: str
    duration_s: float


@dataclass(frozen=True, slots=True)
class TriesView:
    """Oldest first."""

    tries: tuple[TryView, ...]
    schema: Literal["coterie.bootstrap/1"] = "coterie.bootstrap/1"


def bootstrap_routes(searching: Searching) -> APIRouter:
    """The routes at /v1/bootstrap."""
    router = APIRouter()

    @router.get("/v1/bootstrap", **answers(TriesView))
    async def history() -> Response:
        """The latest attempts to find peers."""
        return json_answer(_view(searching.tries()))

    @router.post("/v1/bootstrap", **answers(TriesView))
    async def run() -> Response:
        """Looks for peers that are missing, half a minute at most, and tells what was tried."""
        return json_answer(_view(await searching.look_for_peers()))

    use(history, run)
    return router


def _view(tries: Iterable[Try]) -> TriesView:
    return TriesView(
        tuple(
            TryView(
                at=rfc3339(each.at_ms),
                method=each.method,
                peer=each.peer or None,
                address=each.address or None,
                outcome=each.outcome,
                reason=each.reason,
                duration_s=round(each.duration_s, 3),
            )
            for each in tries
        )
    )
