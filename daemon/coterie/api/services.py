"""The optional services that the API exposes in addition to `Daemon`."""

from dataclasses import dataclass

from coterie.api.routes.dashboard import Page
from coterie.api.routes.network import Reporting, Searching
from coterie.cluster.audit_log import ServedJobs
from coterie.cluster.members.membership import Membership
from coterie.cluster.overview.overview import Overviews
from coterie.cluster.shared_blobs import SharedBlobs
from coterie.cluster.tasks.tasks import Tasks
from coterie.cluster.triggers.views import Triggers
from coterie.engine.service.service import Executions
from coterie.monitoring.notifications.views import Notifying
from coterie.retention.disk import Disk


@dataclass(frozen=True, slots=True, kw_only=True)
class Services:
    """The optional services of a daemon. A service that is None has no routes."""

    executions: Executions | None = None
    triggers: Triggers | None = None
    searching: Searching | None = None
    blobs: SharedBlobs | None = None
    reporting: Reporting | None = None
    served: ServedJobs | None = None
    tasks: Tasks | None = None
    page: Page | None = None
    overview: Overviews | None = None
    notifying: Notifying | None = None
    membership: Membership | None = None
    disk: Disk | None = None
