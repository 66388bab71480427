"""Builds the server for run links and sign-in from the `run_links` setting."""

import os

from coterie.features.people.settings import SignInConfig, WebServerConfig
from coterie.features.people.web.oauth import OAuthClient
from coterie.features.people.web.routes import Backend
from coterie.features.people.web.server import WebServer
from coterie.features.people.web.sessions import PersonSessions
from coterie.features.people.web.sign_in import SignIn
from coterie.features.people.web.viewers import PermissionCache
from coterie.forge.hosts import parse_host
from coterie.settings.run_links_setting import SIGN_IN_CALLBACK_PATH
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError


def build_web_server(config: WebServerConfig, backend: Backend) -> WebServer:
    """Raise UserError if the sign-in settings are unusable."""
    if config.sign_in is None:
        return WebServer(config.address, backend, None)
    host, links, url = parse_host(config.sign_in.forge, os.environ), backend.links, config.url.lower()
    oauth = OAuthClient(host, config.sign_in.client_id, _read_secret(config.sign_in), url + SIGN_IN_CALLBACK_PATH)
    sessions = PersonSessions(links.node, links.key, url, host.name, unix_ms)
    return WebServer(config.address, backend, SignIn(oauth, sessions, PermissionCache(backend.replica, backend.people)))


def check_web_settings(config: WebServerConfig) -> None:
    """Raise UserError if the sign-in settings are unusable."""
    if config.sign_in is not None:
        parse_host(config.sign_in.forge, os.environ)
        _read_secret(config.sign_in)


def _read_secret(config: SignInConfig) -> str:
    try:
        return (
            config.client_secret_file.read_text(errors="replace").strip()
            if config.client_secret_file
            else config.client_secret
        )
    except OSError as error:
        raise UserError(
            f"cannot read the OAuth client secret from {config.client_secret_file}: {error.strerror}",
            "correct `client_secret_file` in `run_links.sign_in`",
        ) from None
