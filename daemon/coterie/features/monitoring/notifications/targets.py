"""Notification targets in the settings: webhooks, or any service that Apprise supports."""

import hashlib
import json
import os
from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import Final
from urllib.parse import urlsplit

from coterie.features.monitoring.notifications.result_changes import MATCH_ALL, NotificationFilter
from coterie.formats.secret_url import is_http, is_secret_reference, is_url, read_secret, redact_url
from coterie.system.installation import format_install_command
from coterie_protocols.errors import UserError

LIBRARY: Final = "apprise"
NO_LIBRARY_MESSAGE: Final = "this target requires the Apprise library, which is not installed"
INSTALL_HINT: Final = f"install it: {format_install_command(LIBRARY)}"
FINGERPRINT_CHARS: Final = 12
CHAT_HOSTS: Final = ("chat.googleapis.com", "discord.com", "discordapp.com", "hooks.slack.com")
"""Chat services whose URLs are https:// but that need their own message format instead of the webhook payload."""


@dataclass(frozen=True, slots=True)
class NotificationTarget:
    """A target and its filter. `problem` is set if it is unusable. Only `display_name` is safe to show."""

    display_name: str
    address: str = field(default="", repr=False)
    secret: str = field(default="", repr=False)
    problem: UserError | None = None
    scope: NotificationFilter = MATCH_ALL

    def compute_fingerprint(self, coterie: str) -> str:
        """Return a hash that identifies the target across members without revealing its URL."""
        return hashlib.sha256(json.dumps((coterie, self.address, self.scope)).encode()).hexdigest()[:FINGERPRINT_CHARS]

    @property
    def is_webhook(self) -> bool:
        """Whether the target receives the JSON payload instead of text."""
        return _is_webhook(self.address)


def _is_webhook(address: str) -> bool:
    return is_http(address) and urlsplit(address).hostname not in CHAT_HOSTS


def parse_target(address: str, secret: str = "", scope: NotificationFilter = MATCH_ALL) -> NotificationTarget:
    """Parse a target setting. An unusable target is returned with `problem` set, so that the daemon still starts."""
    display_name = redact_url(address)
    try:
        url, signing_key = read_secret(address, os.environ), read_secret(secret, os.environ)
        if not is_url(url):
            raise UserError(
                "the target is not a valid URL", "use a URL such as https://alerts.example.com/hook or slack://…"
            )
        if not _is_webhook(url) and find_spec(LIBRARY) is None:
            raise UserError(NO_LIBRARY_MESSAGE, INSTALL_HINT)
    except UserError as error:
        return NotificationTarget(display_name, problem=error)
    if is_secret_reference(address):
        display_name = f"{redact_url(url)} ({address})"
    return NotificationTarget(display_name, url, signing_key, scope=scope)
