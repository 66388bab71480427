"""Self-hosted runners for one scope: detects the forge, finds a token and checks who can use the runners."""

from collections.abc import Callable, Mapping
from dataclasses import replace

import httpx

from coterie.forge.answers import ApiError
from coterie.forge.api import GitHubApi
from coterie.forge.hosts import Kind, recognised
from coterie.forge.runners.actions_service import ActionsService
from coterie.forge.runners.fleet import Fleet
from coterie.forge.runners.forge_queue import ForgeQueue
from coterie.forge.runners.keeper import KeeperReport, RunnerKeeper
from coterie.forge.runners.places import LentRunners, RunnerPlace, read_place, require_organisation, require_private
from coterie.forge.runners.ports import JobQueue, Machines
from coterie.forge.runners.scale_set import ScaleSet
from coterie.forge.tokens import Token, find_token, token_variables
from coterie.system.blame import user_error_in
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError


class Lending:
    """The provider of runners for one queue. `listener` is the session owner name that is shown on GitHub."""

    def __init__(
        self,
        config: LentRunners,
        create_backend: Callable[[Kind], Machines],
        name_prefix: str,
        listener: str,
        environment: Mapping[str, str],
    ) -> None:
        self.lent = config
        self.place = read_place(config.owner, environment)
        self.problem = ""
        """The reason why this machine is not listening to the queue."""
        self._machines_for = create_backend
        self._mark = name_prefix
        self._listener = listener
        self._environment = environment
        self._queue: JobQueue | None = None
        self._keeper: RunnerKeeper | None = None

    def report(self) -> KeeperReport | None:
        """Return the state of the queue, or None if this machine is not listening to it."""
        return None if self._keeper is None else self._keeper.report()

    async def token(self, http: httpx.AsyncClient) -> Token:
        """Detect the forge and return a token for it. Raise UserError if there is none."""
        self.place = replace(self.place, host=await recognised(self.place.host, http))
        host = self.place.host
        token = await find_token(host, self._environment)
        if token is None:
            login = ", or log in: gh auth login --scopes admin:org" if host.kind == "github" else ""
            raise UserError(f"no token for {host.name}", f"set {token_variables(host)[-1]}{login}")
        return token

    async def run(self, http: httpx.AsyncClient) -> None:
        """Provide runners until cancelled. Raise UserError if that is impossible or not allowed."""
        while True:
            token = await self.token(http)
            try:
                await self._run_with(token, http)
            except BaseExceptionGroup as group:
                error = user_error_in(group)
                if not isinstance(error, ApiError) or (await self.token(http)).value == token.value:
                    raise error or group from None
            # the old token has expired and a new one is available

    async def take_off(self) -> None:
        """Unregister this queue's runners. Call this only if they all exit with this process. Raise UserError on
        failure.
        """
        if self._queue is not None:
            for runner in await self._queue.registered():
                if runner.name.startswith(self._mark):
                    await self._queue.remove(runner)

    async def _run_with(self, token: Token, http: httpx.AsyncClient) -> None:
        scope = self.place
        api = GitHubApi(scope.host, token, http)
        await require_organisation(scope, api)
        if not self.lent.allows_public:
            await require_private(scope, api)
        queue = self._queue = self._queue_of(scope, api, http)
        fleet = Fleet(self.lent.runners_max, self.lent.shares, queue.tells_jobs)
        self._keeper = RunnerKeeper(queue, self._machines_for(scope.host.kind), fleet, self._mark)
        self.problem = ""
        try:
            await self._keeper.run()
        finally:
            self._keeper = None

    def _queue_of(self, scope: RunnerPlace, api: GitHubApi, http: httpx.AsyncClient) -> JobQueue:
        if scope.host.kind != "github":
            return ForgeQueue(scope, api, http, self.lent.label, self._mark)
        service = ActionsService(scope, api, http, unix_ms)
        return ScaleSet(service, self.lent.label, self._listener, on_wait=self._wait_for)

    def _wait_for(self, reason: str) -> None:
        if self._keeper is not None:
            self._keeper.wait_for(reason)
