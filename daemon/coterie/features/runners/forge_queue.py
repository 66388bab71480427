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

from coterie.features.runners.actions_service import require_field
from coterie.features.runners.fleet import RegisteredRunner
from coterie.features.runners.messages import QueueUpdate
from coterie.features.runners.ports import RunnerLaunch
from coterie.features.runners.scopes import RunnerScope
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ApiResponse, ForgeUnreachable, extract_error_message

POLL_S: Final = 5.0
REGISTER_PATH: Final = "api/actions/runner.v1.RunnerService/Register"
HOST_EXECUTOR: Final = "host"
"""The label suffix that makes a runner execute jobs directly on the machine instead of in a container."""


class PolledJobQueue:
    """The jobs in one scope whose only label is `label`. The names of its runners start with `name_prefix`."""

    reports_assignments = False

    def __init__(
        self, scope: RunnerScope, api: GitHubApi, http: httpx.AsyncClient, label: str, name_prefix: str
    ) -> None:
        self._scope = scope
        self._api = api
        self._http = http
        self._label = label
        self._name_prefix = name_prefix
        self._runners_path = f"{scope.path}/actions/runners"
        self._registration_token = ""
        """Gitea's registration token for the scope. It registers any number of runners and is valid until reset."""

    @asynccontextmanager
    async def open_session(self) -> AsyncGenerator[QueueUpdate]:
        """Poll once. Concurrent listeners are harmless: each counts the existing runners before starting more."""
        yield await self._poll()

    async def receive(self, capacity: int) -> QueueUpdate | None:
        """Poll again after a delay. `capacity` is unused, because jobs are assigned only to existing runners."""
        await trio.sleep(POLL_S)
        return await self._poll()

    async def _poll(self) -> QueueUpdate:
        busy = [
            runner.name
            for runner in await self.list_runners()
            if runner.busy and runner.name.startswith(self._name_prefix)
        ]
        return QueueUpdate(await self._count_waiting_jobs() + len(busy), started=tuple(busy))

    async def _count_waiting_jobs(self) -> int:
        """Count the unassigned jobs that this queue's runners could take."""
        if self._scope.host.dialect.has_runner_jobs_route:
            with (await self._api.get(f"{self._runners_path}/jobs", {"labels": self._label})).read() as jobs:
                return sum(
                    self._matches_labels(job.get("runs_on")) for job in jobs or () if job.get("status") == "waiting"
                )
        path, queued = f"{self._scope.path}/actions/jobs", {"status": "queued"}
        return sum(await self._api.list_all(path, lambda job: self._matches_labels(job.get("labels")), "jobs", queued))

    def _matches_labels(self, labels: Sequence[str] | None) -> bool:
        return {label.lower() for label in labels or ()} == {self._label.lower()}

    async def prepare(self, runner: str) -> RunnerLaunch:
        """Register an ephemeral runner. These forges do not require unique names."""
        host, labels = self._scope.host, [f"{self._label}:{HOST_EXECUTOR}"]
        register = self._register_by_rest if host.dialect.registers_runners_by_rest else self._register_with_token
        created = await register(runner)
        try:
            credentials = {"id": int(created["id"]), "uuid": created["uuid"], "name": runner, "token": created["token"]}
        except (KeyError, TypeError, ValueError):
            raise ApiError(f"{self._scope.host.name} returned an incomplete runner registration") from None
        registration = {**credentials, "address": self._scope.host.web, "labels": labels, "ephemeral": True}
        return RunnerLaunch({"kind": host.kind}, json.dumps(registration))

    async def _register_by_rest(self, runner: str) -> Any:
        return (await self._api.send("POST", self._runners_path, {"name": runner, "ephemeral": True})).json()

    async def _register_with_token(self, runner: str) -> Any:
        if not self._registration_token:
            token_response = await self._api.send("POST", f"{self._runners_path}/registration-token")
            self._registration_token = str(require_field(token_response, "token"))
        body = {"name": runner, "token": self._registration_token, "version": "coterie", "labels": [self._label]}
        try:
            http_response = await self._http.post(
                f"{self._scope.host.web}/{REGISTER_PATH}", json={**body, "ephemeral": True}
            )
        except httpx.HTTPError as error:
            raise ForgeUnreachable(self._scope.host.web, error) from None
        response = ApiResponse(
            http_response.status_code, str(http_response.url), http_response.headers, http_response.content
        )
        if response.status >= 400:
            self._registration_token = ""
            raise ApiError(
                f"{self._scope.host.name} rejected the runner registration: "
                f"{extract_error_message(response) or response.status}"
            )
        return response.json_object().get("runner")

    async def list_runners(self) -> Sequence[RegisteredRunner]:
        """Return all runners in the scope."""
        if not self._scope.host.dialect.paginates_runners:
            with (await self._api.get(self._runners_path)).read() as document:
                return [_parse_runner(runner) for runner in document["runners"] or ()]
        return await self._api.list_all(self._runners_path, _parse_runner)

    async def remove(self, runner: RegisteredRunner) -> bool:
        """Unregister a runner. Return False, leaving it registered, if it is busy."""
        if runner.busy:
            return False
        try:
            await self._api.send("DELETE", f"{self._runners_path}/{runner.id}")
        except ApiError as error:
            if error.status != 404:
                raise
        return True


def _parse_runner(runner: Mapping[str, Any]) -> RegisteredRunner:
    """Parse a runner. Gitea marks a busy runner with `busy`, and Forgejo with the status `active`."""
    status = runner.get("status")
    return RegisteredRunner(
        int(runner["id"]), str(runner["name"]), bool(runner.get("busy")) or status == "active", status != "offline"
    )
