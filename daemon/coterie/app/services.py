"""The parts of a daemon that need its network: what serves users, and what does duties for all members."""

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
    """The services behind the control socket, and the `work` of all parts, which ends when it is cancelled."""

    daemon: Service
    services: Services
    work: Sequence[Work]


def assemble_services(
    settings: Settings, key: SigningKey, parts: Parts, network: Libp2pNetwork, stopping: trio.Event
) -> RunningServices:
    """Builds them. Raises UserError where a file that the settings name cannot be used."""
    peer = parts.peer
    copies = Copies(parts.blobs, network, lambda: tuple(peer.replica.members), peer.believes_in, parts.quotas)
    inventory = _inventory(settings, parts)
    tidying = _tidying(settings, parts, inventory)
    page = Dashboard(settings.dashboard.address, settings.dashboard.enabled, settings.dashboard.hosts)
    daemon = _daemon(settings, key, parts, network, copies, stopping, lambda: inventory.found_bytes, page)
    duties = SharedDuties(peer, parts.blobs)
    reporting = CommitReporting(_reporting_settings(settings), peer, daemon, duties)
    lent = [keys.lent() for keys in settings.github.runners]
    queues = RunnerQueues(lent, peer, daemon.submitter, duties, settings.name)
    registered = RegisteredWorkflows(peer, parts.blobs, copies, key, daemon.submitter)
    watching = _watching(settings, parts, registered)
    discovery = _discovery(settings, parts, registered, duties, reporting, queues)
    explainer = Explainer(daemon, peer.replica.members.name_of)
    pings = Pings(settings.pings.coterie_target(), settings.pings.schedule_targets(), peer, explainer)
    targets = [keys.target() for keys in settings.notify]
    notifications = Notifications(targets, peer, explainer, duties, pings=pings.status)
    coterie_metrics = CoterieMetrics(peer.replica, settings.data_dir, unix_ms)
    for metrics in (ReachMetrics(network.report), coterie_metrics, DiskMetrics(inventory), queues):
        peer.metrics.include(metrics)
    older_releases = OlderReleases(peer, parts.store)
    services = Services(
        executions=parts.executions,
        triggers=Triggers(registered, watching, discovery),
        searching=network,
        blobs=_shared_blobs(settings, parts, network),
        reporting=network,
        served=ServedJobs.below(settings.data_dir, unix_ms),
        tasks=Tasks(peer, parts.blobs, copies),
        disk=Disk(settings.data_dir, inventory, tidying),
        overview=Overview(daemon),
        membership=Membership(peer, parts.blobs, key, settings.data_dir, daemon.invite, older_releases),
        notifying=notifications,
        page=page,
    )
    port = _metrics_port(settings, daemon)
    work: list[Work] = [
        copies.run,
        parts.checks.run,
        tidying.run,
        partial(peer.run, network, copies),
        partial(parts.quotas.tell, peer.deliver, peer.replica.members.name_of),
        older_releases.run,
        SealingAnew(peer, parts.blobs, key).run,
        watching.run,
        discovery.run,
        queues.run,
        notifications.run,
        pings.run,
        partial(parts.submitters.find, peer),
        *([reporting.run] if settings.github.report else ()),
        *([port.run] if port is not None else ()),
    ]
    return RunningServices(daemon, services, work)


def _watching(settings: Settings, parts: Parts, registered: RegisteredWorkflows) -> WatchedRepositories:
    return WatchedRepositories(
        WatchList(settings.data_dir / "repositories.json"),
        registered,
        parts.blobs,
        settings.data_dir / "commits",
        settings.repository_interval_s,
    )


def _discovery(
    settings: Settings,
    parts: Parts,
    registered: RegisteredWorkflows,
    duties: SharedDuties,
    reporting: CommitReporting,
    queues: RunnerQueues,
) -> Discovery:
    wanted = DiscoverySettings(
        owners=settings.github.owners,
        allow=settings.policy.allow,
        interval_s=settings.github.interval_s,
        webhook=settings.github.webhook,
        data_dir=settings.data_dir,
    )
    return Discovery(
        wanted,
        parts.peer,
        registered,
        parts.blobs,
        duties,
        Listing().list,
        unreported=reporting.problems,
        runner_queues=queues.views,
    )


def _shared_blobs(settings: Settings, parts: Parts, network: Libp2pNetwork) -> SharedBlobs:
    return SharedBlobs(
        parts.blobs,
        network,
        lambda: tuple(parts.peer.replica.members),
        network.exchange,
        lambda: [peer for peer in network.connected() if peer in settings.blob_readers],
    )


def _inventory(settings: Settings, parts: Parts) -> Inventory:
    return Inventory(
        replica=parts.peer.replica,
        store=parts.store,
        blobs=parts.blobs,
        sources=parts.executions.sources,
        limits=lambda room: Limits(settings.keep.days, settings.keep.bytes_max(room)),
        free_bytes=lambda: disk_usage(settings.data_dir).free,
        clock_bytes=lambda: parts.peer.replica.log.size_bytes,
        has_decided="keep" in settings.model_fields_set,
    )


def _tidying(settings: Settings, parts: Parts, inventory: Inventory) -> Tidying:
    return Tidying(
        inventory=inventory,
        changes=parts.peer.changes,
        blobs=parts.blobs,
        logs=parts.logs,
        quotas=parts.quotas,
        cache_bytes_max=settings.cache_bytes_max,
        wall_ms=unix_ms,
        others=(Mirrors(settings.data_dir / "mirrors").forget_unused,),
    )


def _metrics_port(settings: Settings, service: Service) -> MetricsPort | None:
    """Raises UserError where the token or the certificate cannot be used."""
    wanted = settings.metrics
    if not wanted.address:
        return None
    token = read_token(wanted.token_file, settings.data_dir)
    port = MetricsPort(wanted.address, token, service.metrics, wanted.certificate, wanted.key)
    port.check()
    return port


def _reporting_settings(settings: Settings) -> ReportingSettings:
    """Raises UserError where the key of the GitHub App cannot be used."""
    github = settings.github
    app = read_app_key(github.app_id, github.app_key, unix_ms) if github.report and github.app_key else None
    return ReportingSettings(github.owners, app)


def _daemon(
    settings: Settings,
    key: SigningKey,
    parts: Parts,
    network: Libp2pNetwork,
    copies: Copies,
    stopping: trio.Event,
    found_bytes: Callable[[], int],
    page: Dashboard,
) -> Service:
    values = KeptValues.below(settings.data_dir, unix_ms)
    actions = runner_settings(settings).actions
    return Service(
        key=key,
        name=settings.name,
        data_dir=settings.data_dir,
        peer=parts.peer,
        store=parts.store,
        network=network,
        blobs=parts.blobs,
        logs_here=parts.logs,
        copies=copies,
        values=values,
        submitter=Submitter(parts.peer.replica, parts.blobs, values, actions, settings.data_dir / "called"),
        stopping=stopping,
        started_at=trio.current_time(),
        count_network=network.counters,
        find_peer=network.find_peer,
        isolation=parts.isolation,
        found_bytes=found_bytes,
        page_address=lambda: page.address,
    )
