"""Files return to two copies while machines crash, pause, fill up, leave and are removed."""

from collections import Counter
from dataclasses import dataclass
from functools import partial
from random import Random

import pytest
import trio

from coterie.cluster.repair import repairer
from coterie.cluster.repair.exchange import REPAIR_SERVICE
from coterie.cluster.repair.local_files import Allowance, File
from coterie.cluster.repair.repairer import ROUND_INTERVAL_S, Repairer
from simulation.faults import Crash, Partition, Pause
from simulation.machine import Machine
from simulation.memory_streams import MemoryStreams
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_fitness import set_fitness
from simulation.test_removals import remove, without
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

NAMES = ("founder", "a", "b", "c", "d")
SETTLED_S = ROUND_INTERVAL_S + 30


@dataclass
class MachineFiles:
    machine: Machine
    calls: Counter

    async def list_files(self):
        self.calls[self.machine.name] += 1
        return [File(cid, 1, 0) for cid in self.machine.files.list_cids()]

    async def list_uploads(self):
        return []

    async def select_stored(self, cids):
        self.calls[self.machine.name] += 1
        return set(filter(self.machine.files.has, cids))

    async def measure_allowance(self):
        return Allowance()

    async def fetch(self, file, holder):
        await self.machine.blob_fetcher.require((file.cid,), (holder,))
        return True


class Team:
    """Only the machines `a` and `b` have the files at first."""

    def __init__(self, seed: int = 0, faults=()) -> None:
        self.swarm = Swarm(SwarmSettings(seed=seed), list(map(Member, NAMES)), faults)
        self.repairers = {}
        self.calls = Counter()
        self.cids = {self.swarm.blob(name, b"log %d" % number) for name in "ab" for number in range(40)}
        listeners = {}
        for machine in self.swarm.machines.values():
            machine.companions.append(partial(self._repair, machine, listeners))

    async def _repair(self, machine, listeners, peer) -> None:
        async with trio.open_nursery() as nursery:
            streams = MemoryStreams(machine, nursery, listeners)
            service = self.repairers[machine.name] = Repairer(peer.node, streams, MachineFiles(machine, self.calls))
            streams.register(REPAIR_SERVICE, service.server.handle_stream)
            await service.run()

    def count_copies(self) -> set[int]:
        return {sum(machine.files.has(cid) for machine in self.swarm.machines.values()) for cid in self.cids}

    def list_holders(self) -> set[str]:
        return {name for name, machine in self.swarm.machines.items() if any(map(machine.files.has, self.cids))}

    async def remove(self, name: str) -> None:
        await remove(self.swarm, "founder", name)
        without(self.swarm, name)

    async def hand_over(self, name: str):
        progress = await self.repairers[name].hand_over(is_new=True)
        while not progress.is_finished:
            progress = await self.repairers[name].hand_over(is_new=False)
        assert progress.remaining.files == 0


@pytest.mark.parametrize("seed", [0, 1, 2, *mark_nightly(range(3, 30))])
def test_copies_return_after_each_removal_despite_faults(seed: int) -> None:
    chance = Random(seed)
    crashed, paused, isolated = chance.sample("bcd", 3)
    faults = (
        Crash(crashed, chance.uniform(20, 30), chance.uniform(5, 60)),
        Pause(paused, chance.uniform(20, 30), 40.0, steps=chance.randrange(50)),
        Partition(frozenset({isolated}), frozenset(NAMES) - {isolated}, chance.uniform(20, 30), 80.0),
    )
    team = Team(seed, faults)

    async def scene(swarm: Swarm) -> None:
        await swarm.until(20)
        await team.remove("a")
        await swarm.until(100 + SETTLED_S)
        assert min(team.count_copies()) >= 2
        await team.remove("b")
        await trio.sleep(30)
        assert min(team.count_copies()) >= 2

    team.swarm.run(scene)


def test_a_fit_server_gets_the_copies_and_then_nothing_happens() -> None:
    team = Team()

    async def scene(swarm: Swarm) -> None:
        await swarm.until(10)
        founder = swarm.machines["founder"].peer
        for name in "cd":
            await founder.set_roles(swarm.machines[name].peer_id, frozenset({"server"}))
        await set_fitness(swarm.machines["c"], is_fit=False)
        await trio.sleep(10)
        await team.remove("a")
        await trio.sleep(SETTLED_S + 60)
        assert team.list_holders() == {"b", "d"}
        assert team.count_copies() == {2}
        assert founder.node.log.event_count < len(team.cids)
        team.calls.clear()
        await trio.sleep(3 * SETTLED_S)
        assert team.calls.keys().isdisjoint(swarm.machines)

    team.swarm.run(scene)


def test_the_copies_of_an_absent_machine_count_for_a_limited_time(monkeypatch) -> None:
    monkeypatch.setattr(repairer, "AWAY_S_MAX", 600.0)
    team = Team(faults=[Crash("a", SETTLED_S, 5000.0)])

    async def scene(swarm: Swarm) -> None:
        await swarm.until(SETTLED_S + 30)
        await swarm.machines["b"].peer.node.write_notes("activity", {"key": "value"})
        await swarm.until(SETTLED_S + 550)
        assert team.list_holders() == {"a", "b"}
        await swarm.until(SETTLED_S + 700)
        without(swarm, "a")
        assert team.count_copies() == {2}

    team.swarm.run(scene)


@pytest.mark.parametrize("delay_s", [0.0, 0.05, 5.0])
def test_two_holders_that_leave_together_lose_nothing(delay_s: float) -> None:
    team = Team()

    async def scene(swarm: Swarm) -> None:
        await swarm.until(20)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(team.hand_over, "a")
            await trio.sleep(delay_s)
            await team.hand_over("b")
        await team.remove("a")
        await team.remove("b")
        assert min(team.count_copies()) >= 1
        await trio.sleep(30)
        assert min(team.count_copies()) >= 2

    team.swarm.run(scene)
