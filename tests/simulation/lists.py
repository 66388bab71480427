"""A fake shell for lists: dispatchers that count items, and pilots that run them on lent or reserved slots."""

from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from math import ceil, inf
from typing import Any, Final
from unittest.mock import patch

import trio

from coterie.node.interface import Node
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie_protocols.clock.ops import RunId, Status, Submit, TaskSpec
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater
from coterie_protocols.names import BATCH_SUFFIX, DISPATCHER_LABEL, PILOT_LABEL
from coterie_protocols.resources import NO_RESOURCES, Resources, parse_request
from coterie_protocols.stimuli import Stimulus, TaskResult
from simulation.end import check_final_state
from simulation.faults import Delay, Fault
from simulation.runner import FakeRunner
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

START_S: Final = 20.0
LATENCY_S_MAX: Final = 0.02
DISPATCHER: Final = "command"
PILOTS: Final = DISPATCHER + BATCH_SUFFIX


@dataclass(slots=True)
class Use:
    """The time for which a job, a set-up or an item has used a slot, or for which a dispatcher has run."""

    kind: str
    machine: str
    run: RunId
    resources: Resources
    started_s: float
    ended_s: float = inf


@dataclass(slots=True)
class ItemQueue:
    """The items of one list. It outlives its dispatchers, as their saved state does."""

    pending: int
    item_s: float
    status: Status
    running: int = 0
    finished: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class _Lender:
    """What one daemon knows about the use of its loan."""

    borrowers: set[Cid] = field(default_factory=set[Cid])
    used: Counter[Cid] = field(default_factory=Counter[Cid])


