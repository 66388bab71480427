"""The components that need the network: the services behind the control API, and the singleton tasks."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from shutil import disk_usage

import structlog
import trio

from coterie.actions.runner.images.image_space import ImageSpace
from coterie.actions.runner.plans import RunPlanCache
from coterie.actions.runner.runner import LocalRunner, TaskServices
from coterie.actions.runner.spare_preparer import SparePreparer
from coterie.api.job_server import JobApiServer
from coterie.api.services import ApiServices
from coterie.app.components import DaemonComponents
from coterie.app.live_settings import subscribe_jobs, subscribe_retention
from coterie.app.machine_monitor import MachineMonitor
from coterie.app.peer_settings import build_retention_limits
from coterie.app.runner_settings import build_isolation_view, build_runner_settings
from coterie.app.sharing import check_sharing, describe_credential
from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.debugging.paused_jobs import PausedJobs
from coterie.cluster.debugging.tunnels import SHELL_SERVICE, ShellTunnels
from coterie.cluster.diagnosis.authority import name_requesters, read_trigger
from coterie.cluster.incidents import check_machines
from coterie.cluster.members.membership import MembershipService
from coterie.cluster.members.secret_resealer import SecretResealer
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.repair.departures import Departures
from coterie.cluster.repair.exchange import REPAIR_SERVICE
from coterie.cluster.repair.local_files import DiskFiles
from coterie.cluster.repair.repairer import Repairer
from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.cluster.retention.collector import BlobCollector
from coterie.cluster.retention.disk import DiskService
from coterie.cluster.retention.inventory import Inventory
from coterie.cluster.runs.discovered import DiscoveredRuns
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.runs.reuse import ResultFinder
from coterie.cluster.runs.splitter import Splitter
from coterie.cluster.runs.submission import Submitter
from coterie.cluster.secrets.given_values import GivenValues
from coterie.cluster.secrets.job_values import JobValueResolver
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
from coterie.features.host import Extensions, FeatureHost
from coterie.forge.credentials.app_key import AppKey, read_app_key
from coterie.forge.credentials.app_key_sharing import AppKeySharing, find_given_key
from coterie.forge.reporting.service import CommitReportingService, ReportingSettings
from coterie.forge.reporting.settled import SETTLED_FILE, SettledFile
from coterie.forge.repositories.commit_workflows import RunStarter
from coterie.forge.status import ForgeStatus
from coterie.forge.sync.mirrors import Mirrors
from coterie.forge.sync.outages import find_outages
from coterie.forge.sync.poller import DiscoveryRules
from coterie.forge.sync.service import RepositoryService, RepositorySettings
from coterie.node.network.adapter import Libp2pNetwork
from coterie.node.network.metrics import ReachabilityMetrics
from coterie.node.peer.peer import Peer
from coterie.node.transfer.blob_copies import COPY_SERVICE, build_copier
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.settings.reloader import BackgroundTask, SettingsReloader
from coterie.settings.settings import Settings
from coterie.settings.sharing import SharedSettings
from coterie.system.error_boundaries import keep_running
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.identity import SigningKey
from coterie_protocols.workflow.secrets.sealed_secrets import open_sealed_untrusted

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
    peer, node = components.peer, components.peer.node
    blob_fetcher = BlobFetcher(
        components.blobs,
        network,
        lambda: tuple(node.members),
        node.members.is_alive,
        components.quotas,
        components.source_chunks,
        components.downloads,
    )
    inventory = _build_inventory(settings, components)
    collector = _build_collector(settings, components, inventory)
    subscribe_retention(reloader, components, collector)
    files = DiskFiles(inventory, components.blobs, blob_fetcher, settings.data_dir)
    extensions = Extensions()
    repairer = Repairer(node, network.streams, files, extensions.stores)
    network.streams.register(REPAIR_SERVICE, repairer.server.handle_stream)
    monitor = MachineMonitor(peer.deliver, components.store, settings.data_dir)
    extensions.checks.append(partial(check_machines, node))
    daemon = _build_service(
        settings, key, components, network, blob_fetcher, stopping, lambda: inventory.legacy_bytes, extensions
    )
    singleton_tasks = ClusterSingletonTasks(peer, components.blobs)
    links = RunLinks(node, key, settings.run_links.url)
    app = _read_app_key(settings, peer, key)
    copier = build_copier(node, network.streams, network.connected, blob_fetcher)
    network.streams.register(COPY_SERVICE, copier.handle_stream)
    registered = WorkflowRegistry(node, components.blobs, blob_fetcher, daemon.submitter, copier.copy)
    automatic = AutomaticSubmitter(node, copier.copy)
    starter = RunStarter(node, registered, automatic, components.blobs, settings.data_dir / "commits")
    given = GivenValues(node, key)
    repositories = RepositoryService(
        _build_repository_settings(settings, app), starter, blob_fetcher, singleton_tasks, given
    )
    shared_repositories, shared_settings = repositories.added.shared, SharedSettings(given, reloader)
    extensions.checks.append(partial(check_sharing, shared_repositories, shared_settings))
    reloader.subscribe(("webhook_secret",), lambda changed: repositories.set_webhook_secret(changed.webhook_secret))
    reloader.subscribe(("run_links",), lambda changed: setattr(links, "own_url", changed.run_links.url))
    splitter, refresh = Splitter(node, components.blobs, blob_fetcher), repositories.refresher.refresh
    launcher = TriggerLauncher(
        automatic, blob_fetcher, components.launcher.prepare, refresh, splitter, extensions.convert
    )
    manual = ManualTriggers(node, registered, components.blobs, key, repositories.dispatcher, extensions.convert)
    shared_store = SharedStore(node, key)
    tasks = TaskService(peer, components.blobs, blob_fetcher)
    job_api = JobApiServer(tasks, lambda: components.submitters.policy)
    audit_log = JobAuditLog.in_directory(settings.data_dir, unix_ms)
    paused_jobs = PausedJobs(node, audit_log, lambda: components.submitters.policy, unix_ms, stopping)
    job_values, overview = JobValueResolver(shared_store, node), OverviewService(daemon)
    sharing = repositories.values
    FeatureHost(
        extensions=extensions,
        settings=settings,
        reloader=reloader,
        node=node,
        blobs=components.blobs,
        blob_fetcher=blob_fetcher,
        run_blobs=RunBlobs(node, components.blobs, blob_fetcher, files, repairer),
        streams=network.streams,
        singleton_tasks=singleton_tasks,
        inventory=inventory,
        sign=key.sign,
        open_sealed=partial(open_sealed_untrusted, key=key),
        is_leaving=repairer.server.is_leaving,
        daemon=daemon,
        overview=overview,
        submitter=daemon.submitter,
        reruns=daemon.rerun_planner,
        registry=registered,
        launcher=launcher,
        links=links,
        shared_values=sharing,
        jobs=components.jobs,
        job_values=job_values,
        plans=RunPlanCache(components.blobs),
        repositories=repositories,
        app_key=app,
    ).install_features()
    for metrics in (ReachabilityMetrics(network.report), *extensions.metrics):
        peer.metrics.register(metrics)
    reported_owners = settings.github.owners if settings.github.report else ()
    reporting = CommitReportingService(
        ReportingSettings(reported_owners, repositories.clients.app, settings.github.commit_comments),
        node,
        daemon,
        singleton_tasks,
        repositories.find_access,
        get_run_url=links.get_url,
        update_comment=extensions.update_pull_request_comment,
        quotes_output=extensions.may_quote_logs,
        budgets=repositories.clients.budgets,
        settled_file=SettledFile(settings.data_dir / SETTLED_FILE),
    )
    repositories.commands.on_access = reporting.retry_now
    repositories.app_subscribers.append(reporting.set_app)
    find_follower = partial(find_privileged_follower, registered, components.blobs, node)
    task_services = TaskServices(
        job_values.resolve_when_readable,
        paused_jobs.create_debugger,
        job_api,
        extensions.job_tokens,
        lambda task: name_requesters(node, task.run, read_trigger(components.blobs, task.plan, task.event)),
        ResultFinder(node, blob_fetcher, unix_ms, find_follower).open,
        node.members.get_name,
        extensions.actions.get,
        lambda task: extensions.find_daemon_task(task),
    )
    runner = LocalRunner(components.jobs, components.blobs, unix_ms, key, task_services)
    shells = ShellTunnels(paused_jobs, network.streams)
    network.streams.register(SHELL_SERVICE, shells.handle_stream)
    forge_status = ForgeStatus(repositories, reporting, extensions.list_runner_queues)
    services = ApiServices(
        executions=components.executions,
        triggers=TriggerServices(
            registered, manual, repositories, forge_status, AppKeySharing(node, key, app), partial(find_outages, node)
        ),
        discovery=network,
        blobs=_build_shared_blobs(reloader, components, network),
        network_reporter=network,
        audit_log=audit_log,
        tasks=tasks,
        discovered_runs=DiscoveredRuns(settings.policy.allow, node, components.blobs, daemon.submitter),
        disk=DiskService(settings.data_dir, inventory, collector, repairer.measure, extensions.stores),
        overview=overview,
        membership=MembershipService(
            peer,
            components.blobs,
            key,
            settings.data_dir,
            daemon.invite,
            partial(describe_credential, shared_repositories),
            Departures(node, repairer, files),
        ),
        settings=reloader,
        shared_settings=shared_settings,
        run_links=links,
        shells=shells,
        shared_values=sharing,
        extensions=extensions,
    )
    # After a failure in the main loop, the replica may be ahead of its store, so the daemon must stop.
    essential: list[BackgroundTask] = [
        components.checks.run,
        partial(peer.run, network, blob_fetcher, runner, launcher, monitor.find_fault),
    ]
    restartable: list[BackgroundTask] = [
        blob_fetcher.run,
        collector.run,
        collector.follow_freed_runs,
        repairer.run,
        _build_spare_preparer(components, collector).run,
        job_api.run,
        paused_jobs.run,
        partial(components.quotas.report_changes, peer.deliver, node.members.get_name),
        SecretResealer(node, components.blobs, key).run,
        partial(shared_store.reseal_forever, node),
        partial(given.reseal_forever, node),
        shared_settings.run,
        repositories.run,
        reloader.rerun_on_change(("run_links",), lambda _: links.publish_url()),
        reloader.run,
        *subscribe_jobs(reloader, components, daemon, audit_log, monitor),
        reporting.run,
        *extensions.tasks,
    ]
    shared_settings.refresh()  # after all subscriptions, and before the first job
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
        webhook_secret=settings.webhook_secret,
    )


def _build_shared_blobs(
    reloader: SettingsReloader, components: DaemonComponents, network: Libp2pNetwork
) -> SharedBlobs:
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
        home_caches=components.jobs.home_caches,
        images=ImageSpace(components.jobs.image_dir),
        job_images=components.jobs.job_images,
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


def _read_app_key(settings: Settings, peer: Peer, key: SigningKey) -> AppKey | None:
    """Load the GitHub App's key. An unusable file raises UserError only if a setting asks for reports or job tokens.

    A key that an admin has given never does, because only a running daemon can receive its replacement.
    """
    github = settings.github
    try:
        if github.app_key:
            return read_app_key(github.app_id, github.app_key, unix_ms, github.app_host)
        return find_given_key(peer.node, key, unix_ms)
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
    extensions: Extensions,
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
            Splitter(components.peer.replica, components.blobs, blob_fetcher),
        ),
        stopping=stopping,
        started_at=trio.current_time(),
        get_network_counters=network.counters,
        find_peer=network.find_peer,
        isolation=build_isolation_view(components.machine.isolation, components.machine.strict, settings.slots),
        get_legacy_bytes=legacy_bytes,
        uploads=components.uploads,
        get_dashboard_address=lambda: extensions.get_dashboard_address(),
        map_summaries=extensions.map_summaries,
        artifact_sources=extensions.artifact_sources,
        state_stores=extensions.stores,
    )
