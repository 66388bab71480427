"""Client for the GitHub Actions service, which assigns jobs. Its URL and token are obtained from the REST API.

Source: github.com/actions/scaleset, client.go. The protocol is an undocumented preview.
"""

import base64
import json
from collections.abc import Callable, Mapping
from typing import Any, Final

import httpx
import trio

from coterie.features.runners.scopes import RunnerScope
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ApiResponse, ForgeUnreachable, extract_error_message

API_VERSION: Final = "6.0-preview"
RENEWAL_MARGIN_S: Final = 60.0
"""How long before its expiry a token is renewed."""
TOKEN_RETRY_DELAYS_S: Final = (0.25, 0.5, 1.0, 2.0, 4.0, 8.0)
"""The retry delays while a new registration token propagates to all of GitHub's servers."""
REQUEST_S_MAX: Final = 30.0

Params = Mapping[str, str | int]


class ActionsServiceError(ApiError):
    """The service rejected a request. `kind` is its error type, such as AgentExistsException."""

    def __init__(self, message: str, response: ApiResponse, kind: str = "") -> None:
        super().__init__(message, "", response)
        self.kind = kind


class ActionsService:
    """The Actions service for one runner scope. `wall_ms` returns Unix milliseconds, used to check token expiry."""

    def __init__(self, scope: RunnerScope, api: GitHubApi, http: httpx.AsyncClient, wall_ms: Callable[[], int]) -> None:
        self.scope = scope
        self.api = api
        self._http = http
        self._wall_ms = wall_ms
        self._connect_lock = trio.Lock()
        self._url = ""
        self._token = ""
        self._expires_at = 0.0

    async def request(
        self, method: str, path: str, body: object = None, params: Params | None = None, token: str = ""
    ) -> ApiResponse:
        """Send a request to a path under the service URL. Raise ApiError on failure."""
        await self._connect()
        query = {"api-version": API_VERSION, **(params or {})}
        return await self.request_url(method, f"{self._url}/{path}", token or self._token, body, query)

    async def request_url(
        self,
        method: str,
        url: str,
        token: str,
        body: object = None,
        params: Params | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = REQUEST_S_MAX,
    ) -> ApiResponse:
        """Send a request to a URL that the service provided, with one of its tokens. Raise ApiError on failure."""
        full_url = httpx.URL(url).copy_merge_params(dict(params or {}))
        request_headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json", **(headers or {})}
        content = None if body is None else json.dumps(body).encode()
        try:
            http_response = await self._http.request(
                method, full_url, content=content, headers=request_headers, timeout=timeout_s
            )
        except httpx.HTTPError as error:
            raise ForgeUnreachable(full_url.host, error) from None
        display_url = f"{full_url.scheme}://{full_url.host}{full_url.path}"
        api_response = ApiResponse(http_response.status_code, display_url, http_response.headers, http_response.content)
        if api_response.status >= 400:
            raise _build_service_error(api_response)
        return api_response

    async def _connect(self) -> None:
        """Fetch the service URL and a token, unless the current token is valid for long enough."""
        async with self._connect_lock:
            if self._wall_ms() / 1000 < self._expires_at - RENEWAL_MARGIN_S:
                return
            registration = await self.api.send("POST", f"{self.scope.path}/actions/runners/registration-token")
            response = await self._register(str(require_field(registration, "token")))
            self._url, self._token = (
                str(require_field(response, "url")).rstrip("/"),
                str(require_field(response, "token")),
            )
            self._expires_at = _parse_expiry(self._token, self._wall_ms() / 1000)

    async def _register(self, token: str) -> ApiResponse:
        url = f"{self.scope.host.api}/actions/runner-registration"
        body = {"url": self.scope.web, "runner_event": "register"}
        headers = {"Authorization": f"RemoteAuth {token}"}
        for pause_s in (*TOKEN_RETRY_DELAYS_S, None):
            try:
                return await self.request_url("POST", url, "", body, headers=headers)
            except ActionsServiceError as error:
                if error.status not in (401, 403) or pause_s is None:
                    raise
            await trio.sleep(pause_s)
        raise AssertionError("the last attempt returns or raises")


def require_field(response: ApiResponse, key: str) -> Any:
    """Return a required field of a JSON response. Raise ApiError if it is missing."""
    document = response.json()
    if not isinstance(document, dict) or key not in document:
        raise ApiError(
            f"the response from {response.url} has no {key!r} field", "GitHub may have changed the protocol", response
        )
    return document[key]


def _build_service_error(response: ApiResponse) -> ActionsServiceError:
    """Return the error for a response with status 400 or above."""
    try:
        kind = str(json.loads(response.body).get("typeName", "")).partition(",")[0].rpartition(".")[2]
    except (ValueError, AttributeError):
        kind = ""
    detail = ": ".join(filter(None, (kind, extract_error_message(response))))
    return ActionsServiceError(f"{response.url}: {response.status} {detail}".rstrip(), response, kind)


def _parse_expiry(token: str, now_s: float) -> float:
    """Return the expiry time of a JSON Web Token.

    If the token has none, return `now_s`, so that the token is renewed on every use.
    """
    try:
        payload = token.split(".")[1]
        return float(json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))["exp"])
    except (IndexError, ValueError, KeyError, TypeError):
        return now_s
