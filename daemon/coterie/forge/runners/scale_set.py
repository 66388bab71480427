"""The queue of a scale set at GitHub: one listener at a time, by outgoing requests alone.

Source: github.com/actions/scaleset, client.go and session_client.go.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import structlog
import trio

from coterie.forge.answers import Answer, ApiError
from coterie.forge.runners.actions_service import API_VERSION, ActionsService, Params, ServiceRefused, told
from coterie.forge.runners.fleet import Registered
from coterie.forge.runners.messages import QueueNews, assigned_jobs, read_message
from coterie.forge.runners.places import DEFAULT_GROUP
from coterie.forge.runners.ports import NameTaken, Start

SCALE_SETS: Final = "_apis/runtime/runnerscalesets"
POLL_S_MAX: Final = 75.0
"""The service answers after 50 s if nothing happens."""
OTHER_LISTENER_S: Final = 30.0
"""The pause until a session that is taken is asked for again."""
END_S_MAX: Final = 5.0
"""The time for the end of a session when the daemon stops; one that is not ended keeps the next listener waiting."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class _Session:
    """A session as the service describes it, and the last message that was read in it."""

    document: Any = field(repr=False)
    last_message: int = 0

    @property
    def token(self) -> str:
        return str(self.document["messageQueueAccessToken"])


class ScaleSet:
    """The queue for one label. The scale set is made where there is none, and stays: its name is the label."""

    tells_jobs = True

    def __init__(
        self,
        service: ActionsService,
        label: str,
        listener: str,
        *,
        group: int = DEFAULT_GROUP,
        retry_s: float = OTHER_LISTENER_S,
        on_wait: Callable[[str], None] = lambda _: None,
    ) -> None:
        """`listener` is the name by which others see who listens; `on_wait` hears why the session has to wait."""
        self._service = service
        self._label = label
        self._listener = listener
        self._group = group
        self._retry_s = retry_s
        self._on_wait = on_wait
        self._path = ""
        self._session = _Session(None)

    @asynccontextmanager
    async def opened(self) -> AsyncGenerator[QueueNews]:
        """Finds or makes the scale set, and opens its one session, as soon as no other listener has it."""
        self._path = f"{SCALE_SETS}/{await self._id()}"
        self._session = await self._open()
        try:
            yield QueueNews(assigned_jobs(self._session.document.get("statistics")))
        finally:
            with trio.move_on_after(END_S_MAX, shield=True):
                await self._close()

    async def next(self, capacity: int) -> QueueNews | None:
        """Waits for a message, accepts the jobs that it offers, and only then lets the service forget it."""
        last: Params = {"lastMessageId": self._session.last_message} if self._session.last_message else {}
        headers = {"Accept": f"application/json; api-version={API_VERSION}", "X-ScaleSetMaxCapacity": str(capacity)}
        answer = await self._ask_queue("GET", "", last, headers)
        if answer.status == 202:
            return None
        message = read_message(answer.json())
        if message.offered:
            await self._accept(message.offered)
        self._session.last_message = message.id
        await self._ask_queue("DELETE", f"/{message.id}")
        return message.news

    async def _accept(self, offered: Sequence[int]) -> None:
        """Accepts jobs. What is refused was cancelled meanwhile, or is offered again."""
        accept = partial(self._service.ask, "POST", f"{self._path}/acquirejobs", list(offered))
        try:
            await self._renewing(lambda token: accept(token=token))
        except ServiceRefused as error:
            log.warning("jobs that were offered cannot be had", jobs=len(offered), reason=error.message)

    async def prepare(self, runner: str) -> Start:
        """The configuration of a runner for one job. Raises NameTaken."""
        wanted = {"name": runner, "workFolder": "_work"}
        try:
            answer = await self._service.ask("POST", f"{self._path}/generatejitconfig", wanted)
        except ServiceRefused as error:
            if error.kind == "AgentExistsException":
                raise NameTaken(error.message) from None
            raise
        return Start({"kind": "github"}, str(told(answer, "encodedJITConfig")))

    async def registered(self) -> Sequence[Registered]:
        """All runners of the place."""
        return await self._service.api.listed(f"{self._service.place.path}/actions/runners", _registered, "runners")

    async def remove(self, runner: Registered) -> bool:
        """Takes a runner off; False if it has a job and stays."""
        try:
            await self._service.ask("DELETE", f"_apis/distributedtask/pools/0/agents/{runner.id}")
        except ServiceRefused as error:
            if error.kind == "JobStillRunningException":
                return False
            if error.status != 404 and error.kind != "AgentNotFoundException":
                raise
        return True

    # -- the scale set and its session ----------------------------------------------------------------------------

    async def _id(self) -> int:
        asked: Params = {"runnerGroupId": self._group, "name": self._label}
        with (await self._service.ask("GET", SCALE_SETS, params=asked)).read() as known:
            if known["value"]:
                return int(known["value"][0]["id"])
        wanted = {
            **asked,
            "labels": [{"type": "System", "name": self._label}],
            "RunnerSetting": {"ephemeral": True, "disableUpdate": True},
        }
        made = await self._service.ask("POST", SCALE_SETS, wanted)
        log.info("made a scale set at GitHub", place=str(self._service.place), label=self._label)
        return int(told(made, "id"))

    async def _open(self) -> _Session:
        while True:
            try:
                wanted = {"ownerName": self._listener}
                return _session_in(await self._service.ask("POST", f"{self._path}/sessions", wanted))
            except ServiceRefused as error:
                if error.status != 409:
                    raise
                self._on_wait(error.message)
            await trio.sleep(self._retry_s)

    async def _close(self) -> None:
        try:
            await self._service.ask("DELETE", f"{self._path}/sessions/{self._session.document['sessionId']}")
        except ApiError as error:
            log.warning("a session at GitHub was not ended; the next one waits for its end", reason=error.message)

    async def _ask_queue(
        self,
        method: str,
        path: str,
        params: Params | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        """Asks at the address of the queue itself, which has a token of its own."""

        async def ask(token: str) -> Answer:
            place, _, query = str(self._session.document["messageQueueUrl"]).partition("?")
            url = f"{place}{path}{f'?{query}' if query else ''}"
            return await self._service.exchange(method, url, token, None, params, headers, POLL_S_MAX)

        return await self._renewing(ask)

    async def _renewing(self, ask: Callable[[str], Awaitable[Answer]]) -> Answer:
        """Repeats a request once with a new token, if that of the session has ended."""
        try:
            return await ask(self._session.token)
        except ServiceRefused as error:
            if error.status != 401:
                raise
        path = f"{self._path}/sessions/{self._session.document['sessionId']}"
        self._session.document = _session_in(await self._service.ask("PATCH", path)).document
        return await ask(self._session.token)


def _session_in(answer: Answer) -> _Session:
    """The session in an answer. Raises ApiError where there is none."""
    for key in ("sessionId", "messageQueueUrl", "messageQueueAccessToken"):
        told(answer, key)
    return _Session(answer.json())


def _registered(runner: Any) -> Registered:
    return Registered(runner["id"], runner["name"], runner["busy"], runner["status"] == "online")
