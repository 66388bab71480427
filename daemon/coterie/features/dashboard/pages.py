"""Routes for the dashboard's static files and for exchanging a sign-in token for a session."""

from collections.abc import Callable
from http import HTTPStatus
from typing import Annotated, Any, Final, cast

from pydantic import BaseModel, ConfigDict, Field, ValidationError
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route, Router

from coterie.api.guard import Application, RequestGuard
from coterie.api.problems import RequestRejected
from coterie.features.dashboard.files import ASSETS_PATH, StaticFile, StaticFiles
from coterie.features.dashboard.guard import SIGN_IN_HINT, get_cookie_name, require_session
from coterie.features.dashboard.sessions import SessionStore

SESSION_PATH: Final = "/session"
CACHE_IMMUTABLE: Final = "public, max-age=31536000, immutable"


class TokenBody(BaseModel):
    """Request body that carries a sign-in token."""

    model_config = ConfigDict(extra="forbid")

    token: Annotated[str, Field(max_length=128)]


def build_pages_app(files: Callable[[], StaticFiles], sessions: SessionStore) -> Application:
    """Build the ASGI application. Paths that do not name a file return `index.html`, for client-side routing."""

    async def create_session(request: Request) -> Response:
        session = sessions.redeem_token(await _read_token(request))
        if session is None:
            raise RequestRejected(
                HTTPStatus.UNAUTHORIZED, "this sign-in URL has expired or was already used", SIGN_IN_HINT
            )
        response = JSONResponse({"header": session.value}, headers={"cache-control": "no-store"})
        response.set_cookie(get_cookie_name(request.headers), session.cookie, httponly=True, samesite="strict")
        return response

    async def check_session(request: Request) -> Response:
        require_session(request.scope, request.headers, sessions)
        return JSONResponse({}, headers={"cache-control": "no-store"})

    async def serve_asset(request: Request) -> Response:
        return build_file_response(request, files().get_asset(request.url.path), CACHE_IMMUTABLE)

    async def serve_index(request: Request) -> Response:
        is_file = "." in request.url.path.removeprefix("/") and request.url.path.count("/") == 1
        return build_file_response(request, None if is_file else files().index, "no-cache")

    router = Router(
        routes=[
            Route(SESSION_PATH, create_session, methods=["POST"]),
            Route(SESSION_PATH, check_session, methods=["GET"]),
            Route(f"{ASSETS_PATH}{{path:path}}", serve_asset),
            Route("/{path:path}", serve_index),
        ]
    )
    return RequestGuard(cast("Any", router), streamed=frozenset(), body_limits={})


async def _read_token(request: Request) -> str:
    """Return the token in the request body. Only JSON is accepted, because cross-site forms cannot send it."""
    if request.headers.get("content-type", "").partition(";")[0] != "application/json":
        raise RequestRejected(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "the token must be sent as JSON")
    try:
        return TokenBody.model_validate_json(await request.body()).token
    except ValidationError:
        raise RequestRejected(HTTPStatus.UNPROCESSABLE_ENTITY, "the request does not contain a token") from None


def build_file_response(request: Request, file: StaticFile | None, cache_control: str) -> Response:
    if file is None:
        return Response(b"file not found\n", HTTPStatus.NOT_FOUND, media_type="text/plain")
    headers = {"cache-control": cache_control, "vary": "accept-encoding"}
    if "gzip" not in request.headers.get("accept-encoding", ""):
        return Response(file.data, headers=headers, media_type=file.media_type)
    return Response(file.compressed, headers={**headers, "content-encoding": "gzip"}, media_type=file.media_type)
