"""The components that need the network: the services behind the control API, and the singleton tasks."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from shutil import disk_usage

import trio

from coterie.api.services import Services
from coterie.app.parts import Parts
from coterie.app.runner_settings import runner_settings
from coterie.cluster.audit_log import ServedJobs
from coterie.cluster.daemon_service import Service
from coterie.cluster.members.membership import Membership
from coterie.cluster.members.older_releases import OlderReleases
from coterie.cluster.members.sealing_anew import SealingAnew
from coterie.cluster.overview.overview import Overview
from coterie.cluster.runs.submitting import Submitter
from coterie.cluster.secrets.value_store import KeptValues
from coterie.cluster.shared_blobs import SharedBlobs
from coterie.cluster.singleton_tasks import SharedDuties
from coterie.cluster.tasks.tasks import Tasks
from coterie.cluster.triggers.registered import RegisteredWorkflows
from coterie.cluster.triggers.views import Triggers
from coterie.dashboard.dashboard import Dashboard
from coterie.forge.app_key import read_app_key
from coterie.forge.reporting.reporter import CommitReporting, ReportingSettings
from coterie.forge.repositories.watch_list import WatchList
from coterie.forge.repositories.watching import WatchedRepositories
from coterie.forge.runners.runner_queues import RunnerQueues
from coterie.forge.sync.discovery import Discovery, DiscoverySettings
from coterie.forge.sync.listing import Listing
from coterie.forge.sync.mirrors import Mirrors
from coterie.monitoring.alert_metrics import CoterieMetrics, DiskMetrics
from coterie.monitoring.metrics_server import MetricsPort, read_token
from coterie.monitoring.notifications.explaining import Explainer
from coterie.monitoring.notifications.notifications import Notifications
from coterie.monitoring.pings.pings import Pings
from coterie.network.adapter import Libp2pNetwork
from coterie.peer.copies import Copies
from coterie.peer.metrics import ReachMetrics
from coterie.retention.choosing import Limits
from coterie.retention.disk import Disk
from coterie.retention.inventory import Inventory
from coterie.retention.tidying import Tidying
from coterie.settings.settings import Settings
from coterie.system.wall_clock import unix_ms
from coterie_protocols.identity import SigningKey

Work = Callable[[], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class RunningServices:
    """The services behind the control socket, and the background tasks, which run until cancelled."""

    daemon: Service
    services: Services
    work: Sequence[Work]


def assemble_services(
    settings: Settings, key: SigningKey, components: Parts, network: Libp2pNetwork, stopping: trio.Event
) -> RunningServices:
    """Build the services. Raise UserError if a file named in the settings is unusable."""
    peer = components.peer
    blob_fetcher = Copies(
        components.blobs, network, lambda: tuple(peer.replica.members), peer.believes_in, components.quotas
    )
    inventory = _inventory(settings, components)
    collector = _tidying(settings, components, inventory)
    dashboard = Dashboard(settings.dashboard.address, settings.dashboard.enabled, settings.dashboard.hosts)
    daemon = _daemon(
        settings, key, components, network, blob_fetcher, stopping, lambda: inventory.found_bytes, dashboard
    )
    singleton_tasks = SharedDuties(peer, components.blobs)
    reporting = CommitReporting(_reporting_settings(settings), peer, daemon, singleton_tasks)
    runner_configs = [entry.lent() for entry in settings.github.runners]
    queues = RunnerQueues(runner_configs, peer, daemon.submitter, singleton_tasks, settings.name)
    registered = RegisteredWorkflows(peer, components.blobs, blob_fetcher, key, daemon.submitter)
    repositories = _watching(settings, components, registered)
    discovery = _discovery(settings, components, registered, singleton_tasks, reporting, queues)
    explainer = Explainer(daemon, peer.replica.members.name_of)
    pings = Pings(settings.pings.coterie_target(), settings.pings.schedule_targets(), peer, explainer)
    targets = [entry.target() for entry in settings.notify]
    notifications = Notifications(targets, peer, explainer, singleton_tasks, pings=pings.status)
    coterie_metrics = CoterieMetrics(peer.replica, settings.data_dir, unix_ms)
    for metrics in (ReachMetrics(network.report), coterie_metrics, DiskMetrics(inventory), queues):
        peer.metrics.include(metrics)
    older_releases = OlderReleases(peer, components.store)
    services = Services(
        executions=components.executions,
        triggers=Triggers(registered, repositories, discovery),
        searching=network,
        blobs=_shared_blobs(settings, components, network),
        reporting=network,
        served=ServedJobs.below(settings.data_dir, unix_ms),
        tasks=Tasks(peer, components.blobs, blob_fetcher),
        disk=Disk(settings.data_dir, inventory, collector),
        overview=Overview(daemon),
        membership=Membership(peer, components.blobs, key, settings.data_dir, daemon.invite, older_releases),
        notifying=notifications,
        page=dashboard,
    )
    port = _metrics_port(settings, daemon)
    background_tasks: list[Work] = [
        blob_fetcher.run,
        components.checks.run,
        collector.run,
        partial(peer.run, network, blob_fetcher),
        partial(components.quotas.tell, peer.deliver, peer.replica.members.name_of),
        older_releases.run,
        SealingAnew(peer, components.blobs, key).run,
        repositories.run,
        discovery.run,
        queues.run,
        notifications.run,
        pings.run,
        partial(components.submitters.find, peer),
        *([reporting.run] if settings.github.report else ()),
        *([port.run] if port is not None else ()),
    ]
    return RunningServices(daemon, services, background_tasks)


def _watching(settings: Settings, components: Parts, registered: RegisteredWorkflows) -> WatchedRepositories:
    return WatchedRepositories(
        WatchList(settings.data_dir / "repositories.json"),
        registered,
        components.blobs,
        settings.data_dir / "commits",
        settings.repository_interval_s,
    )


def _discovery(
    settings: Settings,
    components: Parts,
    registered: RegisteredWorkflows,
    singleton_tasks: SharedDuties,
    reporting: CommitReporting,
    queues: RunnerQueues,
) -> Discovery:
    config = DiscoverySettings(
        owners=settings.github.owners,
        allow=settings.policy.allow,
        interval_s=settings.github.interval_s,
        webhook=settings.github.webhook,
        data_dir=settings.data_dir,
    )
    return Discovery(
        config,
        components.peer,
        registered,
        components.blobs,
        singleton_tasks,
        Listing().list,
        unreported=reporting.problems,
        runner_queues=queues.views,
    )


def _shared_blobs(settings: Settings, components: Parts, network: Libp2pNetwork) -> SharedBlobs:
    return SharedBlobs(
        components.blobs,
        network,
        lambda: tuple(components.peer.replica.members),
        network.exchange,
        lambda: [peer for peer in network.connected() if peer in settings.blob_readers],
    )


def _inventory(settings: Settings, components: Parts) -> Inventory:
    return Inventory(
        replica=components.peer.replica,
        store=components.store,
        blobs=components.blobs,
        sources=components.executions.sources,
        limits=lambda capacity: Limits(settings.keep.days, settings.keep.bytes_max(capacity)),
        free_bytes=lambda: disk_usage(settings.data_dir).free,
        clock_bytes=lambda: components.peer.replica.log.size_bytes,
        has_decided="keep" in settings.model_fields_set,
    )


def _tidying(settings: Settings, components: Parts, inventory: Inventory) -> Tidying:
    return Tidying(
        inventory=inventory,
        changes=components.peer.changes,
        blobs=components.blobs,
        logs=components.logs,
        quotas=components.quotas,
        cache_bytes_max=settings.cache_bytes_max,
        wall_ms=unix_ms,
        others=(Mirrors(settings.data_dir / "mirrors").forget_unused,),
    )


def _metrics_port(settings: Settings, service: Service) -> MetricsPort | None:
    """Build the metrics endpoint, if configured. Raise UserError if its token or certificate is unusable."""
    config = settings.metrics
    if not config.address:
        return None
    token = read_token(config.token_file, settings.data_dir)
    port = MetricsPort(config.address, token, service.metrics, config.certificate, config.key)
    port.check()
    return port


def _reporting_settings(settings: Settings) -> ReportingSettings:
    """Build the commit status settings. Raise UserError if the GitHub App key is unusable."""
    github = settings.github
    app = read_app_key(github.app_id, github.app_key, unix_ms) if github.report and github.app_key else None
    return ReportingSettings(github.owners, app)


def _daemon(
    settings: Settings,
    key: SigningKey,
    components: Parts,
    network: Libp2pNetwork,
    blob_fetcher: Copies,
    stopping: trio.Event,
    legacy_bytes: Callable[[], int],
    dashboard: Dashboard,
) -> Service:
    secret_store = KeptValues.below(settings.data_dir, unix_ms)
    actions = runner_settings(settings).actions
    return Service(
        key=key,
        name=settings.name,
        data_dir=settings.data_dir,
        peer=components.peer,
        store=components.store,
        network=network,
        blobs=components.blobs,
        logs_here=components.logs,
        copies=blob_fetcher,
        values=secret_store,
        submitter=Submitter(
            components.peer.replica, components.blobs, secret_store, actions, settings.data_dir / "called"
        ),
        stopping=stopping,
        started_at=trio.current_time(),
        count_network=network.counters,
        find_peer=network.find_peer,
        isolation=components.isolation,
        found_bytes=legacy_bytes,
        page_address=lambda: dashboard.address,
    )
