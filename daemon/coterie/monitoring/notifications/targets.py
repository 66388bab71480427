"""Reads a target for messages from the settings: a webhook, or any service that Apprise knows."""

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
NO_LIBRARY: Final = "messages to it need a library that is not installed"
INSTALL: Final = "install it where the daemon is: pip install 'coterie[notify]'"
MARK_CHARS: Final = 12
CHATS: Final = ("chat.googleapis.com", "discord.com", "discordapp.com", "hooks.slack.com")
"""Their addresses are copied from them as https://…, and want a message in a form of their own."""


@dataclass(frozen=True, slots=True)
class Target:
    """A target, and what it hears of. `problem` says why nothing can be sent there; only `shown` is for all eyes."""

    shown: str
    address: str = field(default="", repr=False)
    secret: str = field(default="", repr=False)
    problem: UserError | None = None
    scope: Scope = EVERYTHING

    def mark(self, coterie: str) -> str:
        """Names it among the members that have the same one, and tells it to nobody."""
        return hashlib.sha256(json.dumps((coterie, self.address, self.scope)).encode()).hexdigest()[:MARK_CHARS]

    @property
    def is_webhook(self) -> bool:
        """Does it get the document, in place of a text?"""
        return _is_webhook(self.address)


def _is_webhook(address: str) -> bool:
    return is_http(address) and urlsplit(address).hostname not in CHATS


def read_target(address: str, secret: str = "", scope: Scope = EVERYTHING) -> Target:
    """The target that a setting means. One that cannot be used keeps no daemon from starting."""
    shown = shortened(address)
    try:
        found, key = read_secret(address, os.environ), read_secret(secret, os.environ)
        if not is_address(found):
            raise UserError("there is no address", "write it like https://alerts.example.com/hook or slack://…")
        if not _is_webhook(found) and find_spec(LIBRARY) is None:
            raise UserError(NO_LIBRARY, INSTALL)
    except UserError as error:
        return Target(shown, problem=error)
    if stands_elsewhere(address):
        shown = f"{shortened(found)} ({address})"
    return Target(shown, found, key, scope=scope)
