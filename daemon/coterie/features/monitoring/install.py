"""Starts notifications, pings and the metrics endpoint, and adds their routes, metrics and health checks."""

from functools import partial

from coterie.features.host import FeatureHost
from coterie.features.monitoring.alert_metrics import AlertMetrics, DiskMetrics
from coterie.features.monitoring.metrics_server import MetricsServer, read_token
from coterie.features.monitoring.notifications.pull_request_comments import PullRequestCommenter
from coterie.features.monitoring.notifications.service import NotificationService
from coterie.features.monitoring.notifications.summarizer import ChangeSummarizer, RunDetails
from coterie.features.monitoring.pings.service import PingService
from coterie.features.monitoring.reloading import ReloadableNotifications
from coterie.features.monitoring.routes import add_notification_routes, check_notifications
from coterie.features.monitoring.settings import MonitoringSettings
from coterie.forge.sync.outages import find_outages
from coterie.system.wall_clock import unix_ms


def install(host: FeatureHost) -> None:
    node, settings, extensions = host.node, host.read_settings(MonitoringSettings), host.extensions
    details = RunDetails(node.runs, host.blobs, host.blob_fetcher, host.links.get_url)
    summarizer = ChangeSummarizer(host.daemon, node.members.get_name, details)

    commenter = PullRequestCommenter(node, summarizer, settings.pull_request_comments, host.links.get_base_url)
    host.reloader.subscribe(
        ("pull_request_comments",),
        lambda changed: setattr(commenter, "mode", changed.read(MonitoringSettings).pull_request_comments),
    )
    extensions.update_pull_request_comment, extensions.may_quote_logs = commenter.update, commenter.may_quote_logs

    notifications = ReloadableNotifications(host.reloader, partial(_build_notifications, host, summarizer))
    extensions.tasks.append(notifications.run)
    extensions.checks.append(lambda: check_notifications(notifications.status()))
    add_notification_routes(extensions.routes, notifications)

    alerts = AlertMetrics(node, host.settings.data_dir, unix_ms, partial(find_outages, node))
    extensions.metrics += (alerts, DiskMetrics(host.inventory))
    if (config := settings.metrics).address:
        token = read_token(config.token_file, host.settings.data_dir)
        server = MetricsServer(config.address, token, host.daemon.render_metrics, config.certificate, config.key)
        server.check()
        extensions.tasks.append(server.run)


def _build_notifications(
    host: FeatureHost, summarizer: ChangeSummarizer, settings: MonitoringSettings
) -> tuple[NotificationService, PingService]:
    pings = PingService(
        settings.pings.resolve_coterie_target(), settings.pings.resolve_schedule_targets(), host.node, summarizer
    )
    targets = [entry.to_target() for entry in settings.notify]
    return NotificationService(targets, host.node, summarizer, host.singleton_tasks, pings=pings.status), pings
