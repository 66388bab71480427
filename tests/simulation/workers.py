"""Simulated workers, and guarantee 7: a worker whose lease has expired cannot complete or fail its task."""

from dataclasses import dataclass, replace
from random import Random
from typing import Final

import trio

from coterie.cluster.tasks.fencing import Caller
from coterie.cluster.tasks.tasks import TaskNotHeld, TaskService
from coterie.node.peer.peer import Peer
from coterie.node.peer.worker_tasks import INPUT
from coterie_protocols.clock.ops import Submit
from coterie_protocols.effects import StartTask
from coterie_protocols.scheduling.claims.workers import TASK_EVENT, build_worker_task
from simulation.checkers import require
from simulation.machine import Machine
from simulation.swarm import Swarm
from simulation.workloads import independent_submit

WORKER_LEASE_S: Final = 4.0
STALL_SHARE: Final = 0.4
WAIT_S: Final = 300.0


def make_worker_op(swarm: Swarm, name: str, *tags: str) -> Submit:
    """Build the submission of a worker task on the given machine."""
    op = independent_submit(swarm.blob(name), 1)
    return replace(op, event=TASK_EVENT, inputs={INPUT: "1"}, tasks=(build_worker_task(tags),))


@dataclass(slots=True)
class StallingWorker:
    """A worker that sends no heartbeats. It often reports only after its lease has expired."""

    machine: Machine
    rng: Random

    async def run(self, peer: Peer) -> None:
        """Work on tasks until the daemon stops."""
        assert self.machine.blob_fetcher is not None, "a running daemon has a blob fetcher"
        service = TaskService(peer, self.machine.files, self.machine.blob_fetcher)
        while True:
            if (task := await peer.workers.acquire(frozenset(), WAIT_S, WORKER_LEASE_S)) is None:
                continue
            is_late = self.rng.random() < STALL_SHARE
            await trio.sleep(WORKER_LEASE_S * (self.rng.uniform(1.1, 1.5) if is_late else self.rng.uniform(0.1, 0.9)))
            is_accepted = await self._report(service, task.start)
            violation = f"7: attempt {task.start.attempt} of {task.start.run} reported after its lease had expired"
            require(not (is_late and is_accepted), self.machine.name, violation)

    async def _report(self, service: TaskService, start: StartTask) -> bool:
        """Complete, fail or release a task. Return whether the daemon accepted that."""
        caller = Caller(start.attempt)
        try:
            if self.rng.random() < 0.6:
                await service.complete(start.run, start.attempt, caller)
            else:
                await service.fail(start.run, "the input is invalid", self.rng.random() < 0.5, caller)
        except TaskNotHeld:
            return False
        return True
