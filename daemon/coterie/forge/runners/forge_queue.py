"""The job queue of Gitea and Forgejo. It is polled, because these forges have no message queue to listen to.

Source: the API descriptions of Gitea 1.27 and Forgejo 15. Gitea registers runners through runner.v1.RunnerService,
whose messages are defined in gitea.com/gitea/actions-proto-def.
"""

import json
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import httpx
import trio

from coterie.forge.answers import Answer, ApiError, Unreachable, message_of
from coterie.forge.api import GitHubApi
from coterie.forge.runners.actions_service import told
from coterie.forge.runners.fleet import Registered
from coterie.forge.runners.messages import QueueNews
from coterie.forge.runners.places import RunnerPlace
from coterie.forge.runners.ports import Start

POLL_S: Final = 5.0
REGISTER: Final = "api/actions/runner.v1.RunnerService/Register"
ON_HOST: Final = "host"
"""The label suffix that makes a runner execute jobs directly on the machine instead of in a container."""


class ForgeQueue:
    """The jobs in one scope whose only label is `label`. The names of its runners start with `name_prefix`."""

    tells_jobs = False

    def __init__(
        self, scope: RunnerPlace, api: GitHubApi, http: httpx.AsyncClient, label: str, name_prefix: str
    ) -> None:
        self._place = scope
        self._api = api
        self._http = http
        self._label = label
        self._mark = name_prefix
        self._runners = f"{scope.path}/actions/runners"
        self._registers_by = ""
        """Gitea's registration token for the scope. It registers any number of runners and is valid until reset."""

    @asynccontextmanager
    async def opened(self) -> AsyncGenerator[QueueNews]:
        """Poll once. Concurrent listeners are harmless: existing runners are counted, so none is duplicated."""
        yield await self._look()

    async def next(self, capacity: int) -> QueueNews | None:
        """Poll again after a delay. `capacity` is unused, because jobs are assigned only to existing runners."""
        await trio.sleep(POLL_S)
        return await self._look()

    async def _look(self) -> QueueNews:
        busy = [runner.name for runner in await self.registered() if runner.busy and runner.name.startswith(self._mark)]
        return QueueNews(await self._waiting() + len(busy), started=tuple(busy))

    async def _waiting(self) -> int:
        """Count the unassigned jobs that this queue's runners could take."""
        if self._place.host.kind == "forgejo":
            with (await self._api.get(f"{self._runners}/jobs", {"labels": self._label})).read() as jobs:
                return sum(self._fits(job.get("runs_on")) for job in jobs or () if job.get("status") == "waiting")
        path, queued = f"{self._place.path}/actions/jobs", {"status": "queued"}
        return sum(await self._api.listed(path, lambda job: self._fits(job.get("labels")), "jobs", queued))

    def _fits(self, labels: Sequence[str] | None) -> bool:
        return {label.lower() for label in labels or ()} == {self._label.lower()}

    async def prepare(self, runner: str) -> Start:
        """Register an ephemeral runner. These forges do not require unique names."""
        kind, labels = self._place.host.kind, [f"{self._label}:{ON_HOST}"]
        created = await (self._register_at_forgejo(runner) if kind == "forgejo" else self._register_at_gitea(runner))
        try:
            credentials = {"id": int(created["id"]), "uuid": created["uuid"], "name": runner, "token": created["token"]}
        except (KeyError, TypeError, ValueError):
            raise ApiError(f"{self._place.host.name} returned an incomplete runner registration") from None
        registration = {**credentials, "address": self._place.host.web, "labels": labels, "ephemeral": True}
        return Start({"kind": kind}, json.dumps(registration))

    async def _register_at_forgejo(self, runner: str) -> Any:
        return (await self._api.send("POST", self._runners, {"name": runner, "ephemeral": True})).json()

    async def _register_at_gitea(self, runner: str) -> Any:
        if not self._registers_by:
            token_response = await self._api.send("POST", f"{self._runners}/registration-token")
            self._registers_by = str(told(token_response, "token"))
        body = {"name": runner, "token": self._registers_by, "version": "coterie", "labels": [self._label]}
        try:
            http_response = await self._http.post(
                f"{self._place.host.web}/{REGISTER}", json={**body, "ephemeral": True}
            )
        except httpx.HTTPError as error:
            raise Unreachable(self._place.host.web, error) from None
        response = Answer(
            http_response.status_code, str(http_response.url), http_response.headers, http_response.content
        )
        if response.status >= 400:
            self._registers_by = ""
            raise ApiError(
                f"{self._place.host.name} rejected the runner registration: {message_of(response) or response.status}"
            )
        return response.document().get("runner")

    async def registered(self) -> Sequence[Registered]:
        """Return all runners in the scope. Gitea does not paginate this list."""
        if self._place.host.kind == "gitea":
            with (await self._api.get(self._runners)).read() as document:
                return [_registered(runner) for runner in document["runners"] or ()]
        return await self._api.listed(self._runners, _registered)

    async def remove(self, runner: Registered) -> bool:
        """Unregister a runner. Return False, leaving it registered, if it is busy."""
        if runner.busy:
            return False
        try:
            await self._api.send("DELETE", f"{self._runners}/{runner.id}")
        except ApiError as error:
            if error.status != 404:
                raise
        return True


def _registered(runner: Mapping[str, Any]) -> Registered:
    """Parse a runner. Gitea marks a busy runner with `busy`, and Forgejo with the status `active`."""
    status = runner.get("status")
    return Registered(
        int(runner["id"]), str(runner["name"]), bool(runner.get("busy")) or status == "active", status != "offline"
    )
