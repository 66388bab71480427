"""Runs the real keeper, holder and upkeep of named state on simulated machines, and checks SPEC.md section 7.12.

A state is the list of the claims that did each unit of work, so every version shows its whole history.
"""

import json
import shutil
from functools import partial
from pathlib import Path

import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.features.state.blocks import Block, TreeBuilder, iter_items_untrusted
from coterie.features.state.named.client import NamedClient
from coterie.features.state.named.holder import NAMED_STATE_SERVICE, Holder
from coterie.features.state.named.keeper import TurnKeeper
from coterie.features.state.named.lineage import Lineage
from coterie.features.state.named.record import Writer
from coterie.features.state.named.register import Register
from coterie.features.state.named.service import NamedService
from coterie.features.state.named.store import NamedStore
from coterie.features.state.named.survey import Unavailable
from coterie.features.state.named.upkeep import NamedUpkeep
from coterie.features.state.snapshots import Snapshot
from coterie_protocols.clock.ops import Submit, TaskSpec
from coterie_protocols.names import STATE_LABEL
from coterie_protocols.scheduling.named_state.addresses import SUBMITTED_TOPIC, Address
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.run_metadata import RunMetadata
from simulation.job_state import UNIT_S, run_in_virtual_time, wait_until
from simulation.memory_streams import MemoryStreams
from simulation.runner import FakeRunner
from simulation.swarm import Swarm

ADDRESS = Address(SUBMITTED_TOPIC, "prices")


def continues(later: tuple, earlier: tuple) -> bool:
    return later[: len(earlier)] == earlier


