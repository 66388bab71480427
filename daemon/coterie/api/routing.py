"""Declares routes, each with the audiences that may call it. An audience that a route does not name is denied."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from functools import cache, wraps
from inspect import signature
from re import Pattern
from typing import Any, Final, TypeVar, get_args

from fastapi import APIRouter
from starlette.convertors import PathConvertor, register_url_convertor
from starlette.responses import Response
from starlette.routing import compile_path

from coterie.api.guard import Application
from coterie.api.responses import build_json_response


class _MultilinePath(PathConvertor):
    """A job's name has the values of its matrix, which can have line feeds."""

    regex = "(?s:.*)"


register_url_convertor("path", _MultilinePath())


class Audience(Enum):
    """Those who may call a route in addition to the owner of the control socket, who may call all routes."""

    DASHBOARD = "dashboard"
    """The owner's browser, after `coterie dashboard`."""
    LINK = "link"
    """Anyone who has the link to the run in the route's path."""
    READER = "reader"
    """A signed-in person, for the runs of the repositories that the forge lets them read."""
    WRITER = "writer"
    """A signed-in person, for the repositories that the forge lets them change."""


DASHBOARD: Final = Audience.DASHBOARD
LINK: Final = Audience.LINK
READER: Final = Audience.READER
WRITER: Final = Audience.WRITER

Handler = TypeVar("Handler", bound=Callable[..., Awaitable[object]])


@dataclass(frozen=True, slots=True)
class Route:
    """An operation of the API. `options` are passed on to FastAPI."""

    method: str
    path: str
    handler: Callable[..., Awaitable[object]]
    audiences: frozenset[Audience]
    status: int
    media_type: str
    options: dict[str, Any]
    streams_body: bool = False
    """Whether the handler reads the body itself, and enforces its own limits."""

    @property
    def view(self) -> type | None:
        """The type of the JSON document that the route returns, according to its handler's annotation."""
        return next((kind for kind in self._list_results() if not issubclass(kind, Response)), None)

    def add_to(self, router: APIRouter, *, with_schema: bool = False) -> None:
        """Make `router` serve this route. Schemas are optional, because they take a tenth of the daemon's start."""

        @wraps(self.handler)
        async def respond(**arguments: object) -> Response:
            result = await self.handler(**arguments)
            return result if isinstance(result, Response) else build_json_response(result, self.status)

        options = dict(self.options, methods=[self.method], status_code=self.status, response_model=None)
        if self.media_type:
            options["responses"] = {self.status: {"content": {self.media_type: {}}}}
        if self.view is not None:
            options["responses"] = {self.status: {"model": self.view}} if with_schema else {}
        elif (response_class := self._list_results()[0]) is not Response:
            options["response_class"] = response_class
        router.add_api_route(self.path, respond, **options)

    def _list_results(self) -> tuple[type, ...]:
        annotation = signature(self.handler).return_annotation
        return get_args(annotation) or (annotation,)


class Routes:
    """The routes of an API, in the order in which they are matched.

    A handler takes its parameters as in FastAPI, and returns a dataclass, which is sent as JSON, or a `Response`.
    """

    def __init__(self) -> None:
        self._routes: list[Route] = []

    def __iter__(self) -> Iterator[Route]:
        return iter(self._routes)

    def add(
        self,
        method: str,
        path: str,
        *audiences: Audience,
        status: int = 200,
        media_type: str = "",
        streams_body: bool = False,
        **options: Any,
    ) -> Callable[[Handler], Handler]:
        """Return a decorator that declares a route. `media_type` describes a response that is not JSON."""
        refused = {WRITER} if method == "GET" else {LINK, READER}
        if not refused.isdisjoint(audiences):
            raise ValueError(f"{method} {path}: links and readers may only use GET, and writers only other methods")

        def declare(handler: Handler) -> Handler:
            self._routes.append(
                Route(method, path, handler, frozenset(audiences), status, media_type, options, streams_body)
            )
            return handler

        return declare

    def get(self, path: str, *audiences: Audience, **options: Any) -> Callable[[Handler], Handler]:
        return self.add("GET", path, *audiences, **options)

    def post(self, path: str, *audiences: Audience, **options: Any) -> Callable[[Handler], Handler]:
        return self.add("POST", path, *audiences, **options)

    def put(self, path: str, *audiences: Audience, **options: Any) -> Callable[[Handler], Handler]:
        return self.add("PUT", path, *audiences, **options)

    def delete(self, path: str, *audiences: Audience, **options: Any) -> Callable[[Handler], Handler]:
        return self.add("DELETE", path, *audiences, **options)

    def extend(self, routes: Iterable[Route]) -> None:
        self._routes += routes

    def find(self, audience: Audience, method: str, path: str) -> tuple[Route, dict[str, str]] | None:
        """Return the route that would serve a request, and the parameters in its path, if `audience` may call it."""
        for route in self._routes:
            if route.method == method and (match := _compile(route.path).match(path)):
                # As in Starlette, the pattern also matches before a final line feed.
                return (route, match.groupdict()) if audience in route.audiences and match[0] == path else None
        return None

    def add_to(self, router: APIRouter, *, with_schemas: bool = False) -> None:
        for route in self._routes:
            route.add_to(router, with_schema=with_schemas)


@dataclass(frozen=True, slots=True)
class Api:
    """`app` serves all `routes` with the owner's authority. A server for another audience asks `routes` first."""

    app: Application
    routes: Routes


@cache
def _compile(path: str) -> Pattern[str]:
    return compile_path(path)[0]
