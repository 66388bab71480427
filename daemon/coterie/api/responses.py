"""JSON responses, serialized directly from dataclasses. The `schema` field identifies the type of a document.

Most views are defined in `coterie.cluster.views`, `coterie.cluster.triggers.views` and `coterie.engine.service.views`.
"""

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, wraps
from typing import Any, Final, Literal, ParamSpec

from fastapi import FastAPI
from pydantic_core import to_json
from starlette.responses import Response

from coterie.cluster.views import IsolationView

_Params = ParamSpec("_Params")
_INCLUDE_SCHEMAS: Final = ContextVar("described", default=False)
"""Whether the routes that are being created should declare their response schemas."""


@dataclass(frozen=True, slots=True)
class Health:
    """The result of a health check. Unlike the status, its cost does not grow with the history."""

    isolation: IsolationView | None = None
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


def describe_response(view: type, status: int = 200) -> dict[str, Any]:
    """Return the route decorator arguments that declare `view` as the response schema."""
    responses = {status: {"model": view}} if _INCLUDE_SCHEMAS.get() else {}
    return {"status_code": status, "response_model": None, "responses": responses}


def defer_response_schemas(create: Callable[_Params, FastAPI]) -> Callable[_Params, FastAPI]:
    """Decorate an application factory so that response schemas are built only when the OpenAPI document is requested.

    Nothing else uses the schemas, and building them takes FastAPI a tenth of the daemon's startup time.
    """

    @wraps(create)
    def create_without_schemas(*args: _Params.args, **kwargs: _Params.kwargs) -> FastAPI:
        @cache
        def openapi() -> dict[str, Any]:
            token = _INCLUDE_SCHEMAS.set(True)
            try:
                return create(*args, **kwargs).openapi()
            finally:
                _INCLUDE_SCHEMAS.reset(token)

        app = create(*args, **kwargs)
        app.openapi = openapi  # type: ignore[method-assign]  # FastAPI's documented way to customize the schema
        return app

    return create_without_schemas
