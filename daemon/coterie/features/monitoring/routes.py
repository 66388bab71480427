"""The routes for `coterie notify`, and the health check of notifications."""

from collections.abc import Iterator

from coterie.api.routing import DASHBOARD, Routes
from coterie.cluster.health_checks import CheckView
from coterie.features.monitoring.notifications.views import (
    NotificationsApi,
    NotificationsView,
    NotificationTestView,
    PingView,
    TargetView,
)


def add_notification_routes(routes: Routes, notifier: NotificationsApi) -> None:
    @routes.get("/v1/notifications", DASHBOARD)
    async def notifications() -> NotificationsView:
        """List this machine's notification targets (abbreviated), the machine that sends to each, and any problems."""
        return notifier.status()

    @routes.post("/v1/notifications/test")
    async def test() -> NotificationTestView:
        """Send a test message to every target. Responds once each delivery has succeeded or failed."""
        return await notifier.test()


def check_notifications(status: NotificationsView) -> Iterator[CheckView]:
    """Report the notification targets and pings whose delivery failed."""
    targets: tuple[TargetView | PingView, ...] = (*status.targets, *status.pings)
    for target in targets:
        if target.problem:
            yield CheckView("notifications", "warn", f"{target.target}: {target.problem}", target.hint)
    if targets and not any(target.problem for target in targets):
        names = ", ".join(dict.fromkeys(target.target for target in targets))
        yield CheckView("notifications", "ok", f"sent to {names}")
