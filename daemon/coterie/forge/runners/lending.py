"""Lends machines to the queue of one place: finds its server and a token, and checks who could use them."""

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
    """Lends runners to one queue. `listener` is the name by which others see at GitHub who listens."""

    def __init__(
        self,
        lent: LentRunners,
        machines_for: Callable[[Kind], Machines],
        mark: str,
        listener: str,
        environment: Mapping[str, str],
    ) -> None:
        self.lent = lent
        self.place = read_place(lent.owner, environment)
        self.problem = ""
        """The reason why nobody listens here."""
        self._machines_for = machines_for
        self._mark = mark
        self._listener = listener
        self._environment = environment
        self._queue: JobQueue | None = None
        self._keeper: RunnerKeeper | None = None

    def report(self) -> KeeperReport | None:
        """The state of the queue; None while somebody else looks after it, or nobody can."""
        return None if self._keeper is None else self._keeper.report()

    async def token(self, http: httpx.AsyncClient) -> Token:
        """The token for the server, whose software is asked for first. Raises UserError without one."""
        self.place = replace(self.place, host=await recognised(self.place.host, http))
        host = self.place.host
        token = await find_token(host, self._environment)
        if token is None:
            login = ", or log in: gh auth login --scopes admin:org" if host.kind == "github" else ""
            raise UserError(f"there is no token for {host.name}", f"set {token_variables(host)[-1]}{login}")
        return token

    async def run(self, http: httpx.AsyncClient) -> None:
        """Keeps runners until cancelled. Raises UserError where that cannot be done, or must not."""
        while True:
            token = await self.token(http)
            try:
                await self._run_with(token, http)
            except BaseExceptionGroup as group:
                error = user_error_in(group)
                if not isinstance(error, ApiError) or (await self.token(http)).value == token.value:
                    raise error or group from None
            # the old token has ended, and there is a new one

    async def take_off(self) -> None:
        """Takes the runners off the server, if all of them have ended with this process. Raises UserError."""
        if self._queue is not None:
            for each in await self._queue.registered():
                if each.name.startswith(self._mark):
                    await self._queue.remove(each)

    async def _run_with(self, token: Token, http: httpx.AsyncClient) -> None:
        place = self.place
        api = GitHubApi(place.host, token, http)
        await require_organisation(place, api)
        if not self.lent.allows_public:
            await require_private(place, api)
        queue = self._queue = self._queue_of(place, api, http)
        fleet = Fleet(self.lent.runners_max, self.lent.shares, queue.tells_jobs)
        self._keeper = RunnerKeeper(queue, self._machines_for(place.host.kind), fleet, self._mark)
        self.problem = ""
        try:
            await self._keeper.run()
        finally:
            self._keeper = None

    def _queue_of(self, place: RunnerPlace, api: GitHubApi, http: httpx.AsyncClient) -> JobQueue:
        if place.host.kind != "github":
            return ForgeQueue(place, api, http, self.lent.label, self._mark)
        service = ActionsService(place, api, http, unix_ms)
        return ScaleSet(service, self.lent.label, self._listener, on_wait=self._wait_for)

    def _wait_for(self, reason: str) -> None:
        if self._keeper is not None:
            self._keeper.wait_for(reason)
