"""The HTTP request for a ping, either in the Healthchecks format or from a URL with placeholders.

Sources: healthchecks.io/docs/http_api, "Pinging API"; cronitor.io/docs/telemetry-api. The placeholders also support the
push monitors of Uptime Kuma.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal
from urllib.parse import quote, urlsplit, urlunsplit

PingEvent = Literal["start", "success", "failure"]
PATHS: Final[Mapping[PingEvent, str]] = {"start": "/start", "success": "", "failure": "/fail"}
STATES: Final[Mapping[PingEvent, str]] = {"start": "run", "success": "complete", "failure": "fail"}
STATUSES: Final[Mapping[PingEvent, str]] = {"start": "", "success": "up", "failure": "down"}
MESSAGE_BYTES_MAX: Final = 10_000
PLACEHOLDER_CHARS_MAX: Final = 200
"""The maximum length of a message that is embedded in a URL."""
PLACEHOLDERS: Final = ("workflow", "state", "status", "message", "rid", "ms")
"""They replace the appended path and query. `workflow` is reduced to lowercase letters, digits and hyphens."""
_PLACEHOLDER: Final = re.compile(r"\{(\w*)\}")


@dataclass(frozen=True, slots=True)
class Ping:
    """One ping. `id` identifies the run and is the same for its start and its result. `duration_ms` is its run time."""

    event: PingEvent
    workflow: str = ""
    id: str = ""
    message: str = ""
    duration_ms: int = 0


@dataclass(frozen=True, slots=True)
class PingRequest:
    method: Literal["GET", "POST"]
    address: str
    body: bytes = b""


def find_unknown_placeholders(address: str) -> list[str]:
    """Return the placeholders in a URL that are not supported."""
    return [placeholder for placeholder in _PLACEHOLDER.findall(address) if placeholder not in PLACEHOLDERS]


def build_ping_request(ping: Ping, address: str) -> PingRequest | None:
    """Build the request for a ping. Return None for a start event if the URL cannot represent start events."""
    workflow = re.sub(r"[^a-z0-9]+", "-", ping.workflow.lower()).strip("-")
    message = ping.message.partition("\n")[0][:PLACEHOLDER_CHARS_MAX]
    replacements = workflow, STATES[ping.event], STATUSES[ping.event], message, ping.id, str(ping.duration_ms)
    values = dict(zip(PLACEHOLDERS, replacements, strict=True))
    filled = _PLACEHOLDER.sub(lambda placeholder: quote(values.get(placeholder[1], placeholder[0]), safe=""), address)
    placeholders = set(_PLACEHOLDER.findall(address))
    if placeholders & {"state", "status"}:
        return None if ping.event == "start" and "state" not in placeholders else PingRequest("GET", filled)
    parts = urlsplit(filled)
    query = "&".join(filter(None, (parts.query, f"rid={ping.id}" if ping.id else "")))
    url = urlunsplit((parts.scheme, parts.netloc, parts.path.rstrip("/") + PATHS[ping.event], query, ""))
    return PingRequest("POST", url, ping.message.encode("utf-8", "replace")[:MESSAGE_BYTES_MAX])
