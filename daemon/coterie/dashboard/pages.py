"""Serves the page's files, and lets a browser in that has a token."""

from collections.abc import Callable
from http import HTTPStatus
from typing import Annotated, Any, Final, cast

from pydantic import BaseModel, ConfigDict, Field, ValidationError
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route, Router

from coterie.api.guard import Application, Guard
from coterie.api.problems import RequestRefused
from coterie.dashboard.files import ASSETS_PATH, PageFile, PageFiles
from coterie.dashboard.guard import OPEN_IT, cookie_name, require_session
from coterie.dashboard.sessions import Sessions

SESSION_PATH: Final = "/session"
FOR_EVER: Final = "public, max-age=31536000, immutable"


class TokenBody(BaseModel):
    """The token that opens the page."""

    model_config = ConfigDict(extra="forbid")

    token: Annotated[str, Field(max_length=128)]


def pages_app(files: Callable[[], PageFiles], sessions: Sessions) -> Application:
    """The application. Each address but those of files is one of the page itself, which shows what belongs there."""

    async def begin(request: Request) -> Response:
        session = sessions.begin(await _token_in(request))
        if session is None:
            raise RequestRefused(HTTPStatus.UNAUTHORIZED, "this address has been used, or is too old", OPEN_IT)
        response = JSONResponse({"header": session.value}, headers={"cache-control": "no-store"})
        response.set_cookie(cookie_name(request.headers), session.cookie, httponly=True, samesite="strict")
        return response

    async def look(request: Request) -> Response:
        require_session(request.scope, request.headers, sessions)
        return JSONResponse({}, headers={"cache-control": "no-store"})

    async def asset(request: Request) -> Response:
        found = files().asset(request.url.path)
        return _missing() if found is None else _answer(request, found, FOR_EVER)

    async def page(request: Request) -> Response:
        is_file = "." in request.url.path.removeprefix("/") and request.url.path.count("/") == 1
        return _missing() if is_file else _answer(request, files().index, "no-cache")

    router = Router(
        routes=[
            Route(SESSION_PATH, begin, methods=["POST"]),
            Route(SESSION_PATH, look, methods=["GET"]),
            Route(f"{ASSETS_PATH}{{path:path}}", asset),
            Route("/{path:path}", page),
        ]
    )
    return Guard(cast("Any", router), streamed=frozenset(), large={})


async def _token_in(request: Request) -> str:
    """The token in a request's body. JSON alone is taken: forms of other sites cannot send it."""
    if request.headers.get("content-type", "").partition(";")[0] != "application/json":
        raise RequestRefused(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "the token has to be sent as JSON")
    try:
        return TokenBody.model_validate_json(await request.body()).token
    except ValidationError:
        raise RequestRefused(HTTPStatus.UNPROCESSABLE_ENTITY, "there is no token in the request") from None


def _answer(request: Request, file: PageFile, kept: str) -> Response:
    headers = {"cache-control": kept, "vary": "accept-encoding"}
    if "gzip" not in request.headers.get("accept-encoding", ""):
        return Response(file.data, headers=headers, media_type=file.media_type)
    return Response(file.packed, headers={**headers, "content-encoding": "gzip"}, media_type=file.media_type)


def _missing() -> Response:
    return Response(b"there is no such file\n", HTTPStatus.NOT_FOUND, media_type="text/plain")