class ListSwarm:
    """A swarm that runs lists and ordinary jobs, and checks at every start that the machine has room."""

    def __init__(self, members: Sequence[Member], seed: int = 0, faults: Sequence[Fault] = ()) -> None:
        self.swarm = Swarm(SwarmSettings(seed=seed), members, [Delay(0.001, LATENCY_S_MAX), *faults])
        self.uses: list[Use] = []
        self.set_up_s = 0.5
        self.set_up: Callable[[str], TaskResult | None] = lambda machine: None
        """Returns the result of a pilot whose set-up fails on a machine."""
        self._members = {member.name: member for member in members}
        self._queues: dict[RunId, ItemQueue] = {}
        self._job_s: dict[RunId, float] = {}
        self._lenders: dict[Node, _Lender] = {}
        self._violations: list[str] = []

    def run(self, scene: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `scene` from START_S on, and then check that everything ends."""

        async def play(swarm: Swarm) -> None:
            await swarm.until(START_S)
            await scene()
            for run in self._queues:
                self.finish(run)
            await swarm.wait_for_quiescence()
            check_final_state(swarm)

        async def run_task(
            runner: FakeRunner, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
        ) -> TaskResult:
            log.handle_line("started")
            return await self._run_task(runner._machine, task)

        with patch.object(FakeRunner, "run", run_task):
            self.swarm.run(play)
        assert not self._violations

    def get_node(self, machine: str = "founder") -> Node:
        peer = self.swarm.machines[machine].peer
        assert peer is not None
        return peer.node

    def build_list(self, pilots: int, labels: tuple[str, ...] = (), by: str = "founder") -> Submit:
        specs = [
            TaskSpec(f"{PILOTS} ({number})", PILOTS, (), (PILOT_LABEL, *labels), continue_on_error=True)
            for number in range(pilots)
        ]
        dispatcher = TaskSpec(DISPATCHER, DISPATCHER, (), (DISPATCHER_LABEL,))
        return replace(independent_submit(self.swarm.blob(by), 1), tasks=(dispatcher, *specs))

    async def submit_list(
        self, op: Submit, items: int = 10**6, item_s: float = 1.0, status: Status = "success", by: str = "founder"
    ) -> RunId:
        run = await self.get_node(by).submit(op)
        self._queues[run] = ItemQueue(items, item_s, status)
        return run

    async def submit_jobs(self, count: int, job_s: float, labels: tuple[str, ...] = (), by: str = "founder") -> RunId:
        op = independent_submit(self.swarm.blob(by), count)
        run = await self.get_node(by).submit(replace(op, tasks=tuple(replace(job, labels=labels) for job in op.tasks)))
        self._job_s[run] = job_s
        return run

    def finish(self, run: RunId) -> None:
        """Let a dispatcher end now, with the items that are left."""
        self._queues[run].finished.set()

    async def deliver(self, machine: str, stimulus: Stimulus) -> None:
        await self.get_node(machine)._deliver(stimulus)

    async def wait_for_end(self, run: RunId) -> None:
        node = self.get_node()
        with trio.fail_after(300), node.changes.watch() as changes:
            while (found := node.runs.get(run)) is None or not node.runs.has_ended(found):
                await changes.wait()

    def list_uses(self, kind: str, run: RunId) -> list[Use]:
        return [use for use in self.uses if use.kind == kind and use.run == run]

    def count_running(self, kind: str, run: RunId) -> Counter[str]:
        return Counter(use.machine for use in self.list_uses(kind, run) if use.ended_s == inf)

    @contextmanager
    def _use(self, kind: str, machine: str, task: StartTask) -> Iterator[None]:
        node, member = self.get_node(machine), self._members[machine]
        run = node.runs.get(task.run)
        assert run is not None
        use = Use(kind, machine, task.run, parse_request(run.specs[task.task].labels, member.labels), self.now())
        self.uses.append(use)
        live = [use for use in self.uses if use.ended_s == inf and use.machine == machine and use.kind != "dispatcher"]
        total = member.machine.total if member.machine else NO_RESOURCES
        if len(live) > member.slots or not sum((use.resources for use in live), NO_RESOURCES).fits_in(total):
            self._violations.append(f"{machine} is oversubscribed: {live}")
        if len(node.local.jobs) + node.local.free_slots > member.slots:
            self._violations.append(f"{machine} shows more jobs than slots: {node.local.jobs}")
        try:
            yield
        finally:
            use.ended_s = self.now()

    def now(self) -> float:
        return self.swarm.medium.now()

    async def _run_task(self, machine: str, task: StartTask) -> TaskResult:
        await trio.sleep(0.001)  # the submitter learns the run's ID only after its own jobs have started
        node = self.get_node(machine)
        if task.job == DISPATCHER:
            with self._use("dispatcher", machine, task):
                await self._queues[task.run].finished.wait()
            return TaskResult(self._queues[task.run].status)
        if task.job != PILOTS:
            with self._use("job", machine, task):
                await trio.sleep(self._job_s.get(task.run, 1.0))
            return TaskResult("success")
        with self._use("set-up", machine, task):
            await trio.sleep(self.set_up_s)
        if failure := self.set_up(machine):
            return failure
        if node.local.is_borrower(task.claim):
            await self._borrow(node, machine, task)
        else:
            await self._run_reserved(node, machine, task)
        raise TryLater("the pilot has yielded")

    async def _run_item(self, machine: str, task: StartTask) -> None:
        """Run an item that the caller has taken from `pending`."""
        queue = self._queues[task.run]
        try:
            with self._use("item", machine, task):
                await trio.sleep(queue.item_s)
        except trio.Cancelled:
            queue.pending += 1
            raise
        finally:
            queue.running -= 1
        if not queue.pending and not queue.running:
            queue.finished.set()

    def _take_item(self, run: RunId) -> bool:
        queue = self._queues[run]
        if not queue.pending:
            return False
        queue.pending -= 1
        queue.running += 1
        return True

    async def _run_reserved(self, node: Node, machine: str, task: StartTask) -> None:
        with node.changes.watch() as changes:
            while not node.local.must_yield(task.claim):
                if self._take_item(task.run):
                    await self._run_item(machine, task)
                else:
                    await changes.wait()

    async def _borrow(self, node: Node, machine: str, task: StartTask) -> None:
        lender = self._lenders.setdefault(node, _Lender())

        async def run_item() -> None:
            try:
                await self._run_item(machine, task)
            finally:
                lender.used[task.claim] -= 1
                node.changes.notify(task.run)

        def has_room() -> bool:
            offered = node.local.loan.offered
            return lender.used.total() < offered and lender.used[task.claim] < ceil(offered / len(lender.borrowers))

        async def report() -> None:
            await node.report_loan(node.local.loan.serial, lender.used.total(), frozenset(lender.borrowers))

        lender.borrowers.add(task.claim)
        try:
            with node.changes.watch() as changes:
                await report()
                async with trio.open_nursery() as items:
                    while lender.used[task.claim] or not node.local.is_winding_down:
                        while has_room() and self._take_item(task.run):
                            lender.used[task.claim] += 1
                            items.start_soon(run_item)
                        if node.local.loan.lent > max(node.local.loan.offered, lender.used.total()):
                            await report()
                        await changes.wait()
        finally:
            lender.borrowers.remove(task.claim)
