"""Execution of `Fleet` decisions: starts runners, stops idle ones and unregisters lost ones."""

import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

import structlog
import trio

from coterie.features.runners.fleet import ACTIVE_PHASES, Fleet, RegisteredRunner
from coterie.features.runners.ports import JobQueue, RunnerBackend, RunnerNameTaken
from coterie_protocols.errors import UserError

CONCURRENT_STARTS_MAX: Final = 8

log = structlog.get_logger(__name__)


class Provisioner:
    """The manager of one queue's runners. It touches only runners whose names start with `name_prefix`.

    Errors from the forge or a machine are logged and stored in `problem`. The next reconciliation tries again.
    `check_access` raises UserError if the wrong people could use a runner that starts now.
    """

    def __init__(
        self,
        queue: JobQueue,
        backend: RunnerBackend,
        fleet: Fleet,
        name_prefix: str,
        check_access: Callable[[], Awaitable[None]],
        clock: Callable[[], float] = trio.current_time,
        generate_name: Callable[[], str] = lambda: secrets.token_hex(5),
    ) -> None:
        self._queue = queue
        self._backend = backend
        self._fleet = fleet
        self._name_prefix = name_prefix
        self._check_access = check_access
        self._clock = clock
        self._generate_name = generate_name
        self._connected: set[str] = set()
        """Stranded runners that connected to the forge anyway."""
        self.problem = ""

    async def reconcile(self) -> None:
        """Start missing runners and stop surplus ones."""
        await self._replace_stranded()
        decision = self._fleet.reconcile(self._backend.get_capacity(), self._backend.get_phases(), self._clock())
        if decision.start:
            await self._start_all(decision.start)
        if decision.surplus:
            await self._try_action("cannot stop idle runner", self._stop_idle, decision.surplus)

    async def sweep(self) -> None:
        """Unregister the runners of crashed machines, and runners that never connected."""
        await self._try_action("cannot check for lost runners", self._unregister_lost)

    async def _start_all(self, count: int) -> None:
        try:
            await self._check_access()
        except UserError as error:
            self._record_failed_start(error)
            return
        limit = trio.CapacityLimiter(CONCURRENT_STARTS_MAX)
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(self._start, limit)

    def _record_failed_start(self, error: UserError) -> None:
        self._fleet.record_failure(self._clock())
        self._record_error("cannot start runner", error)

    async def _start(self, limit: trio.CapacityLimiter) -> None:
        async with limit:
            name = f"{self._name_prefix}{self._generate_name()}"
            try:
                await self._backend.start(name, await self._queue.prepare(name))
            except RunnerNameTaken:
                return  # the next reconciliation picks another name
            except UserError as error:
                self._record_failed_start(error)
                return
            self.problem = ""
            self._fleet.record_start(name)
            log.info("runner requested", runner=name, jobs=self._fleet.demand)

    async def _replace_stranded(self) -> None:
        stranded = set(self._backend.find_stranded())
        self._connected &= stranded
        if unconnected := stranded - self._connected:
            await self._try_action("cannot replace stranded runners", self._stop_stranded, sorted(unconnected))

    async def _stop_stranded(self, stranded: Iterable[str]) -> None:
        """Stop stranded runners that have not connected to the forge, so that they are replaced."""
        registered = await self._fetch_registered()
        for name in stranded:
            runner = registered.get(name)
            if runner is not None and (runner.online or not await self._queue.remove(runner)):
                self._connected.add(name)
            else:
                await self._stop(name, "the machine that requested this runner is offline")

    async def _stop_idle(self, names: Iterable[str]) -> None:
        """Stop idle runners, unless the forge reports that they have taken a job in the meantime."""
        registered = await self._fetch_registered()
        for name in names:
            if name not in registered or await self._queue.remove(registered[name]):
                await self._stop(name, "no job is waiting for this runner")

    async def _unregister_lost(self) -> None:
        registered, runners = await self._queue.list_runners(), self._backend.get_phases()
        for lost in self._fleet.find_lost(registered, runners, self._name_prefix, self._clock()):
            if not await self._queue.remove(lost):
                continue
            log.info("lost runner unregistered", runner=lost.name)
            if runners.get(lost.name) in ACTIVE_PHASES:
                await self._stop(lost.name, "the runner did not connect to the forge")

    async def _fetch_registered(self) -> Mapping[str, RegisteredRunner]:
        return {runner.name: runner for runner in await self._queue.list_runners()}

    async def _stop(self, name: str, reason: str) -> None:
        await self._backend.stop(name, reason)
        log.info("runner stopped", runner=name, reason=reason)

    async def _try_action(
        self, failure_message: str, action: Callable[..., Awaitable[None]], *arguments: object
    ) -> None:
        try:
            await action(*arguments)
        except UserError as error:
            self._record_error(failure_message, error)

    def _record_error(self, message: str, error: UserError) -> None:
        self.problem = f"{message}: {error.message}"
        log.warning(message, queue=self._name_prefix, reason=error.message, hint=error.hint)
