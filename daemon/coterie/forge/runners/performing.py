"""Does what `Fleet` decides: has runners started, ends those without a job, and takes lost ones off their server."""

import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

import structlog
import trio

from coterie.forge.runners.fleet import LIVE, Fleet, Registered
from coterie.forge.runners.ports import JobQueue, Machines, NameTaken
from coterie_protocols.errors import UserError

STARTS_AT_ONCE: Final = 8

log = structlog.get_logger(__name__)


class Performing:
    """Acts on the runners of one queue. Their names begin with `mark`, and no other runner is touched.

    What a server or a machine refuses is logged, and shows in `problem`: the next look decides anew.
    """

    def __init__(
        self,
        queue: JobQueue,
        machines: Machines,
        fleet: Fleet,
        mark: str,
        clock: Callable[[], float] = trio.current_time,
        new_name: Callable[[], str] = lambda: secrets.token_hex(5),
    ) -> None:
        self._queue = queue
        self._machines = machines
        self._fleet = fleet
        self._mark = mark
        self._clock = clock
        self._new_name = new_name
        self._have_come: set[str] = set()
        """Stranded runners that did start all the same."""
        self.problem = ""

    async def look(self) -> None:
        """Starts what is missing, and ends what has no use."""
        await self._replace_stranded()
        step = self._fleet.look(self._machines.room(), self._machines.runners(), self._clock())
        limit = trio.CapacityLimiter(STARTS_AT_ONCE)
        async with trio.open_nursery() as nursery:
            for _ in range(step.start):
                nursery.start_soon(self._start, limit)
        if step.surplus:
            await self._tried("a runner without a job cannot be ended", self._end, step.surplus)

    async def sweep(self) -> None:
        """Takes off the runners of machines that died, and those that never came."""
        await self._tried("lost runners cannot be looked for", self._take_off_lost)

    async def _start(self, limit: trio.CapacityLimiter) -> None:
        async with limit:
            name = f"{self._mark}{self._new_name()}"
            try:
                await self._machines.start(name, await self._queue.prepare(name))
            except NameTaken:
                return  # the next look chooses another
            except UserError as error:
                self._fleet.fail(self._clock())
                self._note("a runner cannot be started", error)
                return
            self.problem = ""
            self._fleet.begun(name)
            log.info("a runner was asked for", runner=name, jobs=self._fleet.demand)

    async def _replace_stranded(self) -> None:
        stranded = set(self._machines.stranded())
        self._have_come &= stranded
        if left := stranded - self._have_come:
            await self._tried("runners that cannot start stay for now", self._give_up, sorted(left))

    async def _give_up(self, stranded: Iterable[str]) -> None:
        """Ends runners that have not come to the server, so that others take their place."""
        registered = await self._registered()
        for name in stranded:
            known = registered.get(name)
            if known is not None and (known.online or not await self._queue.remove(known)):
                self._have_come.add(name)
            else:
                await self._stop(name, "the machine that asked for this runner is gone")

    async def _end(self, names: Iterable[str]) -> None:
        """Ends runners without a job. The server says whether one has got a job meanwhile."""
        registered = await self._registered()
        for name in names:
            if name not in registered or await self._queue.remove(registered[name]):
                await self._stop(name, "there is no job for this runner")

    async def _take_off_lost(self) -> None:
        registered, runners = await self._queue.registered(), self._machines.runners()
        for lost in self._fleet.lost(registered, runners, self._mark, self._clock()):
            if not await self._queue.remove(lost):
                continue
            log.info("a lost runner was taken off", runner=lost.name)
            if runners.get(lost.name) in LIVE:
                await self._stop(lost.name, "the runner has not come to its server")

    async def _registered(self) -> Mapping[str, Registered]:
        return {each.name: each for each in await self._queue.registered()}

    async def _stop(self, name: str, reason: str) -> None:
        await self._machines.stop(name, reason)
        log.info("a runner was ended", runner=name, reason=reason)

    async def _tried(self, otherwise: str, act: Callable[..., Awaitable[None]], *arguments: object) -> None:
        try:
            await act(*arguments)
        except UserError as error:
            self._note(otherwise, error)

    def _note(self, what: str, error: UserError) -> None:
        self.problem = f"{what}: {error.message}"
        log.warning(what, queue=self._mark, reason=error.message, hint=error.hint)
