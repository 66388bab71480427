"""Shares duties among the members of a coterie: work such as polling a service, which one of them does for all.

A part of the daemon that has such work runs the same loop on every machine:

    while True:
        async with duties.hold("github-poll"):
            await poll_for_ever()

Exactly one member gets past `hold`, and the others wait there. When that member leaves, falls silent or ends the block,
another one goes on.
"""

import hashlib
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from typing import Final, Protocol

import structlog
import trio

from coterie.peer.peer import Peer
from coterie.peer.worker_tasks import DUTY_NAME, INPUT, NO_PLAN, TakenTask
from coterie.ports.blobs import Blobs
from coterie_protocols.clock.ops import Occasion, Submit
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.assignment import rank
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.workers import DUTY, TASK_EVENT, worker_task
from coterie_protocols.stimuli import TaskResult

TURN_S: Final = 0.5
"""The time that each member leaves to nearer ones, before it submits the task that a duty is."""
AGAIN_S: Final = 10.0
"""The time between two beginnings of a duty on one machine, since the clock keeps each of them; and after which a
request is repeated that the peer was too busy for."""
REFUSALS_MAX: Final = 3
GIVE_WAY_S: Final = 600.0
"""After so many refusals in a row, by the service that a duty is about, its holder leaves it to others for so long."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Duty:
    """A duty that this machine holds. `lost` says why it no longer does; empty while it does."""

    name: str
    lost: str = ""


class Duties(Protocol):
    """The duties of the members of one coterie, by their names."""

    def hold(self, name: str) -> AbstractAsyncContextManager[Duty]:
        """Waits until this machine holds the duty `name`, and holds it until the block ends.

        If the duty is lost meanwhile, because another member's claim counts, the block is cancelled, and the code
        after it goes on with `Duty.lost` set: call `hold` again to wait for the next turn. While a coterie is cut in
        two, each part has a holder, so that the work goes on; once they hear each other, one of them loses it. So
        whatever the holder does for others must bear to be done twice.

        A successor begins some 15 s after a holder fell silent, and at once after one that ended its block. It knows
        nothing of its predecessor: what it has to know must stand in the clock, or with the service that it asks.
        """
        ...


def holder_of(name: str, runs: RunQueries) -> PeerId | None:
    """The member that holds a duty, as far as is known here; None while nobody does."""
    for run in runs.for_workflow(DUTY + name):
        for task in run.specs if runs.status(run) == "running" else ():
            claim = runs.task_state(run, task).claim
            if claim is not None:
                return claim.author
    return None


@dataclass(slots=True)
class SharedDuties:
    """The duties of the members of a coterie. Each is a task for workers, which never ends while somebody holds it.

    The clock has one open task for each duty. When its holder has ended it, those who wait submit the next one, under
    an occasion with the next number, so that one counts.
    """

    peer: Peer
    blobs: Blobs
    _begun: dict[str, float] = field(default_factory=dict[str, float])

    @asynccontextmanager
    async def hold(self, name: str) -> AsyncGenerator[Duty]:
        """Waits until this machine holds the duty, as `Duties.hold` says."""
        await trio.sleep_until(self._begun.get(name, float("-inf")) + AGAIN_S)
        task = await self._take(name.lower())
        self._begun[name] = trio.current_time()
        duty = Duty(name)
        log.info("this machine holds a duty", duty=name)
        try:
            with task.scope:
                yield duty
        finally:
            task.end(TaskResult("success"))
            duty.lost = task.lost
            log.info("this machine no longer holds a duty", duty=name, reason=task.lost or "it has ended it")

    async def _take(self, name: str) -> TakenTask:
        task: TakenTask | None = None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_one_open, name)
                while task is None:
                    task = await self._next(name)
                nursery.cancel_scope.cancel()
        except BaseException:
            if task is not None:
                task.give_back("the daemon does something else by now")
            raise
        return task

    async def _next(self, name: str) -> TakenTask | None:
        """Waits for the task; None if the peer has no time for us, or may not work."""
        try:
            return await self.peer.workers.next(frozenset({DUTY + name}), float("inf"))
        except UserError as error:
            log.debug("cannot wait for a duty now", duty=name, reason=error.message)
            await trio.sleep(AGAIN_S)
            return None

    async def _keep_one_open(self, name: str) -> None:
        """Submits the task of a duty whenever there is none, in turn with the other members."""
        with self.peer.changes.watch() as changes:
            while True:
                ended = self._ended(name)
                if ended is None:
                    await anext(changes)
                    continue
                await trio.sleep(TURN_S * self._turn(f"{name}/{ended}"))
                if self._ended(name) == ended and not await self._submit(name, ended + 1):
                    await trio.sleep(AGAIN_S)

    def _runs(self, name: str) -> tuple[Run, ...]:
        return self.peer.replica.runs.for_workflow(DUTY + name)

    def _ended(self, name: str) -> int | None:
        """The number of the last task of a duty, 0 before the first; None while it has not ended."""
        runs = self._runs(name)
        if not all(map(self.peer.replica.runs.has_ended, runs)):
            return None
        occasions = (run.origin.occasion for run in runs if run.origin is not None)
        return max((int(each.key) for each in occasions if each is not None and each.key.isdecimal()), default=0)

    def _turn(self, what: str) -> int:
        """The number of members here that are nearer."""
        replica = self.peer.replica
        here = replica.members.online
        return rank(hashlib.sha256(what.encode()).digest(), here).index(replica.me)

    async def _submit(self, name: str, number: int) -> bool:
        op = Submit(
            workflow=DUTY_NAME + name,
            event=TASK_EVENT,
            plan=self.blobs.put(NO_PLAN),
            source=None,
            inputs={INPUT: "null"},
            priority=1.0,
            placement="job",
            care="normal",
            retries=0,
            tasks=(worker_task((DUTY + name,)),),
            occasion=Occasion(DUTY + name, str(number)),
        )
        try:
            await self.peer.submit(op)
        except UserError as error:
            log.debug("cannot submit a duty now", duty=name, reason=error.message)
            return False
        return True
