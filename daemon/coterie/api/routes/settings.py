"""The routes that report and apply changes in the daemon's settings."""

import os
from collections.abc import Callable

from starlette.background import BackgroundTask
from starlette.responses import Response

from coterie.api.bodies import SharedSettingBody
from coterie.api.responses import Stopping, build_json_response
from coterie.api.routing import Routes
from coterie.settings.reloader import SettingsReloader, SettingsStatusView
from coterie.settings.sharing import SharedSettings, SharedSettingsView


def add_shared_settings_routes(routes: Routes, shared: SharedSettings) -> None:
    @routes.get("/v1/settings/shared")
    async def shared_settings() -> SharedSettingsView:
        """List the shared settings, and whether this machine uses them."""
        return shared.get_view()

    @routes.post("/v1/settings/shared")
    async def change_shared_setting(body: SharedSettingBody) -> SharedSettingsView:
        """Set or remove a shared setting. Only for admins."""
        return await shared.change(body.name, body.values)


def add_settings_routes(routes: Routes, stop_daemon: Callable[[], None], reloader: SettingsReloader) -> None:
    @routes.get("/v1/settings/status")
    async def settings_status() -> SettingsStatusView:
        """Reload the settings file if it has changed, and list the settings that need a restart."""
        return reloader.get_status()

    async def stop() -> None:
        stop_daemon()

    @routes.post("/v1/restart", status=202)
    async def restart() -> Stopping | Response:
        """Shut down gracefully after this response has been sent, then start again with the same process ID."""
        reloader.request_restart()
        response = build_json_response(Stopping(os.getpid()), 202)
        response.background = BackgroundTask(stop)
        return response