class NamedTeam:
    def __init__(self, swarm: Swarm, directory: Path, monkeypatch, saves: int) -> None:
        self.swarm = swarm
        self.saves = saves
        """How often a job saves before its final save."""
        self.status = "success"
        self.default_branch = "main"
        self.clients: dict[str, NamedClient] = {}
        self.upkeeps: dict[str, NamedUpkeep] = {}
        self.acknowledged: list[tuple] = [()]
        self.starts: list[tuple] = []
        self.messages: list[str] = []
        self.leaving: set[str] = set()
        self.violations: list[str] = []
        self._directory = directory
        self._restoring: set[str] = set()
        listeners = {}
        for machine in swarm.machines.values():
            (directory / machine.name).mkdir()
            machine.companions.append(partial(self._serve, machine, listeners))
        monkeypatch.setattr(trio.to_thread, "run_sync", run_in_virtual_time)
        monkeypatch.setattr(FakeRunner, "_work_on", self._work)

    def back_up(self, name: str) -> None:
        """Give a machine its present files again at its next start."""
        shutil.copytree(self._directory / name, self._directory / f"{name}.backup")
        self._restoring.add(name)

    async def _serve(self, machine, listeners, peer) -> None:
        directory = self._directory / machine.name
        if machine.name in self._restoring:
            self._restoring.remove(machine.name)
            shutil.rmtree(directory)
            directory.with_suffix(".backup").rename(directory)
        async with trio.open_nursery() as nursery:
            streams = MemoryStreams(machine, nursery, listeners)
            store = NamedStore(directory, peer.node.me, machine.blob_fetcher.quotas)
            holder = Holder(Register(peer.node), store, lambda: machine.name in self.leaving)
            streams.register(NAMED_STATE_SERVICE, holder.handle_stream)
            self.clients[machine.name] = NamedClient(holder, streams)
            self.upkeeps[machine.name] = NamedUpkeep(self.clients[machine.name])
            await self.upkeeps[machine.name].run()

    async def _work(self, task, _, attempt) -> TaskResult:
        client = self.clients[attempt.machine]
        run = client.node.runs.get(task.run)
        if run.specs[task.task].state:
            access = client.node.runs.get_state_access(run, ADDRESS.name)
            writer = Writer(task.run, task.claim, client.node.me, "job")
            lineage = Lineage(client.register, access.address, self.default_branch)
            inputs = run.submission.op.inputs
            git = RunMetadata(project=inputs.get("project", ""), project_id=inputs.get("project_id", ""))
            keeper = TurnKeeper(client, lineage, access, writer, task.task, JobTrace(), git)
            try:
                await self._take_turn(keeper, task.claim)
            except ActionFailed as error:
                self.messages.append(str(error))
                attempt.finished = True
                return TaskResult("failure")
        attempt.finished = True
        return TaskResult(self.status)

    async def _take_turn(self, keeper: TurnKeeper, claim: str) -> None:
        history = ()

        async def unpack(snapshot, database) -> None:
            nonlocal history
            items = iter_items_untrusted(database.get, bytes.fromhex(snapshot.root))
            history = tuple(json.loads(item.data)[1] for item in items)

        async def take(database) -> Snapshot:
            tree = TreeBuilder(database.put)
            for unit in enumerate(history):
                tree.add(database.put(Block(json.dumps(unit).encode())))
            return Snapshot(tree.finish().hex(), len(history), len(history))

        newest = self.newest
        outcome = await keeper.restore(unpack, self.messages.append)
        self.messages.append(f"{outcome.message} {outcome.warning}")
        self.starts.append(history)
        if not continues(history, newest):
            self.violations.append("a writer missed an acknowledged save")
        for _ in range(self.saves):
            await trio.sleep(UNIT_S)
            history = (*history, claim)
            try:
                await keeper.save(take)
                self._acknowledge(history)
            except Unavailable as error:
                self.messages.append(error.message)
        history = (*history, claim)
        if self.status == "success":
            await keeper.save_final(take, self.messages.append)
            self._acknowledge(history)
        await keeper.end_turn()

    def _acknowledge(self, history: tuple) -> None:
        if not continues(history, self.newest) and not continues(self.newest, history):
            self.violations.append("two writers have continued the same version")
        self.acknowledged.append(history)

    @property
    def newest(self) -> tuple:
        return max(self.acknowledged, key=len)

    def get_node(self, name: str = "founder"):
        return self.swarm.machines[name].peer.node

    def get_service(self, name: str = "founder") -> NamedService:
        return NamedService(self.clients[name])

    async def submit(
        self,
        name: str = "founder",
        on: str = "",
        state: str = ADDRESS.name,
        project: RunMetadata | None = None,
        **fields,
    ) -> str:
        await self.swarm.until(5)
        labels = (STATE_LABEL, self.swarm.machines[on].peer_id.lower()) if on else (STATE_LABEL,)
        tasks = (TaskSpec("job", "job", (), labels, state=state),)
        inputs = project.to_map() if project else {}
        op = Submit("a.yml", "push", self.swarm.blob(name), None, inputs, 3.0, "job", "normal", 0, tasks, **fields)
        return await self.get_node(name).submit(op)

    async def finish(self, run_id: str, name: str = "founder") -> str:
        runs = self.get_node(name).runs
        await wait_until(lambda: runs.get(run_id) and runs.has_ended(runs.get(run_id)))
        run = runs.get(run_id)
        status = runs.get_status(run)
        if status == "success" and run.specs["job"].state:
            claim = runs.get_task_state(run, "job").claim.cid
            assert self.newest.count(claim) == self.saves + 1, "a result counts without its saves"
        return status

    async def wait_for_saves(self, count: int) -> list[str]:
        """Wait for more acknowledged saves, and return the writer's machine and its other witness."""
        target = len(self.acknowledged) + count
        await wait_until(lambda: len(self.acknowledged) >= target)
        record = self.clients["founder"].register.read(ADDRESS).record
        names = {machine.peer_id: name for name, machine in self.swarm.machines.items()}
        return [names[peer] for peer in sorted(record.witnesses, key=lambda peer: peer != record.writer.machine)]

    async def wait_for_message(self, text: str) -> None:
        await wait_until(lambda: any(text in message for message in self.messages))
