"""Singleton tasks: work that one member does on behalf of the whole coterie, such as polling a forge.

A component with such work runs the same loop on every machine:

    while True:
        async with singletons.hold("github-poll"):
            await poll_forever()

One member enters the block, and the others wait in `hold`. When that member leaves, goes offline or exits the block,
another member takes over.
"""

import hashlib
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from typing import Final, Protocol

import structlog
import trio

from coterie.node.peer.peer import Peer
from coterie.node.peer.worker_tasks import INPUT, NO_PLAN, SINGLETON_RUN_PREFIX, AssignedTask
from coterie.node.ports.blobs import Blobs
from coterie.system.disk import DiskFailed
from coterie_protocols.clock.ops import Submit, TriggerKey
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.claims.assignment import rank
from coterie_protocols.scheduling.claims.workers import SINGLETON_TAG_PREFIX, TASK_EVENT, build_worker_task
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.stimuli import TaskResult

STAGGER_S: Final = 0.5
"""Before submitting the task, a member waits this long for each higher-ranked member, which avoids duplicates."""
RETRY_S: Final = 10.0
"""The minimum interval between two acquisitions on one machine, because the clock records each of them.

It is also the delay before retrying a request that the peer was too busy to handle.
"""
REJECTIONS_MAX: Final = 3
STEP_DOWN_S: Final = 600.0
"""How long a holder leaves the task to other members.

A holder steps down after the external service rejects REJECTIONS_MAX consecutive requests.
"""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class SingletonLease:
    """This machine's lease on a singleton task. `lost` is the reason it was lost, or empty while it is held."""

    name: str
    lost: str = ""


class SingletonTasks(Protocol):
    """The singleton tasks of a coterie, identified by name."""

    def hold(self, name: str) -> AbstractAsyncContextManager[SingletonLease]:
        """Wait until this machine acquires the singleton task `name`, and hold it until the block exits.

        If another member's claim wins in the meantime, the block is cancelled and execution continues after it with
        `SingletonLease.lost` set. Call `hold` again to wait for the next opportunity. During a network partition, each
        side has a holder so that the work continues, and one of them loses the lease when the partition heals. The
        holder's work must therefore be idempotent.

        A successor starts about 15 s after the holder goes offline, or immediately after the holder exits the block. It
        inherits no state, so any state that it needs must be stored in the clock or in the external service.
        """
        ...


def find_holder(name: str, runs: RunQueries) -> PeerId | None:
    """Return the member that holds a singleton task according to the local state, or None if no member does."""
    for run in runs.find_by_workflow(SINGLETON_TAG_PREFIX + name):
        for task in run.specs if runs.get_status(run) == "running" else ():
            claim = runs.get_task_state(run, task).claim
            if claim is not None:
                return claim.author
    return None


@dataclass(slots=True)
class ClusterSingletonTasks:
    """Implements each singleton task as a worker task that stays unfinished while a member holds it.

    The clock has one open task per name. When the holder finishes that task, the waiting members submit the next one.
    They use the next sequence number as the trigger key, so only one submission takes effect.
    """

    peer: Peer
    blobs: Blobs
    _acquired_at: dict[str, float] = field(default_factory=dict[str, float])

    @asynccontextmanager
    async def hold(self, name: str) -> AsyncGenerator[SingletonLease]:
        """Acquire and hold the singleton task `name`. See `SingletonTasks.hold`."""
        await trio.sleep_until(self._acquired_at.get(name, float("-inf")) + RETRY_S)
        task = await self._acquire(name.lower())
        self._acquired_at[name] = trio.current_time()
        lease = SingletonLease(name)
        log.info("acquired singleton task", duty=name)
        try:
            with task.scope:
                yield lease
        finally:
            task.complete(TaskResult("success"))
            lease.lost = task.lost_reason
            log.info("no longer holding singleton task", duty=name, reason=task.lost_reason or "released")

    async def _acquire(self, name: str) -> AssignedTask:
        task: AssignedTask | None = None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_one_open, name)
                while task is None:
                    task = await self._wait_for_task(name)
                nursery.cancel_scope.cancel()
        except BaseException:
            if task is not None:
                task.release("the daemon stopped waiting for the task")
            raise
        return task

    async def _wait_for_task(self, name: str) -> AssignedTask | None:
        """Wait for the task. Return None after a delay if the peer is busy or lacks the `work` role."""
        try:
            return await self.peer.workers.acquire(frozenset({SINGLETON_TAG_PREFIX + name}), float("inf"))
        except UserError as error:
            log.debug("cannot wait for singleton task", duty=name, reason=error.message)
            await trio.sleep(RETRY_S)
            return None

    async def _keep_one_open(self, name: str) -> None:
        """Submit a new task whenever none is open, staggered with the other members."""
        with self.peer.node.changes.watch() as changes:
            while True:
                last_number = self._get_last_finished(name)
                if last_number is None:
                    await anext(changes)
                    continue
                await trio.sleep(STAGGER_S * self._get_rank(f"{name}/{last_number}"))
                if self._get_last_finished(name) == last_number and not await self._submit(name, last_number + 1):
                    await trio.sleep(RETRY_S)

    def _list_runs(self, name: str) -> tuple[Run, ...]:
        return self.peer.node.runs.find_by_workflow(SINGLETON_TAG_PREFIX + name)

    def _get_last_finished(self, name: str) -> int | None:
        """Return the sequence number of the last task, 0 if there has been none, or None if a task is unfinished."""
        runs = self._list_runs(name)
        if not all(map(self.peer.node.runs.has_ended, runs)):
            return None
        trigger_keys = (run.origin.trigger_key for run in runs if run.origin is not None)
        return max(
            (
                int(trigger_key.key)
                for trigger_key in trigger_keys
                if trigger_key is not None and trigger_key.key.isdecimal()
            ),
            default=0,
        )

    def _get_rank(self, key: str) -> int:
        """Return this peer's rank among the online members for `key`."""
        replica = self.peer.node
        online = replica.members.online
        return rank(hashlib.sha256(key.encode()).digest(), online).index(replica.me)

    def _store_plan(self) -> Cid:
        """No holder reads the plan, so a machine with a full disk can still take a duty, such as saying so."""
        try:
            return self.blobs.put(NO_PLAN)
        except DiskFailed:
            return compute_file_cid(NO_PLAN)

    async def _submit(self, name: str, number: int) -> bool:
        op = Submit(
            workflow=SINGLETON_RUN_PREFIX + name,
            event=TASK_EVENT,
            plan=self._store_plan(),
            source=None,
            inputs={INPUT: "null"},
            priority=1.0,
            placement="job",
            guarantee="normal",
            retries=0,
            tasks=(build_worker_task((SINGLETON_TAG_PREFIX + name,)),),
            trigger_key=TriggerKey(SINGLETON_TAG_PREFIX + name, str(number)),
        )
        try:
            await self.peer.node.submit(op)
        except UserError as error:
            log.debug("cannot submit singleton task", duty=name, reason=error.message)
            return False
        return True
