"""A subprocess that sends one message with Apprise, which is a large library that blocks on network I/O.

It reads {"address", "title", "message", "is_bad_news"} as JSON from standard input and writes {"problem"}, which is
empty if the message was delivered.
"""

import json
import re
import sys
from collections.abc import Mapping
from contextlib import redirect_stdout
from typing import Any, Final

import apprise

SEND_S_MAX: Final = 30.0
UNSUPPORTED_URL_MESSAGE: Final = "Apprise does not support this URL; see https://appriseit.com/services"
MARKDOWN_SERVICES: Final = frozenset(("Discord", "Fluxer", "Guilded", "Mattermost", "Revolt", "Ryver"))
"""Services that render plain text as Markdown, and support backslash escapes. Others, such as Zulip, apply it."""
MARKDOWN_TITLE_SERVICES: Final = MARKDOWN_SERVICES | {"Power Automate / Workflows (for MSTeams)"}
"""Apprise escapes only the body of a Teams card."""
_MARKDOWN_SYNTAX: Final = re.compile(r"[\\`*_\[\]~|#>]")
_ACTIVE_MARKUP_START: Final = re.compile(r"@|<(?=\s*[a-z!#])|\](?=\s*[(:])", re.IGNORECASE)
"""A zero-width space after it disables a mention, a tag such as `<img>` or `<at>`, or a Markdown link or image.

Unlike a backslash, it is invisible in plain text, so it suits every service.
"""
_IPV6_URL_START: Final = r"https?://\[[0-9a-fA-F:.]+\](?::[0-9]+)?/"
"""The final slash ensures that the brackets are not followed by the target of a Markdown link."""


def _escape(markup: re.Pattern[str], template: str, text: str) -> str:
    """Replace each match of `markup` with `template`, except for the brackets around the IPv6 address of a URL."""
    pattern = re.compile(f"(?P<url>{_IPV6_URL_START})|{markup.pattern}", markup.flags)
    return pattern.sub(lambda match: match["url"] or match.expand(template), text)


def send_message(message: Mapping[str, Any]) -> str:
    """Send the message. Return an error description, or an empty string on success."""
    asset = apprise.AppriseAsset(app_id="Coterie", app_desc="Coterie", app_url="", async_mode=False)
    service = apprise.Apprise.instantiate(message["address"], asset=asset)
    if service is None:
        return UNSUPPORTED_URL_MESSAGE
    if "overflow=" not in message["address"]:
        service.overflow_mode = apprise.OverflowMode.TRUNCATE
    title, body = (_escape(_ACTIVE_MARKUP_START, "\\g<0>\u200b", message[part]) for part in ("title", "message"))
    if str(service.service_name) in MARKDOWN_TITLE_SERVICES:
        title = _escape(_MARKDOWN_SYNTAX, r"\\\g<0>", title)
    if str(service.service_name) in MARKDOWN_SERVICES:
        body = _escape(_MARKDOWN_SYNTAX, r"\\\g<0>", body)
    sender = apprise.Apprise(asset=asset)
    sender.add(service)
    sent = sender.notify(
        body=body,
        title=title,
        notify_type=apprise.NotifyType.FAILURE if message["is_bad_news"] else apprise.NotifyType.SUCCESS,
        body_format=apprise.NotifyFormat.TEXT,
        timeout=SEND_S_MAX,
    )
    return "" if sent else " ".join(entry.message for entry in sent.logs()) or "the service rejected the message"


if __name__ == "__main__":
    with redirect_stdout(sys.stderr):  # keep plugin output out of the JSON response
        problem = send_message(json.load(sys.stdin))
    json.dump({"problem": problem}, sys.stdout)
