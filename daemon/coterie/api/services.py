"""The optional services that the API exposes in addition to `Daemon`."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from coterie.api.routes.dashboard import DashboardService
from coterie.api.routes.network import NetworkReporter, PeerDiscovery
from coterie.api.routing import Api
from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.debugging.tunnels import ShellTunnels
from coterie.cluster.members.membership import MembershipService
from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.runs.discovered import DiscoveredRuns
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.shared_blobs import SharedBlobs
from coterie.cluster.tasks.tasks import TaskService
from coterie.cluster.triggers.views import TriggerServices
from coterie.engine.service.service import ExecutionService
from coterie.forge.people.actions import PersonActions
from coterie.monitoring.notifications.views import NotificationsApi
from coterie.oidc.service import OidcService
from coterie.retention.disk import DiskService
from coterie.settings.reloader import SettingsReloader


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiServices:
    """The optional services of a daemon. A service that is None has no routes."""

    executions: ExecutionService | None = None
    triggers: TriggerServices | None = None
    discovery: PeerDiscovery | None = None
    blobs: SharedBlobs | None = None
    network_reporter: NetworkReporter | None = None
    audit_log: JobAuditLog | None = None
    tasks: TaskService | None = None
    discovered_runs: DiscoveredRuns | None = None
    dashboard: DashboardService | None = None
    overview: OverviewQueries | None = None
    notifications: NotificationsApi | None = None
    membership: MembershipService | None = None
    disk: DiskService | None = None
    settings: SettingsReloader | None = None
    oidc: OidcService | None = None
    run_links: RunLinks | None = None
    serve_web: Callable[[Api], Awaitable[None]] | None = None
    """Serves run links and sign-in until cancelled, given the API."""
    may_sign_in: Callable[[], bool] | None = None
    """Returns whether this machine may sign people in. None if sign-in is not configured."""
    shells: ShellTunnels | None = None
    shared_values: SharedValueService | None = None
    people: PersonActions | None = None
