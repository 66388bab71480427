"""The daemon component that provides self-hosted runners to forges. One member listens to each job queue."""

import os
from collections.abc import Generator, Mapping, Sequence
from functools import partial

import httpx
import structlog
import trio
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from coterie.cluster.runs.submission import Submitter
from coterie.cluster.singleton_tasks import SingletonTasks, find_holder
from coterie.cluster.triggers.polling_views import RunnerQueueView
from coterie.features.runners.cluster_provisioner import ClusterProvisioner
from coterie.features.runners.provider import RunnerProvider
from coterie.features.runners.scopes import RunnerConfig
from coterie.forge.client.api import http_client
from coterie.forge.credentials.app_key import AppKey
from coterie.node.interface import Node
from coterie.system.error_boundaries import contain_errors
from coterie_protocols.errors import MISSING_ROLE_HINT, NotAllowed, UserError

SINGLETON_PREFIX = "github-runners/"
RETRY_DELAY_S = 60.0
"""The delay after this machine fails to listen to a queue. Another member can take over in the meantime."""

NO_CAPACITY_MESSAGE = (
    "no online machine can host a runner: a host needs the runner program (see `runner_dir`), slots, and a policy that "
    "allows runners"
)

log = structlog.get_logger(__name__)


class RunnerQueues(Collector):
    """The runner queues in this machine's settings. Members that configure the same queue serve it together."""

    def __init__(
        self,
        queues: Sequence[RunnerConfig],
        node: Node,
        submitter: Submitter,
        duties: SingletonTasks,
        name: str,
        environment: Mapping[str, str] = os.environ,
        app: AppKey | None = None,
    ) -> None:
        self._node = node
        self._duties = duties
        self._providers: dict[str, RunnerProvider] = {}
        for config in queues:
            name_prefix = config.build_name_prefix(node.coterie.id, environment)
            create_backend = partial(ClusterProvisioner, node, submitter, name_prefix)
            self._providers[name_prefix] = RunnerProvider(config, create_backend, name_prefix, name, environment, app)

    async def run(self) -> None:
        """Run all providers until cancelled."""
        async with trio.open_nursery() as nursery:
            for name_prefix, provider in self._providers.items():
                nursery.start_soon(self._run_provider, name_prefix, provider)

    async def _run_provider(self, name_prefix: str, provider: RunnerProvider) -> None:
        while True:
            try:
                with contain_errors():
                    async with http_client() as http:
                        await self._check_prerequisites(provider, http)
                        async with self._duties.hold(SINGLETON_PREFIX + name_prefix):
                            await provider.run(http)
            except UserError as error:
                if provider.problem != error.message:
                    log.warning(
                        "cannot provide runners", owner=provider.config.owner, reason=error.message, hint=error.hint
                    )
                provider.problem = error.message
                await trio.sleep(RETRY_DELAY_S)

    async def _check_prerequisites(self, provider: RunnerProvider, http: httpx.AsyncClient) -> None:
        """Raise UserError if this machine cannot serve the queue.

        This leaves the singleton task to another member.
        """
        await provider.require_token(http)
        node = self._node
        if not node.local.may("submit"):
            raise NotAllowed("this machine needs the submit role to submit runners", MISSING_ROLE_HINT)

    def list_views(self) -> tuple[RunnerQueueView, ...]:
        """Return a view of each queue."""
        return tuple(self._build_view(name_prefix, provider) for name_prefix, provider in self._providers.items())

    def _build_view(self, name_prefix: str, provider: RunnerProvider) -> RunnerQueueView:
        report = provider.get_status()
        listener = find_holder(SINGLETON_PREFIX + name_prefix, self._node.runs) or ""
        scope, label = str(provider.scope), provider.config.label
        if report is None:
            return RunnerQueueView(scope, label, listener, problem=provider.problem)
        return RunnerQueueView(
            place=scope,
            label=label,
            listener=listener,
            is_here=True,
            silent_s=round(report.silent_s, 1),
            jobs=report.demand,
            capacity=report.capacity,
            waiting=report.waiting,
            running=report.running,
            problem=report.problem or ("" if report.capacity else NO_CAPACITY_MESSAGE),
            is_unread=report.is_stalled,
        )

    def collect(self) -> Generator[Metric]:
        """Yield the metrics of the queues that this machine listens to."""
        reports = [
            (str(provider.scope), provider.config.label, provider.get_status()) for provider in self._providers.values()
        ]
        silent = GaugeMetricFamily(
            "coterie_github_queue_silent_seconds", "Time since the job queue last responded", labels=("place", "label")
        )
        jobs = GaugeMetricFamily(
            "coterie_github_queue_jobs", "Number of waiting and running jobs", labels=("place", "label")
        )
        for scope, label, report in reports:
            if report is not None:
                silent.add_metric((scope, label), report.silent_s)
                jobs.add_metric((scope, label), report.demand)
        yield from (silent, jobs)
