"""The jobs that wait at a Gitea or Forgejo. They are asked for again and again: there is no queue to listen to.

Source: the API descriptions of Gitea 1.27 and Forgejo 15; Gitea registers runners by runner.v1.RunnerService, whose
messages are in gitea.com/gitea/actions-proto-def.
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
"""The way in which these runners run a job: on the machine, and not in a container."""


class ForgeQueue:
    """The jobs of one place that ask for `label` alone. Names of our runners begin with `mark`."""

    tells_jobs = False

    def __init__(self, place: RunnerPlace, api: GitHubApi, http: httpx.AsyncClient, label: str, mark: str) -> None:
        self._place = place
        self._api = api
        self._http = http
        self._label = label
        self._mark = mark
        self._runners = f"{place.path}/actions/runners"
        self._registers_by = ""
        """The token of a place at Gitea, which is good until somebody resets it. It registers any number of runners."""

    @asynccontextmanager
    async def opened(self) -> AsyncGenerator[QueueNews]:
        """Looks once. Others may do the same: runners are counted, so that none comes twice."""
        yield await self._look()

    async def next(self, capacity: int) -> QueueNews | None:
        """Looks again after a while. Nothing is assigned before a runner is there, so `capacity` need not be told."""
        await trio.sleep(POLL_S)
        return await self._look()

    async def _look(self) -> QueueNews:
        busy = [each.name for each in await self.registered() if each.busy and each.name.startswith(self._mark)]
        return QueueNews(await self._waiting() + len(busy), started=tuple(busy))

    async def _waiting(self) -> int:
        """The jobs that no runner has, and that ours could take."""
        if self._place.host.kind == "forgejo":
            with (await self._api.get(f"{self._runners}/jobs", {"labels": self._label})).read() as jobs:
                return sum(self._fits(job.get("runs_on")) for job in jobs or () if job.get("status") == "waiting")
        path, queued = f"{self._place.path}/actions/jobs", {"status": "queued"}
        return sum(await self._api.listed(path, lambda job: self._fits(job.get("labels")), "jobs", queued))

    def _fits(self, labels: Sequence[str] | None) -> bool:
        return {label.lower() for label in labels or ()} == {self._label.lower()}

    async def prepare(self, runner: str) -> Start:
        """Registers a runner for one job. Names need not be unique here."""
        kind, labels = self._place.host.kind, [f"{self._label}:{ON_HOST}"]
        made = await (self._register_at_forgejo(runner) if kind == "forgejo" else self._register_at_gitea(runner))
        try:
            known = {"id": int(made["id"]), "uuid": made["uuid"], "name": runner, "token": made["token"]}
        except (KeyError, TypeError, ValueError):
            raise ApiError(f"{self._place.host.name} registered a runner and does not say which") from None
        registration = {**known, "address": self._place.host.web, "labels": labels, "ephemeral": True}
        return Start({"kind": kind}, json.dumps(registration))

    async def _register_at_forgejo(self, runner: str) -> Any:
        return (await self._api.send("POST", self._runners, {"name": runner, "ephemeral": True})).json()

    async def _register_at_gitea(self, runner: str) -> Any:
        if not self._registers_by:
            found = await self._api.send("POST", f"{self._runners}/registration-token")
            self._registers_by = str(told(found, "token"))
        body = {"name": runner, "token": self._registers_by, "version": "coterie", "labels": [self._label]}
        try:
            response = await self._http.post(f"{self._place.host.web}/{REGISTER}", json={**body, "ephemeral": True})
        except httpx.HTTPError as error:
            raise Unreachable(self._place.host.web, error) from None
        answer = Answer(response.status_code, str(response.url), response.headers, response.content)
        if answer.status >= 400:
            self._registers_by = ""
            raise ApiError(f"{self._place.host.name} registers no runner: {message_of(answer) or answer.status}")
        return answer.document().get("runner")

    async def registered(self) -> Sequence[Registered]:
        """All runners of the place. Gitea lists them on one page."""
        if self._place.host.kind == "gitea":
            with (await self._api.get(self._runners)).read() as listed:
                return [_registered(each) for each in listed["runners"] or ()]
        return await self._api.listed(self._runners, _registered)

    async def remove(self, runner: Registered) -> bool:
        """Takes a runner off; False if it has a job and stays."""
        if runner.busy:
            return False
        try:
            await self._api.send("DELETE", f"{self._runners}/{runner.id}")
        except ApiError as error:
            if error.status != 404:
                raise
        return True


def _registered(runner: Mapping[str, Any]) -> Registered:
    """Gitea says whether a runner is busy, Forgejo that its status is `active`."""
    status = runner.get("status")
    return Registered(
        int(runner["id"]), str(runner["name"]), bool(runner.get("busy")) or status == "active", status != "offline"
    )
