"""The service behind `coterie github status`."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from coterie.cluster.triggers.polling_views import DiscoveryView, RunnerQueueView
from coterie.forge.reporting.service import CommitReportingService
from coterie.forge.sync.service import RepositoryService


@dataclass(frozen=True, slots=True)
class ForgeStatus:
    """Combines the state of polling, reporting and the runner queues."""

    repositories: RepositoryService
    reporting: CommitReportingService
    list_runner_queues: Callable[[], tuple[RunnerQueueView, ...]]

    def status(self) -> DiscoveryView:
        view = self.repositories.status()
        return replace(view, unreported=self.reporting.problems(), runner_queues=self.list_runner_queues())
