"""Assembles the daemon's services and features around mocks, for tests of how they are connected."""

from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import MagicMock, Mock, patch

import trio

from coterie.api.routes.application import create_api
from coterie.api.routing import Api, Routes
from coterie.app import services
from coterie.settings.reloader import SettingsReloader
from protocols.builders import key


def assemble(data_dir: Path) -> services.RunningServices:
    reloader = SettingsReloader(None, {"data_dir": data_dir})
    with patch.object(services, "find_given_key", return_value=None), patch("trio.current_time", return_value=0.0):
        return services.build_services(reloader.initial, key(1), MagicMock(), MagicMock(), trio.Event(), reloader)


@cache
def get_complete_api() -> Api:
    """Return an API with the routes of all features. It describes them, but cannot serve them."""
    with TemporaryDirectory() as directory:
        assembled = assemble(Path(directory))
    return create_api(assembled.daemon, assembled.services, Mock(), "0")


def get_all_routes() -> Routes:
    return get_complete_api().routes
