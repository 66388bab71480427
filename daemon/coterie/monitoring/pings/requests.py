"""The request that a ping is: in the form of Healthchecks, or by an address with places to fill.

Sources: healthchecks.io/docs/http_api, "Pinging API"; cronitor.io/docs/telemetry-api. The places also cover the push
monitors of Uptime Kuma.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal
from urllib.parse import quote, urlsplit, urlunsplit

Event = Literal["start", "success", "failure"]
PATHS: Final[Mapping[Event, str]] = {"start": "/start", "success": "", "failure": "/fail"}
STATES: Final[Mapping[Event, str]] = {"start": "run", "success": "complete", "failure": "fail"}
STATUSES: Final[Mapping[Event, str]] = {"start": "", "success": "up", "failure": "down"}
MESSAGE_BYTES_MAX: Final = 10_000
PLACE_CHARS_MAX: Final = 200
"""The length of a message within an address."""
PLACES: Final = ("workflow", "state", "status", "message", "rid", "ms")
_PLACE: Final = re.compile(r"\{(\w*)\}")


@dataclass(frozen=True, slots=True)
class Ping:
    """A sign of life. `id` is that of the run, the same from its start to its end, `lasted_ms` the time between."""

    event: Event
    workflow: str = ""
    id: str = ""
    message: str = ""
    lasted_ms: int = 0


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request."""

    method: Literal["GET", "POST"]
    address: str
    body: bytes = b""


def unknown_places(address: str) -> list[str]:
    """The places in an address that nothing fills."""
    return [place for place in _PLACE.findall(address) if place not in PLACES]


def request_for(ping: Ping, address: str) -> Request | None:
    """The request; None where the service has no word for a start."""
    workflow = re.sub(r"[^a-z0-9]+", "-", ping.workflow.lower()).strip("-")
    message = ping.message.partition("\n")[0][:PLACE_CHARS_MAX]
    told = workflow, STATES[ping.event], STATUSES[ping.event], message, ping.id, str(ping.lasted_ms)
    values = dict(zip(PLACES, told, strict=True))
    filled = _PLACE.sub(lambda place: quote(values.get(place[1], place[0]), safe=""), address)
    places = set(_PLACE.findall(address))
    if places & {"state", "status"}:
        return None if ping.event == "start" and "state" not in places else Request("GET", filled)
    parts = urlsplit(filled)
    query = "&".join(filter(None, (parts.query, f"rid={ping.id}" if ping.id else "")))
    whole = urlunsplit((parts.scheme, parts.netloc, parts.path.rstrip("/") + PATHS[ping.event], query, ""))
    return Request("POST", whole, ping.message.encode("utf-8", "replace")[:MESSAGE_BYTES_MAX])
