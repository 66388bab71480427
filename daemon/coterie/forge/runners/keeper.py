"""Listens to one queue, and keeps as many runners as its jobs need: the shell around `Fleet`."""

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
"""Demand and runners are compared anew so often, whatever was heard."""
SWEEP_S: Final = 60.0
RETRY_S: Final = (1.0, 2.0, 5.0, 10.0, 30.0, 60.0)
"""The pauses after failures of the server; the last one stands for all that follow."""
UNAUTHORIZED: Final = 401
SESSION_ENDED: Final = (UNAUTHORIZED, 404, 409, 410)
SILENT_S_MAX: Final = 180.0
"""A queue that has not answered for so long is an alert: its jobs wait for ever."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class KeeperReport:
    """The state of a queue for people. `silent_s` is the time since the server last answered."""

    listening: bool
    silent_s: float
    demand: int
    capacity: int
    waiting: int
    running: int
    problem: str

    @property
    def is_unread(self) -> bool:
        """Has nobody heard of new jobs for too long?"""
        return self.silent_s > SILENT_S_MAX


class RunnerKeeper:
    """Keeps runners for one queue, as long as `run` runs. All its runners have names that begin with `mark`."""

    def __init__(
        self,
        queue: JobQueue,
        machines: Machines,
        fleet: Fleet,
        mark: str,
        clock: Callable[[], float] = trio.current_time,
    ) -> None:
        self._queue = queue
        self._machines = machines
        self._fleet = fleet
        self._mark = mark
        self._clock = clock
        self._performing = Performing(queue, machines, fleet, mark, clock)
        self._listening = False
        self._heard_at = clock()
        self._failures = 0
        self._is_told = False
        self._news = trio.Event()
        self._problem = ""

    def report(self) -> KeeperReport:
        """The state of the queue and its runners."""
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
        """Notes why the queue cannot be listened to yet."""
        if reason != self._problem:
            log.info("another listener has the queue; waiting for its end", queue=self._mark, reason=reason)
        self._problem = reason

    async def run(self) -> None:
        """Listens, and starts and ends runners, until cancelled. Goes on whatever fails, but for the token.

        Raises ApiError of status 401, in a group, when that is not valid any more.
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
                        raise  # a new session has not helped
                    self._note(error)
                await trio.sleep(RETRY_S[min(self._failures, len(RETRY_S)) - 1])

    # -- the queue ------------------------------------------------------------------------------------------------

    async def _listen(self) -> None:
        """Hears of jobs until the server fails."""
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
        """The next news. A session outlives short failures; a new one may have to wait for its end."""
        while True:
            try:
                return await self._queue.next(self._fleet.capacity(self._machines.room()))
            except ApiError as error:
                if error.status in SESSION_ENDED or self._failures >= len(RETRY_S):
                    raise
                self._note(error)
            await trio.sleep(RETRY_S[self._failures - 1])

    def _hear(self, news: QueueNews | None) -> None:
        self._heard_at, self._problem, self._is_told = self._clock(), "", False
        if news is not None:
            self._fleet.hear(news)
            self._news.set()

    def _note(self, error: UserError) -> None:
        self._failures += 1
        self._problem = error.message
        log.warning("the queue of jobs cannot be read now", queue=self._mark, reason=error.message, hint=error.hint)

    # -- its runners ----------------------------------------------------------------------------------------------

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
        """Alerts once if nothing has been heard of the queue for too long."""
        silent_s = self._clock() - self._heard_at
        if silent_s > SILENT_S_MAX and not self._is_told:
            self._is_told = True
            log.error("the queue of jobs is not read: its jobs wait", queue=self._mark, silent_s=round(silent_s))
