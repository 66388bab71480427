"""Runs the notification and ping services, and replaces them when their settings change."""

from collections.abc import Callable

import trio

from coterie.features.monitoring.notifications.service import NotificationService
from coterie.features.monitoring.notifications.views import NotificationsView, NotificationTestView
from coterie.features.monitoring.pings.service import PingService
from coterie.features.monitoring.settings import MonitoringSettings
from coterie.settings.reloader import SettingsReloader
from coterie.settings.settings import Settings


class ReloadableNotifications:
    """The `NotificationsApi` of the services that `build` returns for the current settings."""

    def __init__(
        self, reloader: SettingsReloader, build: Callable[[MonitoringSettings], tuple[NotificationService, PingService]]
    ) -> None:
        self._build = build
        self._notifications, self._pings = build(reloader.current.read(MonitoringSettings))
        reloader.subscribe(("notify", "pings"), self._replace_services)
        self.run = reloader.rerun_on_change(("notify", "pings"), self._run_services)

    def _replace_services(self, settings: Settings) -> None:
        self._notifications, self._pings = self._build(settings.read(MonitoringSettings))

    async def _run_services(self, _: Settings) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._notifications.run)
            nursery.start_soon(self._pings.run)

    def status(self) -> NotificationsView:
        return self._notifications.status()

    async def test(self) -> NotificationTestView:
        return await self._notifications.test()
