"""An unfit machine hands its duties to a fit one within a minute, and keeps them if there is none."""

from functools import partial
from random import Random

import pytest
import trio

from coterie.cluster.incidents import find_incidents
from coterie.cluster.singleton_tasks import ClusterSingletonTasks
from coterie.forge.reporting.duties import RepositoryDuty
from coterie_protocols.resources import MachineStatus
from coterie_protocols.stimuli import MachineMeasured
from simulation.delivery.world import World
from simulation.faults import Crash, MessageLoss
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_removals import remove, without
from simulation.workloads import independent_submit
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

LABELS = frozenset({"ubuntu-latest"})
HANDOVER_S_MAX = 60.0


async def set_fitness(machine, *, is_fit: bool, drains: bool = False) -> None:
    if drains:
        await machine.peer.drain(machine.peer_id, on=not is_fit, keep=False)
    else:
        status = MachineStatus() if is_fit else MachineStatus(pause_reason="its disk is nearly full", is_unfit=True)
        await machine.peer.deliver(MachineMeasured(status))


@pytest.mark.parametrize("seed", [0, 1, *mark_nightly(range(2, 12))])
def test_polling_schedules_reports_and_jobs_move_and_return(seed: int) -> None:
    drains = bool(seed % 2)
    members = [Member(name, labels=LABELS) for name in ("founder", "a", "b", "c")]
    faults = (MessageLoss(0.1, 25.0, 80.0), Crash("c", Random(seed).uniform(25, 50), 15.0))
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(sigma=0)), members, faults)

    async def scene(world: World) -> None:
        node = swarm.machines["founder"].peer.node
        [repository] = node.coterie.repositories
        unfit = world.find_leader()
        await set_fitness(unfit, is_fit=False, drains=drains)
        await trio.sleep(HANDOVER_S_MAX)
        successor = world.find_leader()
        assert successor is not unfit
        assert RepositoryDuty(successor.peer.node, repository.id).elect(is_failing=False).is_elected
        assert not RepositoryDuty(unfit.peer.node, repository.id).elect(is_failing=False).is_elected

        earlier = {run.id for run in node.runs.all}
        world.forge.push()
        await trio.sleep(90)
        runs = [run for run in node.runs.all if run.id not in earlier]
        assert {run.origin.event for run in runs} == {"push", "schedule"}
        assert {run.origin.submitter for run in runs} == {successor.peer_id}
        claimants = {claim.author for run in runs for task in run.specs for claim in run.get_claims(task)}
        assert unfit.peer_id not in claimants

        await set_fitness(unfit, is_fit=True, drains=drains)
        world.forge.push()
        await trio.sleep(HANDOVER_S_MAX)
        assert world.find_leader() is unfit
        await world.settle()

    World(swarm, ("a", "b"), ("ci", "periodic")).run(scene)


@pytest.mark.parametrize("drains", [False, True])
def test_a_singleton_task_stays_with_an_unfit_machine_only_while_no_fit_one_is_left(drains: bool) -> None:
    swarm = Swarm(SwarmSettings(seed=0), list(map(Member, ("founder", "a", "b"))))
    holders = set()

    async def notify(machine, peer) -> None:
        tasks = ClusterSingletonTasks(peer, machine.files)
        while True:
            async with tasks.hold("notify"):
                holders.add(machine.name)
                try:
                    await trio.sleep_forever()
                finally:
                    holders.remove(machine.name)

    async def scene(swarm: Swarm) -> None:
        await swarm.until(30)
        [first] = holders
        [second] = {"a", "b"} - holders
        await set_fitness(swarm.machines[first], is_fit=False, drains=drains)
        await trio.sleep(HANDOVER_S_MAX)
        assert holders == {second}
        await remove(swarm, "founder", second)
        await trio.sleep(HANDOVER_S_MAX)
        without(swarm, second)
        assert holders == {first}

    for name in "ab":
        swarm.machines[name].companions.append(partial(notify, swarm.machines[name]))
    swarm.run(scene)


def test_a_machine_that_finds_its_disk_full_returns_the_job_without_blame() -> None:
    swarm = Swarm(SwarmSettings(seed=0), [Member("founder")])

    async def scene(swarm: Swarm) -> None:
        await swarm.until(5)
        machine = swarm.machines["founder"]

        async def find_fault() -> str:
            await set_fitness(machine, is_fit=False)
            return "its disk is nearly full"

        machine.peer._tasks.find_fault = find_fault
        swarm.submit("founder", independent_submit(swarm.blob("founder"), 1))
        await trio.sleep(900)
        [run] = machine.peer.node.runs.all
        [claim] = run.get_claims(*run.specs)
        _, (_, release) = machine.peer.node.runs.get_claim_outcome(run, claim)
        assert release.unfit

    swarm.run(scene)


def test_servers_and_the_quorum_have_incidents_but_a_laptop_has_none() -> None:
    faults = (Crash("laptop", 40.0, 500.0), Crash("a", 100.0, 200.0), Crash("b", 160.0, 140.0))
    swarm = Swarm(SwarmSettings(seed=0), list(map(Member, ("founder", "a", "b", "laptop"))), faults)

    async def scene(swarm: Swarm) -> None:
        await swarm.until(10)
        founder = swarm.machines["founder"].peer
        for name in ("founder", "a", "b"):
            await founder.set_roles(swarm.machines[name].peer_id, frozenset({"server"}))
        expected = {
            99: set(),
            159: {"a is down"},
            299: {"a is down", "b is down", "there is no quorum without a and b"},
            380: set(),
        }
        for at_s, titles in expected.items():
            await swarm.until(at_s)
            assert {incident.title for incident in find_incidents(founder.node)} == titles

    swarm.run(scene)
