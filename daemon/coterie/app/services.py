"""The components that need the network: the services behind the control API, and the singleton tasks."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from shutil import disk_usage

import structlog
import trio

from coterie.api.job_server import JobApiServer
from coterie.api.services import ApiServices
from coterie.app.components import DaemonComponents
from coterie.app.live_settings import subscribe_jobs, subscribe_retention
from coterie.app.notifications import ReloadableNotifications
from coterie.app.peer_settings import build_retention_limits
from coterie.app.runner_settings import build_isolation_view, build_runner_settings
from coterie.app.web_server import build_web_server
from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.debugging.paused_jobs import PausedJobs
from coterie.cluster.debugging.tunnels import SHELL_SERVICE, ShellTunnels
from coterie.cluster.diagnosis.authority import name_requesters, read_trigger
from coterie.cluster.members.membership import MembershipService
from coterie.cluster.members.older_releases import OldReleaseTracker
from coterie.cluster.members.secret_resealer import SecretResealer
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.runs.discovered import DiscoveredRuns
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.runs.reuse import ResultFinder
from coterie.cluster.runs.submission import Submitter
from coterie.cluster.secrets.job_values import JobValueResolver
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.shared_blobs import SharedBlobs
from coterie.cluster.singleton_tasks import ClusterSingletonTasks
from coterie.cluster.tasks.tasks import TaskService
from coterie.cluster.triggers.automatic_runs import AutomaticSubmitter, TriggerLauncher
from coterie.cluster.triggers.followers import find_privileged_follower
from coterie.cluster.triggers.manual_triggers import ManualTriggers
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.triggers.views import TriggerServices
from coterie.dashboard.dashboard import Dashboard
from coterie.dashboard.web.routes import Backend
from coterie.forge.app_key import AppKey, read_app_key
from coterie.forge.app_key_sharing import AppKeySharing, find_given_key
from coterie.forge.migration.service import MigrationService
from coterie.forge.people.actions import PersonActions
from coterie.forge.people.comment_commands import CommentCommands
from coterie.forge.relay.handshake import RELAY_SERVICE
from coterie.forge.relay.issuer import RelayTokenIssuer
from coterie.forge.relay.server import RelayServer
from coterie.forge.reporting.service import CommitReportingService, ReportingSettings
from coterie.forge.repositories.commit_workflows import RunStarter
from coterie.forge.runners.runner_queues import RunnerQueues
from coterie.forge.status import ForgeStatus
from coterie.forge.sync.mirrors import Mirrors
from coterie.forge.sync.outages import find_outages
from coterie.forge.sync.poller import DiscoveryRules
from coterie.forge.sync.service import RepositoryService, RepositorySettings
from coterie.monitoring.alert_metrics import AlertMetrics, DiskMetrics
from coterie.monitoring.metrics_server import MetricsServer, read_token
from coterie.monitoring.notifications.pull_request_comments import PullRequestCommenter
from coterie.monitoring.notifications.service import NotificationService
from coterie.monitoring.notifications.summarizer import ChangeSummarizer, RunDetails
from coterie.monitoring.pings.service import PingService
from coterie.network.adapter import Libp2pNetwork
from coterie.oidc.claims import ClaimResolver
from coterie.oidc.issuer import IdentityIssuer
from coterie.oidc.keys import KeyFile
from coterie.oidc.read_barrier import HEADS_SERVICE, ReadBarrier
from coterie.oidc.service import KEY_FILE, OidcService
from coterie.oidc.signer import SIGNER_SERVICE, Signer
from coterie.peer.blob_copies import COPY_SERVICE, build_copier
from coterie.peer.blob_fetcher import BlobFetcher
from coterie.peer.metrics import ReachabilityMetrics
from coterie.peer.peer import Peer
from coterie.retention.collector import BlobCollector
from coterie.retention.disk import DiskService
from coterie.retention.inventory import Inventory
from coterie.runner.containers.image_space import ImageSpace
from coterie.runner.plans import RunPlanCache
from coterie.runner.runner import LocalRunner, TaskServices
from coterie.runner.spare_preparer import SparePreparer
from coterie.settings.reloader import BackgroundTask, SettingsReloader
from coterie.settings.settings import Settings
from coterie.system.error_boundaries import keep_running
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.identity import SigningKey

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class RunningServices:
    """The services behind the control socket, and the background tasks, which run until cancelled."""

    daemon: DaemonService
    services: ApiServices
    background_tasks: Sequence[BackgroundTask]


def build_services(
    settings: Settings,
    key: SigningKey,
    components: DaemonComponents,
    network: Libp2pNetwork,
    stopping: trio.Event,
    reloader: SettingsReloader,
) -> RunningServices:
    """Build the services. Raise UserError if a file named in the settings is unusable."""
    peer = components.peer
    blob_fetcher = BlobFetcher(
        components.blobs,
        network,
        lambda: tuple(peer.replica.members),
        peer.node.members.is_alive,
        components.quotas,
        components.source_chunks,
        components.downloads,
    )
    inventory = _build_inventory(settings, components)
    collector = _build_collector(settings, components, inventory)
    subscribe_retention(reloader, components, collector)
    dashboard = Dashboard(settings.dashboard.address, settings.dashboard.enabled, settings.dashboard.hosts)
    daemon = _build_service(
        settings, key, components, network, blob_fetcher, stopping, lambda: inventory.legacy_bytes, dashboard
    )
    singleton_tasks = ClusterSingletonTasks(peer, components.blobs)
    links = RunLinks(peer.node, key, settings.run_links.url)
    details = RunDetails(peer.replica.runs, components.blobs, blob_fetcher, links.get_url)
    explainer = ChangeSummarizer(daemon, peer.replica.members.get_name, details)
    commenter = PullRequestCommenter(peer.replica, explainer, settings.pull_request_comments, links.get_base_url)
    reloader.subscribe(
        ("pull_request_comments",), lambda changed: setattr(commenter, "mode", changed.pull_request_comments)
    )
    app = _read_app_key(settings, peer, key)
    runner_configs = [entry.to_queue_settings() for entry in settings.github.runners]
    queues = RunnerQueues(runner_configs, peer.node, daemon.submitter, singleton_tasks, settings.name, app=app)
    copier = build_copier(peer.replica, network.streams, network.connected, blob_fetcher)
    network.streams.register(COPY_SERVICE, copier.handle_stream)
    registered = WorkflowRegistry(peer.node, components.blobs, blob_fetcher, daemon.submitter, copier.copy)
    automatic = AutomaticSubmitter(peer.node, copier.copy)
    starter = RunStarter(peer.node, registered, automatic, components.blobs, settings.data_dir / "commits")
    repositories = RepositoryService(_build_repository_settings(settings, app), starter, blob_fetcher, singleton_tasks)
    people = PersonActions(peer.node, repositories, daemon.rerun_planner)
    repositories.sync.serve_comments = CommentCommands(people).serve
    launcher = TriggerLauncher(automatic, blob_fetcher, components.launcher.prepare, repositories.refresher.refresh)
    manual = ManualTriggers(peer.node, registered, components.blobs, key, repositories.dispatcher)
    reported_owners = settings.github.owners if settings.github.report else ()
    reporting_settings = ReportingSettings(reported_owners, app, settings.github.commit_comments)
    reporting = CommitReportingService(
        reporting_settings,
        peer.node,
        daemon,
        singleton_tasks,
        repositories.find_access,
        get_run_url=links.get_url,
        update_comment=commenter.update,
        quotes_output=commenter.may_quote_logs,
        budgets=repositories.clients.budgets,
    )
    repositories.commands.on_access = reporting.retry_now
    plans, relay_dir = RunPlanCache(components.blobs), settings.data_dir / "relay"
    relay = RelayServer(peer.node, plans, blob_fetcher, repositories.find_access, relay_dir, app, reporting.budgets)
    network.streams.register(RELAY_SERVICE, relay.handle_stream)
    notifications = ReloadableNotifications(reloader, partial(_build_notifications, peer, explainer, singleton_tasks))
    coterie_metrics = AlertMetrics(peer.replica, settings.data_dir, unix_ms, partial(find_outages, peer.node))
    for metrics in (ReachabilityMetrics(network.report), coterie_metrics, DiskMetrics(inventory), queues):
        peer.metrics.register(metrics)
    older_releases = OldReleaseTracker(peer.node, components.store)
    shared_store = SharedStore(peer.replica, key)
    tasks = TaskService(peer, components.blobs, blob_fetcher)
    job_api = JobApiServer(tasks, lambda: components.submitters.policy)
    audit_log = JobAuditLog.in_directory(settings.data_dir, unix_ms)
    paused_jobs = PausedJobs(peer.node, audit_log, lambda: components.submitters.policy, unix_ms, stopping)
    job_values, signing_keys = JobValueResolver(shared_store, peer.node), KeyFile(settings.data_dir / KEY_FILE)
    barrier = ReadBarrier(peer.node, network.streams)
    network.streams.register(HEADS_SERVICE, barrier.handle_stream)
    claims = ClaimResolver(peer.replica, components.blobs, components.jobs, job_values)
    signer = Signer(peer.node, signing_keys, barrier, claims, relay.plans, blob_fetcher, unix_ms)
    network.streams.register(SIGNER_SERVICE, signer.handle_stream)
    find_follower = partial(find_privileged_follower, registered, components.blobs, peer.replica)
    task_services = TaskServices(
        job_values.resolve_when_readable,
        paused_jobs.create_debugger,
        job_api,
        IdentityIssuer(RelayTokenIssuer(relay, network.streams), signer, network.streams),
        lambda task: name_requesters(peer.replica, task.run, read_trigger(components.blobs, task.plan, task.event)),
        ResultFinder(peer.replica, blob_fetcher, unix_ms, find_follower).open,
        peer.replica.members.get_name,
    )
    runner = LocalRunner(components.jobs, components.blobs, unix_ms, key, task_services)
    shells = ShellTunnels(paused_jobs, network.streams)
    network.streams.register(SHELL_SERVICE, shells.handle_stream)
    sharing = SharedValueService(peer.node, shared_store, daemon.values, unix_ms, repositories.watcher.get_bound_names)
    migrations = MigrationService(repositories.commands, sharing, repositories.auditor)
    forge_status = ForgeStatus(repositories, reporting, queues)
    overview, web = OverviewService(daemon), settings.run_links
    backend = Backend(peer.replica, daemon, overview, links, registered, repositories, people, web.sign_in is not None)
    services = ApiServices(
        executions=components.executions,
        triggers=TriggerServices(
            registered,
            manual,
            repositories,
            forge_status,
            migrations,
            AppKeySharing(peer.node, app),
            partial(find_outages, peer.node),
        ),
        discovery=network,
        blobs=_build_shared_blobs(reloader, components, network),
        network_reporter=network,
        audit_log=audit_log,
        tasks=tasks,
        discovered_runs=DiscoveredRuns(settings.policy.allow, peer.node, components.blobs, daemon.submitter),
        disk=DiskService(settings.data_dir, inventory, collector),
        overview=overview,
        membership=MembershipService(peer, components.blobs, key, settings.data_dir, daemon.invite, older_releases),
        notifications=notifications,
        settings=reloader,
        dashboard=dashboard,
        run_links=links,
        serve_web=build_web_server(web, backend).run if web.url else None,
        may_sign_in=(lambda: peer.replica.members.may_vouch(peer.replica.me)) if web.sign_in else None,
        oidc=OidcService(peer.node, signing_keys, barrier, unix_ms),
        shells=shells,
        shared_values=sharing,
        people=people,
    )
    port = _build_metrics_port(settings, daemon)
    # After a failure in the main loop, the replica may be ahead of its store, so the daemon must stop.
    essential: list[BackgroundTask] = [
        components.checks.run,
        partial(peer.run, network, blob_fetcher, runner, launcher),
    ]
    restartable: list[BackgroundTask] = [
        blob_fetcher.run,
        collector.run,
        _build_spare_preparer(components, collector).run,
        job_api.run,
        paused_jobs.run,
        partial(components.quotas.report_changes, peer.deliver, peer.replica.members.get_name),
        older_releases.run,
        SecretResealer(peer.node, components.blobs, key).run,
        partial(shared_store.reseal_forever, peer.node),
        repositories.run,
        repositories.auditor.run,
        queues.run,
        notifications.run,
        links.publish_url,
        reloader.run,
        *subscribe_jobs(reloader, components, daemon, audit_log),
        reporting.run,
        *([port.run] if port is not None else ()),
    ]
    return RunningServices(daemon, services, [*essential, *(partial(keep_running, task) for task in restartable)])


def _build_repository_settings(settings: Settings, app: AppKey | None) -> RepositorySettings:
    github = settings.github
    return RepositorySettings(
        data_dir=settings.data_dir,
        interval_s=settings.repository_interval_s,
        forge_interval_s=github.interval_s if "interval_s" in github.model_fields_set else None,
        owners=github.owners,
        rules=DiscoveryRules(settings.policy.allow, github.pull_requests, github.pull_request_target),
        job_tokens=github.job_tokens,
        webhook=github.webhook,
        app=app,
    )


def _build_notifications(
    peer: Peer, summarizer: ChangeSummarizer, singleton_tasks: ClusterSingletonTasks, settings: Settings
) -> tuple[NotificationService, PingService]:
    pings = PingService(
        settings.pings.resolve_coterie_target(), settings.pings.resolve_schedule_targets(), peer.node, summarizer
    )
    targets = [entry.to_target() for entry in settings.notify]
    return NotificationService(targets, peer.node, summarizer, singleton_tasks, pings=pings.status), pings


def _build_shared_blobs(
    reloader: SettingsReloader, components: DaemonComponents, network: Libp2pNetwork
) -> SharedBlobs:
    reloader.subscribe(("blob_readers",))
    return SharedBlobs(
        components.blobs,
        network,
        lambda: tuple(components.peer.replica.members),
        network.exchange,
        lambda: [peer for peer in network.connected() if peer in reloader.current.blob_readers],
    )


def _build_inventory(settings: Settings, components: DaemonComponents) -> Inventory:
    return Inventory(
        replica=components.peer.replica,
        store=components.store,
        blobs=components.blobs,
        sources=components.executions.list_sources,
        limits=partial(build_retention_limits, settings),
        free_bytes=lambda: disk_usage(settings.data_dir).free,
        clock_bytes=lambda: components.peer.replica.log.size_bytes,
        is_configured="keep" in settings.model_fields_set,
        spares=components.jobs.spares,
        images=ImageSpace(components.jobs.image_dir),
    )


def _build_spare_preparer(components: DaemonComponents, collector: BlobCollector) -> SparePreparer:
    replica = components.peer.replica
    return SparePreparer(
        components.jobs,
        components.blobs,
        collector.scan,
        collector.inventory.compute_spare_bytes_max,
        lambda: bool(replica.capacity.get_pause_reason(replica.me)),
    )


def _build_collector(settings: Settings, components: DaemonComponents, inventory: Inventory) -> BlobCollector:
    return BlobCollector(
        inventory=inventory,
        changes=components.peer.node.changes,
        blobs=components.blobs,
        logs=components.logs,
        quotas=components.quotas,
        cache_bytes_max=settings.cache_bytes_max,
        wall_ms=unix_ms,
        cleaners=(Mirrors(settings.data_dir / "mirrors").prune_unused,),
    )


def _build_metrics_port(settings: Settings, service: DaemonService) -> MetricsServer | None:
    """Build the metrics endpoint, if configured. Raise UserError if its token or certificate is unusable."""
    config = settings.metrics
    if not config.address:
        return None
    token = read_token(config.token_file, settings.data_dir)
    port = MetricsServer(config.address, token, service.render_metrics, config.certificate, config.key)
    port.check()
    return port


def _read_app_key(settings: Settings, peer: Peer, key: SigningKey) -> AppKey | None:
    """Load the GitHub App's key. An unusable file raises UserError only if a setting asks for reports or job tokens.

    A key that an admin has given never does, because only a running daemon can receive its replacement.
    """
    github = settings.github
    try:
        if github.app_key:
            return read_app_key(github.app_id, github.app_key, unix_ms, github.app_host)
        return find_given_key(peer.replica, key, unix_ms)
    except UserError as error:
        if github.app_key and (github.report or github.job_tokens):
            raise
        log.warning("the GitHub App is not used", reason=error.message, hint=error.hint)
        return None


def _build_service(
    settings: Settings,
    key: SigningKey,
    components: DaemonComponents,
    network: Libp2pNetwork,
    blob_fetcher: BlobFetcher,
    stopping: trio.Event,
    legacy_bytes: Callable[[], int],
    dashboard: Dashboard,
) -> DaemonService:
    secret_store = ValueStores.in_directory(settings.data_dir, unix_ms)
    actions = build_runner_settings(settings).actions
    return DaemonService(
        key=key,
        name=settings.name,
        data_dir=settings.data_dir,
        peer=components.peer,
        store=components.store,
        network=network,
        blobs=components.blobs,
        local_logs=components.logs,
        blob_fetcher=blob_fetcher,
        values=secret_store,
        submitter=Submitter(
            components.peer.replica,
            components.blobs,
            secret_store,
            actions,
            settings.data_dir / "called",
            key,
            settings.skip_other_platforms,
        ),
        stopping=stopping,
        started_at=trio.current_time(),
        get_network_counters=network.counters,
        find_peer=network.find_peer,
        isolation=build_isolation_view(components.machine.isolation, components.machine.strict, settings.slots),
        get_legacy_bytes=legacy_bytes,
        uploads=components.uploads,
        get_dashboard_address=lambda: dashboard.address,
    )
