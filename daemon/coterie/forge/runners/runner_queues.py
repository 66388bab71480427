"""The part of the daemon that lends machines to queues of other services: one member listens to each queue."""

import os
from collections.abc import Generator, Mapping, Sequence
from functools import partial

import httpx
import structlog
import trio
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from coterie.cluster.runs.submitting import Submitter
from coterie.cluster.singleton_tasks import Duties, holder_of
from coterie.cluster.triggers.polling_views import RunnerQueueView
from coterie.forge.api import http_client
from coterie.forge.runners.cluster_provisioner import ClockMachines
from coterie.forge.runners.lending import Lending
from coterie.forge.runners.places import LentRunners
from coterie.peer.peer import Peer
from coterie_protocols.errors import NotAllowed, UserError

DUTY = "github-runners/"
REFUSED_S = 60.0
"""The pause after a queue that cannot be listened to from here: another member may do it meanwhile."""

NO_ROOM = "no member that is here has the runner program, and a policy and slots for it: see `runner_dir`"

log = structlog.get_logger(__name__)


class RunnerQueues(Collector):
    """Lends the runners that the settings of this machine name, together with the members that have the same."""

    def __init__(
        self,
        queues: Sequence[LentRunners],
        peer: Peer,
        submitter: Submitter,
        duties: Duties,
        name: str,
        environment: Mapping[str, str] = os.environ,
    ) -> None:
        self._peer = peer
        self._duties = duties
        self._lendings: dict[str, Lending] = {}
        for lent in queues:
            mark = lent.mark(peer.replica.coterie.id, environment)
            machines_for = partial(ClockMachines, peer, submitter, mark)
            self._lendings[mark] = Lending(lent, machines_for, mark, name, environment)

    async def run(self) -> None:
        """Works until cancelled."""
        async with trio.open_nursery() as nursery:
            for mark, lending in self._lendings.items():
                nursery.start_soon(self._lend, mark, lending)

    async def _lend(self, mark: str, lending: Lending) -> None:
        while True:
            try:
                async with http_client() as http:
                    await self._check(lending, http)
                    async with self._duties.hold(DUTY + mark):
                        await lending.run(http)
            except UserError as error:
                if lending.problem != error.message:
                    log.warning("no runners are lent", owner=lending.lent.owner, reason=error.message, hint=error.hint)
                lending.problem = error.message
                await trio.sleep(REFUSED_S)

    async def _check(self, lending: Lending, http: httpx.AsyncClient) -> None:
        """Raises UserError where this machine could not do what the duty asks for: then it is for others."""
        await lending.token(http)
        replica = self._peer.replica
        if not replica.local.may("submit"):
            raise NotAllowed("this peer may not submit runners", "ask an admin for an invitation with the role submit")

    def views(self) -> tuple[RunnerQueueView, ...]:
        """The queues as users see them."""
        return tuple(self._view(mark, lending) for mark, lending in self._lendings.items())

    def _view(self, mark: str, lending: Lending) -> RunnerQueueView:
        report = lending.report()
        listener = holder_of(DUTY + mark, self._peer.replica.runs) or ""
        place, label = str(lending.place), lending.lent.label
        if report is None:
            return RunnerQueueView(place, label, listener, problem=lending.problem)
        return RunnerQueueView(
            place=place,
            label=label,
            listener=listener,
            is_here=True,
            silent_s=round(report.silent_s, 1),
            jobs=report.demand,
            capacity=report.capacity,
            waiting=report.waiting,
            running=report.running,
            problem=report.problem or ("" if report.capacity else NO_ROOM),
            is_unread=report.is_unread,
        )

    def collect(self) -> Generator[Metric]:
        """The metrics of the queues that this machine listens to."""
        reports = [(str(each.place), each.lent.label, each.report()) for each in self._lendings.values()]
        silent = GaugeMetricFamily(
            "coterie_github_queue_silent_seconds", "Time since the queue answered", labels=("place", "label")
        )
        jobs = GaugeMetricFamily("coterie_github_queue_jobs", "Jobs that wait or run", labels=("place", "label"))
        for place, label, report in reports:
            if report is not None:
                silent.add_metric((place, label), report.silent_s)
                jobs.add_metric((place, label), report.demand)
        yield from (silent, jobs)
