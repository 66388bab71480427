"""The autoscaler: listens to one job queue and drives `Fleet` to maintain as many runners as its jobs need."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.forge.answers import ApiError
from coterie.forge.runners.fleet import Fleet
from coterie.forge.runners.messages import QueueNews
from coterie.forge.runners.performing import Performing
from coterie.forge.runners.ports import JobQueue, Machines
from coterie_protocols.errors import UserError

LOOK_S: Final = 5.0
"""The maximum time between reconciliations, whether or not there are updates."""
SWEEP_S: Final = 60.0
RETRY_S: Final = (1.0, 2.0, 5.0, 10.0, 30.0, 60.0)
"""The retry delays after server errors. The last one is repeated."""
UNAUTHORIZED: Final = 401
SESSION_ENDED: Final = (UNAUTHORIZED, 404, 409, 410)
SILENT_S_MAX: Final = 180.0
"""How long a queue may go without responding before an alert is raised, since its jobs cannot start."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class KeeperReport:
    """The state of a queue, for display. `silent_s` is the time since the server last responded."""

    listening: bool
    silent_s: float
    demand: int
    capacity: int
    waiting: int
    running: int
    problem: str

    @property
    def is_unread(self) -> bool:
        """Whether the queue has not responded for too long."""
        return self.silent_s > SILENT_S_MAX


class RunnerKeeper:
    """The autoscaler of one queue, active while `run` is running. Its runners' names start with `name_prefix`."""

    def __init__(
        self,
        queue: JobQueue,
        backend: Machines,
        fleet: Fleet,
        name_prefix: str,
        clock: Callable[[], float] = trio.current_time,
    ) -> None:
        self._queue = queue
        self._machines = backend
        self._fleet = fleet
        self._mark = name_prefix
        self._clock = clock
        self._performing = Performing(queue, backend, fleet, name_prefix, clock)
        self._listening = False
        self._heard_at = clock()
        self._failures = 0
        self._is_told = False
        self._news = trio.Event()
        self._problem = ""

    def report(self) -> KeeperReport:
        """Return the state of the queue and its runners."""
        phases = list(self._machines.runners().values())
        return KeeperReport(
            listening=self._listening,
            silent_s=self._clock() - self._heard_at,
            demand=self._fleet.demand,
            capacity=self._fleet.capacity(self._machines.room()),
            waiting=phases.count("waiting"),
            running=phases.count("running"),
            problem=self._problem or self._performing.problem or self._fleet.problem,
        )

    def wait_for(self, reason: str) -> None:
        """Record why the queue cannot be listened to yet."""
        if reason != self._problem:
            log.info("waiting for another listener to release the queue", queue=self._mark, reason=reason)
        self._problem = reason

    async def run(self) -> None:
        """Listen to the queue and start and stop runners until cancelled, retrying after errors.

        Raise ApiError with status 401, in an exception group, if the token is no longer valid.
        """
        self._heard_at = self._clock()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._look_for_ever)
            nursery.start_soon(self._sweep_for_ever)
            nursery.start_soon(self._follow_machines)
            while True:
                try:
                    await self._listen()
                except ApiError as error:
                    if error.status == UNAUTHORIZED and self._failures:
                        raise  # a new session did not help
                    self._note(error)
                await trio.sleep(RETRY_S[min(self._failures, len(RETRY_S)) - 1])

    # -- job queue --

    async def _listen(self) -> None:
        """Receive updates until the server fails."""
        async with self._queue.opened() as first:
            self._listening = True
            try:
                self._hear(first)
                while True:
                    self._hear(await self._next())
                    self._failures = 0
            finally:
                self._listening = False

    async def _next(self) -> QueueNews | None:
        """Return the next update. Retry brief failures in the same session, since a new one may have to wait for its
        expiry.
        """
        while True:
            try:
                return await self._queue.next(self._fleet.capacity(self._machines.room()))
            except ApiError as error:
                if error.status in SESSION_ENDED or self._failures >= len(RETRY_S):
                    raise
                self._note(error)
            await trio.sleep(RETRY_S[self._failures - 1])

    def _hear(self, update: QueueNews | None) -> None:
        self._heard_at, self._problem, self._is_told = self._clock(), "", False
        if update is not None:
            self._fleet.hear(update)
            self._news.set()

    def _note(self, error: UserError) -> None:
        self._failures += 1
        self._problem = error.message
        log.warning("cannot read the job queue", queue=self._mark, reason=error.message, hint=error.hint)

    # -- runners --

    async def _follow_machines(self) -> None:
        while True:
            await self._machines.changed()
            self._news.set()

    async def _look_for_ever(self) -> None:
        while True:
            self._news = trio.Event()
            if self._listening:
                await self._performing.look()
            self._complain()
            now = self._clock()
            with trio.move_on_after(min(LOOK_S, self._fleet.deadline(now) - now)):
                await self._news.wait()

    async def _sweep_for_ever(self) -> None:
        while True:
            await trio.sleep(SWEEP_S)
            if self._listening:
                await self._performing.sweep()

    def _complain(self) -> None:
        """Log one error if the queue has not responded for too long."""
        silent_s = self._clock() - self._heard_at
        if silent_s > SILENT_S_MAX and not self._is_told:
            self._is_told = True
            log.error(
                "the job queue is not responding; its jobs cannot start", queue=self._mark, silent_s=round(silent_s)
            )
