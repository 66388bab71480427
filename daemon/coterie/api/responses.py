"""JSON responses, serialized directly from dataclasses. The `schema` field identifies the type of a document.

Most views are defined in the `views` modules of `coterie.cluster` and `coterie.engine.service`.
"""

from dataclasses import dataclass
from typing import Literal

from pydantic_core import to_json
from starlette.responses import Response

from coterie.cluster.status_views import IsolationView


@dataclass(frozen=True, slots=True)
class Health:
    """The result of a health check. Unlike the status, its cost does not grow with the history.

    It `has_descriptor` if a file descriptor has arrived with the request.
    """

    version: str
    isolation: IsolationView | None = None
    has_descriptor: bool = False
    status: Literal["ok"] = "ok"
    schema: Literal["coterie.health/1"] = "coterie.health/1"


@dataclass(frozen=True, slots=True)
class Stopping:
    """Confirmation that the daemon has started a graceful shutdown. `pid` is its process ID."""

    pid: int
    schema: Literal["coterie.stopping/1"] = "coterie.stopping/1"


@dataclass(frozen=True, slots=True)
class Source:
    """An uploaded source tree. `source` is its ID, which is valid for one submission."""

    source: str
    bytes: int
    schema: Literal["coterie.source/1"] = "coterie.source/1"


@dataclass(frozen=True, slots=True)
class Problem:
    """An error response (RFC 9457), with a stable `code`, a `hint` at the next step, and the CLI's `exit_code`."""

    type: str
    title: str
    status: int
    code: str
    detail: str
    hint: str
    exit_code: int
    schema: Literal["coterie.problem/1"] = "coterie.problem/1"


def build_json_response(view: object, status: int = 200) -> Response:
    return Response(to_json(view), status, media_type="application/json")
