"""The job queue of a GitHub runner scale set. It allows one listener at a time and needs only outgoing requests.

Source: github.com/actions/scaleset, client.go and session_client.go.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import structlog
import trio

from coterie.features.runners.actions_service import (
    API_VERSION,
    ActionsService,
    ActionsServiceError,
    Params,
    require_field,
)
from coterie.features.runners.fleet import RegisteredRunner
from coterie.features.runners.messages import QueueUpdate, parse_assigned_jobs, parse_queue_message
from coterie.features.runners.ports import RunnerLaunch, RunnerNameTaken
from coterie.features.runners.scopes import DEFAULT_GROUP
from coterie.forge.client.responses import ApiError, ApiResponse

SCALE_SETS: Final = "_apis/runtime/runnerscalesets"
POLL_S_MAX: Final = 75.0
"""The long poll timeout. The service responds after 50 s if there is no message."""
SESSION_RETRY_S: Final = 30.0
"""The delay before requesting the session again while another listener holds it."""
CLOSE_S_MAX: Final = 5.0
"""The timeout for closing the session on shutdown. An unclosed session makes the next listener wait."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class _Session:
    """The service's description of a session, and the ID of the last message received in it."""

    document: Any = field(repr=False)
    last_message: int = 0

    @property
    def token(self) -> str:
        return str(self.document["messageQueueAccessToken"])


class ScaleSet:
    """The queue for one label. The scale set is named after the label, is created if needed, and is never deleted."""

    reports_assignments = True

    def __init__(
        self,
        service: ActionsService,
        label: str,
        listener: str,
        *,
        group: int = DEFAULT_GROUP,
        retry_s: float = SESSION_RETRY_S,
        on_wait: Callable[[str], None] = lambda _: None,
    ) -> None:
        """`listener` is the session's owner name. `on_wait` is called with the reason whenever the session is busy."""
        self._service = service
        self._label = label
        self._listener = listener
        self._group = group
        self._retry_s = retry_s
        self._on_wait = on_wait
        self._path = ""
        self._session = _Session(None)

    @asynccontextmanager
    async def open_session(self) -> AsyncGenerator[QueueUpdate]:
        """Find or create the scale set, and open its only session as soon as no other listener holds it."""
        self._path = f"{SCALE_SETS}/{await self._find_or_create()}"
        self._session = await self._open()
        try:
            yield QueueUpdate(parse_assigned_jobs(self._session.document.get("statistics")))
        finally:
            with trio.move_on_after(CLOSE_S_MAX, shield=True):
                await self._close()

    async def receive(self, capacity: int) -> QueueUpdate | None:
        """Wait for a message, acquire the jobs that it offers, and only then acknowledge the message."""
        params: Params = {"lastMessageId": self._session.last_message} if self._session.last_message else {}
        headers = {"Accept": f"application/json; api-version={API_VERSION}", "X-ScaleSetMaxCapacity": str(capacity)}
        response = await self._request_queue("GET", "", params, headers)
        if response.status == 202:
            return None
        message = parse_queue_message(response.json())
        if message.offered:
            await self._acquire_jobs(message.offered)
        self._session.last_message = message.id
        await self._request_queue("DELETE", f"/{message.id}")
        return message.update

    async def _acquire_jobs(self, offered: Sequence[int]) -> None:
        """Acquire jobs. A job that cannot be acquired has been cancelled or will be offered again."""
        accept = partial(self._service.request, "POST", f"{self._path}/acquirejobs", list(offered))
        try:
            await self._retry_with_new_token(lambda token: accept(token=token))
        except ActionsServiceError as error:
            log.warning("cannot acquire offered jobs", jobs=len(offered), reason=error.message)

    async def prepare(self, runner: str) -> RunnerLaunch:
        """Return the just-in-time configuration of an ephemeral runner. Raise RunnerNameTaken if the name is in use."""
        body = {"name": runner, "workFolder": "_work"}
        try:
            response = await self._service.request("POST", f"{self._path}/generatejitconfig", body)
        except ActionsServiceError as error:
            if error.kind == "AgentExistsException":
                raise RunnerNameTaken(error.message) from None
            raise
        return RunnerLaunch({"kind": "github"}, str(require_field(response, "encodedJITConfig")))

    async def list_runners(self) -> Sequence[RegisteredRunner]:
        """Return all runners in the scope."""
        return await self._service.api.list_all(f"{self._service.scope.path}/actions/runners", _parse_runner, "runners")

    async def remove(self, runner: RegisteredRunner) -> bool:
        """Unregister a runner. Return False, leaving it registered, if it is busy."""
        try:
            await self._service.request("DELETE", f"_apis/distributedtask/pools/0/agents/{runner.id}")
        except ActionsServiceError as error:
            if error.kind == "JobStillRunningException":
                return False
            if error.status != 404 and error.kind != "AgentNotFoundException":
                raise
        return True

    # -- scale set and session --

    async def _find_or_create(self) -> int:
        query: Params = {"runnerGroupId": self._group, "name": self._label}
        with (await self._service.request("GET", SCALE_SETS, params=query)).read() as existing:
            if existing["value"]:
                return int(existing["value"][0]["id"])
        body = {
            **query,
            "labels": [{"type": "System", "name": self._label}],
            "RunnerSetting": {"ephemeral": True, "disableUpdate": True},
        }
        created = await self._service.request("POST", SCALE_SETS, body)
        log.info("created a scale set on GitHub", place=str(self._service.scope), label=self._label)
        return int(require_field(created, "id"))

    async def _open(self) -> _Session:
        while True:
            try:
                body = {"ownerName": self._listener}
                return _parse_session(await self._service.request("POST", f"{self._path}/sessions", body))
            except ActionsServiceError as error:
                if error.status != 409:
                    raise
                self._on_wait(error.message)
            await trio.sleep(self._retry_s)

    async def _close(self) -> None:
        try:
            await self._service.request("DELETE", f"{self._path}/sessions/{self._session.document['sessionId']}")
        except ApiError as error:
            log.warning(
                "cannot close the GitHub session; the next listener must wait for it to expire", reason=error.message
            )

    async def _request_queue(
        self,
        method: str,
        path: str,
        params: Params | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> ApiResponse:
        """Send a request to the message queue, which has its own URL and token."""

        async def ask(token: str) -> ApiResponse:
            queue_url, _, query = str(self._session.document["messageQueueUrl"]).partition("?")
            url = f"{queue_url}{path}{f'?{query}' if query else ''}"
            return await self._service.request_url(method, url, token, None, params, headers, POLL_S_MAX)

        return await self._retry_with_new_token(ask)

    async def _retry_with_new_token(self, send: Callable[[str], Awaitable[ApiResponse]]) -> ApiResponse:
        """Send a request, and retry it once with a new token if the session's token has expired."""
        try:
            return await send(self._session.token)
        except ActionsServiceError as error:
            if error.status != 401:
                raise
        path = f"{self._path}/sessions/{self._session.document['sessionId']}"
        self._session.document = _parse_session(await self._service.request("PATCH", path)).document
        return await send(self._session.token)


def _parse_session(response: ApiResponse) -> _Session:
    """Parse a session. Raise ApiError if a required field is missing."""
    for key in ("sessionId", "messageQueueUrl", "messageQueueAccessToken"):
        require_field(response, key)
    return _Session(response.json())


def _parse_runner(runner: Any) -> RegisteredRunner:
    return RegisteredRunner(runner["id"], runner["name"], runner["busy"], runner["status"] == "online")
