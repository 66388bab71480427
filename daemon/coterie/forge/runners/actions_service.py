"""Speaks with the service behind GitHub Actions, which hands out jobs. Its address and its token come from the API.

Source: github.com/actions/scaleset, client.go. The protocol is a preview, and has no description.
"""

import base64
import json
from collections.abc import Callable, Mapping
from typing import Any, Final

import httpx
import trio

from coterie.forge.answers import Answer, ApiError, Unreachable, message_of
from coterie.forge.api import GitHubApi
from coterie.forge.runners.places import RunnerPlace

API_VERSION: Final = "6.0-preview"
RENEW_S: Final = 60.0
"""A token is renewed so long before it ends."""
NEW_TOKEN_S: Final = (0.25, 0.5, 1.0, 2.0, 4.0, 8.0)
"""The pauses until a fresh registration token must be known everywhere."""
REQUEST_S_MAX: Final = 30.0

Params = Mapping[str, str | int]


class ServiceRefused(ApiError):
    """The service refused a request; `kind` is its name for the reason, such as AgentExistsException."""

    def __init__(self, message: str, answer: Answer, kind: str = "") -> None:
        super().__init__(message, "", answer)
        self.kind = kind


class ActionsService:
    """The service for one place. `wall_ms` gives Unix milliseconds, by which tokens end."""

    def __init__(self, place: RunnerPlace, api: GitHubApi, http: httpx.AsyncClient, wall_ms: Callable[[], int]) -> None:
        self.place = place
        self.api = api
        self._http = http
        self._wall_ms = wall_ms
        self._connecting = trio.Lock()
        self._url = ""
        self._token = ""
        self._ends_at = 0.0

    async def ask(
        self, method: str, path: str, body: object = None, params: Params | None = None, token: str = ""
    ) -> Answer:
        """The answer to a request below the service's address. Raises ApiError."""
        await self._connect()
        query = {"api-version": API_VERSION, **(params or {})}
        return await self.exchange(method, f"{self._url}/{path}", token or self._token, body, query)

    async def exchange(
        self,
        method: str,
        url: str,
        token: str,
        body: object = None,
        params: Params | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = REQUEST_S_MAX,
    ) -> Answer:
        """Sends a request with a token of the service, to an address that it gave. Raises ApiError."""
        whole = httpx.URL(url).copy_merge_params(dict(params or {}))
        sent = {"Authorization": f"Bearer {token}", "Content-Type": "application/json", **(headers or {})}
        content = None if body is None else json.dumps(body).encode()
        try:
            response = await self._http.request(method, whole, content=content, headers=sent, timeout=timeout_s)
        except httpx.HTTPError as error:
            raise Unreachable(whole.host, error) from None
        place = f"{whole.scheme}://{whole.host}{whole.path}"
        answer = Answer(response.status_code, place, response.headers, response.content)
        if answer.status >= 400:
            raise _refused(answer)
        return answer

    async def _connect(self) -> None:
        """Gets the service's address and a token, unless there is one that is good for a while."""
        async with self._connecting:
            if self._wall_ms() / 1000 < self._ends_at - RENEW_S:
                return
            registration = await self.api.send("POST", f"{self.place.path}/actions/runners/registration-token")
            found = await self._register(str(told(registration, "token")))
            self._url, self._token = str(told(found, "url")).rstrip("/"), str(told(found, "token"))
            self._ends_at = _end_of(self._token, self._wall_ms() / 1000)

    async def _register(self, token: str) -> Answer:
        url = f"{self.place.host.api}/actions/runner-registration"
        body = {"url": self.place.web, "runner_event": "register"}
        headers = {"Authorization": f"RemoteAuth {token}"}
        for pause_s in (*NEW_TOKEN_S, None):
            try:
                return await self.exchange("POST", url, "", body, headers=headers)
            except ServiceRefused as error:
                if error.status not in (401, 403) or pause_s is None:
                    raise
            await trio.sleep(pause_s)
        raise AssertionError("the last try returns or raises")


def told(answer: Answer, key: str) -> Any:
    """The value of a key that the answer must have. Raises ApiError."""
    document = answer.json()
    if not isinstance(document, dict) or key not in document:
        raise ApiError(f"{answer.url} answered without {key!r}", "the service may have changed", answer)
    return document[key]


def _refused(answer: Answer) -> ServiceRefused:
    """The error that an answer of 400 or more stands for."""
    try:
        kind = str(json.loads(answer.body).get("typeName", "")).partition(",")[0].rpartition(".")[2]
    except (ValueError, AttributeError):
        kind = ""
    said = ": ".join(filter(None, (kind, message_of(answer))))
    return ServiceRefused(f"{answer.url}: {answer.status} {said}".rstrip(), answer, kind)


def _end_of(token: str, now_s: float) -> float:
    """The time at which a JSON Web Token ends; one that does not say it is asked for anew each time."""
    try:
        payload = token.split(".")[1]
        return float(json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))["exp"])
    except (IndexError, ValueError, KeyError, TypeError):
        return now_s
