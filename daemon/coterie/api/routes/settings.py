"""The routes that report and apply changes in the daemon's settings."""

import os

from fastapi import APIRouter
from starlette.background import BackgroundTask
from starlette.responses import Response

from coterie.api.responses import Stopping, build_json_response, describe_response
from coterie.cluster.interface import Daemon
from coterie.settings.reloader import SettingsReloader, SettingsStatusView


def build_settings_router(daemon: Daemon, reloader: SettingsReloader) -> APIRouter:
    """Create the routes /v1/settings/status and /v1/restart."""
    router = APIRouter()

    @router.get("/v1/settings/status", **describe_response(SettingsStatusView))
    async def settings_status() -> Response:
        """Reload the settings file if it has changed, and list the settings that need a restart."""
        return build_json_response(reloader.get_status())

    async def stop() -> None:
        daemon.stop()

    @router.post("/v1/restart", **describe_response(Stopping, 202))
    async def restart() -> Response:
        """Shut down gracefully after this response has been sent, then start again with the same process ID."""
        reloader.request_restart()
        response = build_json_response(Stopping(os.getpid()), 202)
        response.background = BackgroundTask(stop)
        return response

    return router
