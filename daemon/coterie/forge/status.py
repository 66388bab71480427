"""The service behind `coterie github status`."""

from dataclasses import dataclass, replace

from coterie.cluster.triggers.polling_views import DiscoveryView
from coterie.forge.reporting.service import CommitReportingService
from coterie.forge.runners.runner_queues import RunnerQueues
from coterie.forge.sync.service import RepositoryService


@dataclass(frozen=True, slots=True)
class ForgeStatus:
    """Combines the state of polling, reporting and the runner queues."""

    repositories: RepositoryService
    reporting: CommitReportingService
    queues: RunnerQueues

    def status(self) -> DiscoveryView:
        view = self.repositories.status()
        return replace(view, unreported=self.reporting.problems(), runner_queues=self.queues.list_views())
