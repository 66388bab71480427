"""The optional services that the API exposes in addition to `Daemon`."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field

from coterie.api.routes.network import NetworkReporter, PeerDiscovery
from coterie.api.routes.secrets import ApproverResolver
from coterie.api.routing import Api, Routes
from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.debugging.tunnels import ShellTunnels
from coterie.cluster.health_checks import CheckView
from coterie.cluster.members.membership import MembershipService
from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.retention.disk import DiskService
from coterie.cluster.runs.discovered import DiscoveredRuns
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.shared_blobs import SharedBlobs
from coterie.cluster.tasks.tasks import TaskService
from coterie.cluster.triggers.views import TriggerServices
from coterie.engine.service.service import ExecutionService
from coterie.settings.reloader import SettingsReloader
from coterie.settings.sharing import SharedSettings

Server = Callable[[Api], Awaitable[None]]
"""Serves the API to another audience until cancelled."""
Check = Callable[[], Iterable[CheckView]]


@dataclass(slots=True, kw_only=True)
class ApiExtensions:
    """What features add to the API."""

    routes: Routes = field(default_factory=Routes)
    servers: list[Server] = field(default_factory=list[Server])
    checks: list[Check] = field(default_factory=list[Check])
    """The health checks that `coterie doctor` and the dashboard show in addition to their own."""
    resolve_approvers: ApproverResolver | None = None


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
    overview: OverviewQueries | None = None
    membership: MembershipService | None = None
    disk: DiskService | None = None
    settings: SettingsReloader | None = None
    shared_settings: SharedSettings | None = None
    run_links: RunLinks | None = None
    extensions: ApiExtensions = field(default_factory=ApiExtensions)
    shells: ShellTunnels | None = None
    shared_values: SharedValueService | None = None
