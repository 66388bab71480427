"""Routes for the dashboard's static files and for exchanging a sign-in token for a session."""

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
    """Request body that carries a sign-in token."""

    model_config = ConfigDict(extra="forbid")

    token: Annotated[str, Field(max_length=128)]


def pages_app(files: Callable[[], PageFiles], sessions: Sessions) -> Application:
    """Build the ASGI application. Paths that do not name a file return `index.html`, for client-side routing."""

    async def create_session(request: Request) -> Response:
        session = sessions.begin(await _token_in(request))
        if session is None:
            raise RequestRefused(HTTPStatus.UNAUTHORIZED, "this sign-in URL has expired or was already used", OPEN_IT)
        response = JSONResponse({"header": session.value}, headers={"cache-control": "no-store"})
        response.set_cookie(cookie_name(request.headers), session.cookie, httponly=True, samesite="strict")
        return response

    async def check_session(request: Request) -> Response:
        require_session(request.scope, request.headers, sessions)
        return JSONResponse({}, headers={"cache-control": "no-store"})

    async def serve_asset(request: Request) -> Response:
        file = files().asset(request.url.path)
        return _missing() if file is None else _answer(request, file, FOR_EVER)

    async def serve_index(request: Request) -> Response:
        is_file = "." in request.url.path.removeprefix("/") and request.url.path.count("/") == 1
        return _missing() if is_file else _answer(request, files().index, "no-cache")

    router = Router(
        routes=[
            Route(SESSION_PATH, create_session, methods=["POST"]),
            Route(SESSION_PATH, check_session, methods=["GET"]),
            Route(f"{ASSETS_PATH}{{path:path}}", serve_asset),
            Route("/{path:path}", serve_index),
        ]
    )
    return Guard(cast("Any", router), streamed=frozenset(), large={})


async def _token_in(request: Request) -> str:
    """Return the token in the request body. Only JSON is accepted, because cross-site forms cannot send it."""
    if request.headers.get("content-type", "").partition(";")[0] != "application/json":
        raise RequestRefused(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "the token must be sent as JSON")
    try:
        return TokenBody.model_validate_json(await request.body()).token
    except ValidationError:
        raise RequestRefused(HTTPStatus.UNPROCESSABLE_ENTITY, "the request does not contain a token") from None


def _answer(request: Request, file: PageFile, cache_control: str) -> Response:
    headers = {"cache-control": cache_control, "vary": "accept-encoding"}
    if "gzip" not in request.headers.get("accept-encoding", ""):
        return Response(file.data, headers=headers, media_type=file.media_type)
    return Response(file.packed, headers={**headers, "content-encoding": "gzip"}, media_type=file.media_type)


def _missing() -> Response:
    return Response(b"file not found\n", HTTPStatus.NOT_FOUND, media_type="text/plain")
