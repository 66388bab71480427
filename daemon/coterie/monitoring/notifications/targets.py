"""Notification targets in the settings: webhooks, or any service that Apprise supports."""

import hashlib
import json
import os
from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import Final
from urllib.parse import urlsplit

from coterie.formats.secret_url import is_address, is_http, read_secret, shortened, stands_elsewhere
from coterie.monitoring.notifications.result_changes import EVERYTHING, Scope
from coterie_protocols.errors import UserError

LIBRARY: Final = "apprise"
NO_LIBRARY: Final = "this target requires the Apprise library, which is not installed"
INSTALL: Final = "install it in the daemon's environment: pip install 'coterie[notify]'"
MARK_CHARS: Final = 12
CHATS: Final = ("chat.googleapis.com", "discord.com", "discordapp.com", "hooks.slack.com")
"""Chat services whose URLs are https:// but that need their own message format instead of the webhook payload."""


@dataclass(frozen=True, slots=True)
class Target:
    """A target and its filter. `problem` is set if it is unusable. Only `display_name` is safe to show."""

    shown: str
    address: str = field(default="", repr=False)
    secret: str = field(default="", repr=False)
    problem: UserError | None = None
    scope: Scope = EVERYTHING

    def mark(self, coterie: str) -> str:
        """Return a hash that identifies the target across members without revealing its URL."""
        return hashlib.sha256(json.dumps((coterie, self.address, self.scope)).encode()).hexdigest()[:MARK_CHARS]

    @property
    def is_webhook(self) -> bool:
        """Whether the target receives the JSON payload instead of text."""
        return _is_webhook(self.address)


def _is_webhook(address: str) -> bool:
    return is_http(address) and urlsplit(address).hostname not in CHATS


def read_target(address: str, secret: str = "", scope: Scope = EVERYTHING) -> Target:
    """Parse a target setting. An unusable target is returned with `problem` set, so that the daemon still starts."""
    display_name = shortened(address)
    try:
        url, signing_key = read_secret(address, os.environ), read_secret(secret, os.environ)
        if not is_address(url):
            raise UserError(
                "the target is not a valid URL", "use a URL such as https://alerts.example.com/hook or slack://…"
            )
        if not _is_webhook(url) and find_spec(LIBRARY) is None:
            raise UserError(NO_LIBRARY, INSTALL)
    except UserError as error:
        return Target(display_name, problem=error)
    if stands_elsewhere(address):
        display_name = f"{shortened(url)} ({address})"
    return Target(display_name, url, signing_key, scope=scope)
