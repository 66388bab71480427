"""Self-hosted runners for one scope: detects the forge, finds a token and checks who can use the runners."""

from collections.abc import Callable, Mapping
from dataclasses import replace

import httpx

from coterie.features.runners.actions_service import ActionsService
from coterie.features.runners.autoscaler import AutoscalerStatus, RunnerAutoscaler
from coterie.features.runners.fleet import Fleet
from coterie.features.runners.forge_queue import PolledJobQueue
from coterie.features.runners.ports import JobQueue, RunnerBackend
from coterie.features.runners.scale_set import ScaleSet
from coterie.features.runners.scopes import (
    RunnerConfig,
    RunnerScope,
    parse_scope,
    require_organization,
    require_private,
)
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.credentials.tokens import Token, find_token, list_token_variables
from coterie.forge.hosts import detect_forge
from coterie.system.exception_groups import find_user_error
from coterie.system.wall_clock import unix_ms
from coterie_protocols.dialects import ForgeKind
from coterie_protocols.errors import UserError


class RunnerProvider:
    """The provider of runners for one queue. `listener` is the session owner name that is shown on GitHub."""

    def __init__(
        self,
        config: RunnerConfig,
        create_backend: Callable[[ForgeKind], RunnerBackend],
        name_prefix: str,
        listener: str,
        environment: Mapping[str, str],
        app: AppKey | None = None,
    ) -> None:
        self.config = config
        self.scope = parse_scope(config.owner, environment)
        self.problem = ""
        """The reason why this machine is not listening to the queue."""
        self._create_backend = create_backend
        self._name_prefix = name_prefix
        self._listener = listener
        self._environment = environment
        self._app = app
        self._queue: JobQueue | None = None
        self._autoscaler: RunnerAutoscaler | None = None

    def get_status(self) -> AutoscalerStatus | None:
        """Return the state of the queue, or None if this machine is not listening to it."""
        return None if self._autoscaler is None else self._autoscaler.get_status()

    async def require_token(self, http: httpx.AsyncClient) -> Token:
        """Detect the forge and return a token for it. Raise UserError if there is none."""
        self.scope = replace(self.scope, host=await detect_forge(self.scope.host, http))
        host = self.scope.host
        token = await find_token(host, self._environment)
        if token is None and self._app is not None and self._app.serves(host):
            return await self._app.get_token(self.scope.name, host, http)
        if token is None:
            login = ", or log in: gh auth login --scopes admin:org" if host.dialect.has_gh_login else ""
            raise UserError(f"no token for {host.name}", f"set {list_token_variables(host)[-1]}{login}")
        return token

    async def run(self, http: httpx.AsyncClient) -> None:
        """Provide runners until cancelled. Raise UserError if this machine cannot or may not provide them."""
        while True:
            token = await self.require_token(http)
            try:
                await self._run_with(token, http)
            except BaseExceptionGroup as group:
                error = find_user_error(group)
                if not isinstance(error, ApiError) or (await self.require_token(http)).value == token.value:
                    raise error or group from None
            # the old token has expired and a new one is available

    async def unregister_runners(self) -> None:
        """Unregister this queue's runners. Raise UserError on failure.

        Call this only if all of the runners exit with this process.
        """
        if self._queue is not None:
            for runner in await self._queue.list_runners():
                if runner.name.startswith(self._name_prefix):
                    await self._queue.remove(runner)

    async def _run_with(self, token: Token, http: httpx.AsyncClient) -> None:
        scope = self.scope
        api = GitHubApi(scope.host, token, http)
        await require_organization(scope, api)

        async def check_access() -> None:
            if not self.config.allows_public:
                await require_private(scope, api)

        await check_access()
        queue = self._queue = self._create_queue(scope, api, http)
        fleet = Fleet(self.config.runners_max, self.config.shares_slots, queue.reports_assignments)
        backend = self._create_backend(scope.host.kind)
        self._autoscaler = RunnerAutoscaler(queue, backend, fleet, self._name_prefix, check_access)
        self.problem = ""
        try:
            await self._autoscaler.run()
        finally:
            self._autoscaler = None

    def _create_queue(self, scope: RunnerScope, api: GitHubApi, http: httpx.AsyncClient) -> JobQueue:
        if not scope.host.dialect.has_scale_sets:
            return PolledJobQueue(scope, api, http, self.config.label, self._name_prefix)
        service = ActionsService(scope, api, http, unix_ms)
        return ScaleSet(service, self.config.label, self._listener, on_wait=self._record_wait_reason)

    def _record_wait_reason(self, reason: str) -> None:
        if self._autoscaler is not None:
            self._autoscaler.record_wait_reason(reason)
