"""Runs the real keeper, holder and upkeep of job state on simulated machines, and checks SPEC.md section 7.10.

A job's state is the list of the claims that did each unit of its work, so every version shows its whole history.
"""

import json
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.cluster.retention.eviction import RetentionLimits
from coterie.features.state.attempt import AttemptKeeper
from coterie.features.state.blocks import Block, TreeBuilder, iter_items_untrusted
from coterie.features.state.exchange import STATE_SERVICE, StateClient, StateServer
from coterie.features.state.retention import StateRetention
from coterie.features.state.saves import Slot, hash_json
from coterie.features.state.snapshots import Snapshot
from coterie.features.state.store import StateStore, Superseded
from coterie.features.state.upkeep import StateUpkeep
from coterie_protocols.clock.ops import Submit, TaskSpec
from coterie_protocols.names import STATE_LABEL
from coterie_protocols.scheduling.claims.assignment import compute_claim_order
from coterie_protocols.stimuli import TaskResult
from simulation.memory_streams import MemoryStreams
from simulation.runner import FakeRunner
from simulation.swarm import Swarm

UNIT_S = 3.0


@dataclass(frozen=True, order=True)
class Version:
    run_attempt: int
    attempt: int
    nearness: int
    units: int
    history: tuple = field(compare=False)


@dataclass
class Services:
    client: StateClient
    upkeep: StateUpkeep


async def run_in_virtual_time(function, *arguments):
    await trio.lowlevel.checkpoint()
    result = function(*arguments)
    await trio.lowlevel.cancel_shielded_checkpoint()
    return result


async def wait_until(condition) -> None:
    """Poll in virtual time, because conditions span several machines and their restarts."""
    with trio.fail_after(900):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.25)


class StateTeam:
    def __init__(self, swarm: Swarm, directory: Path, monkeypatch, units: int) -> None:
        self.swarm = swarm
        self.units = units
        self.status = "success"
        self.shutdown_s = 0.0
        """If it is set, a job that is stopped saves once more after this time."""
        self.limits = RetentionLimits(30, None)
        self.build_trace = JobTrace
        self.leaving: set[str] = set()
        self.services: dict[str, Services] = {}
        self.versions: dict[str, Version] = {}
        self.acknowledged: list[Version] = []
        self.restored_units: list[int] = []
        self.messages: list[str] = []
        listeners = {}
        for machine in swarm.machines.values():
            (directory / machine.name).mkdir()
            machine.companions.append(partial(self._serve, machine, directory / machine.name, listeners))
        monkeypatch.setattr(trio.to_thread, "run_sync", run_in_virtual_time)
        monkeypatch.setattr(FakeRunner, "_work_on", self._work)

    async def _serve(self, machine, directory: Path, listeners, peer) -> None:
        async with trio.open_nursery() as nursery:
            streams = MemoryStreams(machine, nursery, listeners)
            store = StateStore(directory, peer.node, machine.blob_fetcher.quotas)
            client = StateClient(peer.node, streams, store)
            retention = StateRetention(peer.node, store, lambda _: self.limits)
            server = StateServer(peer.node, store, retention.would_keep, lambda: machine.name in self.leaving)
            streams.register(STATE_SERVICE, server.handle_stream)
            self.services[machine.name] = Services(client, StateUpkeep(client, retention))
            await self.services[machine.name].upkeep.run()

    async def _work(self, task, _, attempt) -> TaskResult:
        machine = self.swarm.machines[attempt.machine]
        client = self.services[machine.name].client
        slot = Slot(task.first_run, task.run, task.task, hash_json("job"))
        keeper = AttemptKeeper(client, machine.settings.key.sign, slot, task.claim, self.build_trace())
        ranking_hash = client.node.runs.get(task.run).compute_ranking_hash(task.task, task.attempt)
        distance, tie = compute_claim_order(ranking_hash, machine.peer_id)
        position = (task.run_attempt, task.attempt, -(distance << 1024 | int.from_bytes(tie)))
        history = await self._restore(keeper, position)
        try:
            while len(history) < self.units:
                await trio.sleep(UNIT_S)
                history = (*history, task.claim)
                await self._save(keeper, Version(*position, len(history), history))
        except trio.Cancelled:
            if self.shutdown_s:
                with trio.CancelScope(shield=True):
                    await trio.sleep(self.shutdown_s)
                    history = (*history, "shutdown")
                    await self._save(keeper, Version(*position, len(history), history))
            raise
        attempt.finished = True
        return TaskResult(self.status)

    async def _restore(self, keeper: AttemptKeeper, position: tuple) -> tuple:
        run_attempt, attempt, _ = position
        earlier = [item for item in self.acknowledged if item.run_attempt == run_attempt and item.attempt < attempt]
        restored = Version(0, 0, 0, 0, ())

        async def unpack(snapshot, database) -> None:
            nonlocal restored
            restored = self.versions[snapshot.root]
            items = iter_items_untrusted(database.get, bytes.fromhex(snapshot.root))
            assert tuple(json.loads(item.data)[1] for item in items) == restored.history, "attempts were mixed"

        outcome = await keeper.restore(unpack, self.messages.append)
        if earlier and not outcome.warning:
            assert restored >= max(earlier), "an attempt silently missed an acknowledged save"
        self.restored_units.append(restored.units)
        self.messages.append(f"{outcome.message} {outcome.warning}")
        return restored.history

    async def _save(self, keeper: AttemptKeeper, version: Version) -> None:
        async def take(database) -> Snapshot:
            tree = TreeBuilder(database.put)
            for unit in enumerate(version.history):
                tree.add(database.put(Block(json.dumps(unit).encode())))
            root = tree.finish().hex()
            self.versions[root] = version
            return Snapshot(root, version.units, version.units)

        try:
            outcome = await keeper.save(take)
        except Superseded as error:
            self.messages.append(error.message)
            return
        self.messages.append(outcome.message)
        if "copied to" in outcome.message:
            self.acknowledged.append(version)

    def list_copies(self) -> dict[str, Version]:
        stores = {name: services.client.store for name, services in self.services.items()}
        versions = {name: [self.versions[save.root] for save in store.saves.values()] for name, store in stores.items()}
        return {name: max(found) for name, found in versions.items() if found}

    async def check_copies_forever(self) -> None:
        while True:
            if self.acknowledged:
                holders = [name for name, version in self.list_copies().items() if version >= max(self.acknowledged)]
                assert len(holders) >= 2, "an acknowledged save depends on one machine"
            await trio.sleep(0.5)

    @property
    def node(self):
        return self.swarm.machines["founder"].peer.node

    async def submit(self, **fields) -> str:
        await self.swarm.until(5)
        tasks = (TaskSpec("job", "job", (), (STATE_LABEL,)),)
        plan = self.swarm.blob("founder")
        return await self.node.submit(Submit("a.yml", "push", plan, None, {}, 3.0, "job", "normal", 0, tasks, **fields))

    async def finish(self, run_id: str) -> str:
        await wait_until(lambda: self.node.runs.has_ended(self.node.runs.get(run_id)))
        return self.node.runs.get_status(self.node.runs.get(run_id))

    async def wait_for_saves(self, count: int) -> str:
        """Wait for more acknowledged saves, and return the machine that runs the job."""
        target = len(self.acknowledged) + count
        await wait_until(lambda: len(self.acknowledged) >= target)
        return self.swarm.journal.attempts[-1].machine
