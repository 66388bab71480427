"""Execution of `Fleet` decisions: starts runners, stops idle ones and unregisters lost ones."""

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
    """The manager of one queue's runners. It touches only runners whose names start with `name_prefix`.

    Errors from the forge or a machine are logged and stored in `problem`. The next reconciliation tries again.
    """

    def __init__(
        self,
        queue: JobQueue,
        backend: Machines,
        fleet: Fleet,
        name_prefix: str,
        clock: Callable[[], float] = trio.current_time,
        generate_name: Callable[[], str] = lambda: secrets.token_hex(5),
    ) -> None:
        self._queue = queue
        self._machines = backend
        self._fleet = fleet
        self._mark = name_prefix
        self._clock = clock
        self._new_name = generate_name
        self._have_come: set[str] = set()
        """Stranded runners that connected to the forge anyway."""
        self.problem = ""

    async def look(self) -> None:
        """Start missing runners and stop surplus ones."""
        await self._replace_stranded()
        decision = self._fleet.look(self._machines.room(), self._machines.runners(), self._clock())
        limit = trio.CapacityLimiter(STARTS_AT_ONCE)
        async with trio.open_nursery() as nursery:
            for _ in range(decision.start):
                nursery.start_soon(self._start, limit)
        if decision.surplus:
            await self._tried("cannot stop idle runner", self._end, decision.surplus)

    async def sweep(self) -> None:
        """Unregister the runners of crashed machines, and runners that never connected."""
        await self._tried("cannot check for lost runners", self._take_off_lost)

    async def _start(self, limit: trio.CapacityLimiter) -> None:
        async with limit:
            name = f"{self._mark}{self._new_name()}"
            try:
                await self._machines.start(name, await self._queue.prepare(name))
            except NameTaken:
                return  # the next reconciliation picks another name
            except UserError as error:
                self._fleet.fail(self._clock())
                self._note("cannot start runner", error)
                return
            self.problem = ""
            self._fleet.begun(name)
            log.info("runner requested", runner=name, jobs=self._fleet.demand)

    async def _replace_stranded(self) -> None:
        stranded = set(self._machines.stranded())
        self._have_come &= stranded
        if unconnected := stranded - self._have_come:
            await self._tried("cannot replace stranded runners", self._give_up, sorted(unconnected))

    async def _give_up(self, stranded: Iterable[str]) -> None:
        """Stop stranded runners that have not connected to the forge, so that they are replaced."""
        registered = await self._registered()
        for name in stranded:
            runner = registered.get(name)
            if runner is not None and (runner.online or not await self._queue.remove(runner)):
                self._have_come.add(name)
            else:
                await self._stop(name, "the machine that requested this runner is offline")

    async def _end(self, names: Iterable[str]) -> None:
        """Stop idle runners, unless the forge reports that they have taken a job in the meantime."""
        registered = await self._registered()
        for name in names:
            if name not in registered or await self._queue.remove(registered[name]):
                await self._stop(name, "no job is waiting for this runner")

    async def _take_off_lost(self) -> None:
        registered, runners = await self._queue.registered(), self._machines.runners()
        for lost in self._fleet.lost(registered, runners, self._mark, self._clock()):
            if not await self._queue.remove(lost):
                continue
            log.info("lost runner unregistered", runner=lost.name)
            if runners.get(lost.name) in LIVE:
                await self._stop(lost.name, "the runner did not connect to the forge")

    async def _registered(self) -> Mapping[str, Registered]:
        return {runner.name: runner for runner in await self._queue.registered()}

    async def _stop(self, name: str, reason: str) -> None:
        await self._machines.stop(name, reason)
        log.info("runner stopped", runner=name, reason=reason)

    async def _tried(self, failure_message: str, action: Callable[..., Awaitable[None]], *arguments: object) -> None:
        try:
            await action(*arguments)
        except UserError as error:
            self._note(failure_message, error)

    def _note(self, message: str, error: UserError) -> None:
        self.problem = f"{message}: {error.message}"
        log.warning(message, queue=self._mark, reason=error.message, hint=error.hint)
