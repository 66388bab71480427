"""Answers routes with a dataclass, turned into JSON as it is. Its `schema` names the shape of the document.

Most are those of `coterie.cluster.views`, `coterie.cluster.triggers.views` and `coterie.engine.service.views`.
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

_Parts = ParamSpec("_Parts")
_DESCRIBED: Final = ContextVar("described", default=False)
"""Are the routes that are made now to tell the shapes of their answers?"""


@dataclass(frozen=True, slots=True)
class Health:
    """The daemon serves. Unlike its status this costs nothing to ask for, however long its history is."""

    isolation: IsolationView | None = None
    status: Literal["ok"] = "ok"
    schema: Literal["coterie.health/1"] = "coterie.health/1"


@dataclass(frozen=True, slots=True)
class Stopping:
    """The daemon has begun a clean exit; `pid` is its process."""

    pid: int
    schema: Literal["coterie.stopping/1"] = "coterie.stopping/1"


@dataclass(frozen=True, slots=True)
class Source:
    """An uploaded source tree, to be named once by a submission."""

    source: str
    bytes: int
    schema: Literal["coterie.source/1"] = "coterie.source/1"


@dataclass(frozen=True, slots=True)
class Problem:
    """The reason for which a request failed (RFC 9457): a stable `code`, the next step, and a command's exit code."""

    type: str
    title: str
    status: int
    code: str
    detail: str
    hint: str
    exit_code: int
    schema: Literal["coterie.problem/1"] = "coterie.problem/1"


def json_answer(view: object, status: int = 200) -> Response:
    """The document of a view."""
    return Response(to_json(view), status, media_type="application/json")


def answers(view: type, status: int = 200) -> dict[str, Any]:
    """The OpenAPI description of a route that answers with `view`."""
    responses = {status: {"model": view}} if _DESCRIBED.get() else {}
    return {"status_code": status, "response_model": None, "responses": responses}


def described_when_asked(create: Callable[_Parts, FastAPI]) -> Callable[_Parts, FastAPI]:
    """Lets an application do without the shapes of its answers, until somebody asks for its OpenAPI document.

    Nothing else needs them, and FastAPI takes a tenth of a daemon's start to work them out.
    """

    @wraps(create)
    def create_briefly(*parts: _Parts.args, **named: _Parts.kwargs) -> FastAPI:
        @cache
        def openapi() -> dict[str, Any]:
            before = _DESCRIBED.set(True)
            try:
                return create(*parts, **named).openapi()
            finally:
                _DESCRIBED.reset(before)

        app = create(*parts, **named)
        app.openapi = openapi  # type: ignore[method-assign]  # FastAPI's own way to change the document
        return app

    return create_briefly


def use(*_: object) -> None:
    """Routes register themselves by their decorators; this tells type checkers that they are used."""
