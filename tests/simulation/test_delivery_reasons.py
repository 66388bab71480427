"""Tests that every machine knows why workflows did not start, and that an older reason never replaces a newer one."""

import pytest
import trio

from coterie.cluster.workflow_modes import write_modes
from coterie.forge.events.reasons import STAYS_ON_FORGE
from simulation.delivery.world import World
from simulation.faults import Pause
from simulation.machine import Machine
from simulation.test_delivery import TOPIC, isolate, simulate

FILTERED = "the branch topic does not match main, release"


def list_reasons(world: World, name: str, commit: str) -> list[str]:
    (view,) = world.daemons[name].service.list_reasons("", commit).repositories
    return [item.reason for change in view.changes for item in change.reasons]


def test_a_machine_without_access_knows_the_reason_while_no_poller_is_online() -> None:
    async def scene(world: World) -> None:
        commit = world.forge.push(TOPIC)
        await world.settle()
        founder = world.swarm.machines["founder"]
        lamport = founder.replica.log.lamport
        await trio.sleep(30)
        assert founder.replica.log.lamport == lamport
        isolate(world, founder, 100)
        await trio.sleep(60)
        assert list_reasons(world, "founder", commit) == [FILTERED]
        assert not world.daemons["founder"].service.list_reasons("", "").repositories[0].has_poller

    simulate(scene, "ci", "production")


async def _pause(world: World, leader: Machine) -> None:
    world.pause_after_fetch(Pause(leader.name, 0, 120))


async def _cut_off(world: World, leader: Machine) -> None:
    isolate(world, leader, 120)
    for number in range(100):  # its notes get the highest Lamport times
        await leader.peer.node.write_notes("busy", {"number": str(number)})


@pytest.mark.parametrize("fault", [_pause, _cut_off, None], ids=["paused", "cut off", "restored"])
def test_a_poller_that_is_behind_does_not_replace_a_newer_reason(fault) -> None:
    async def scene(world: World) -> None:
        leader, founder = world.find_leader(), world.swarm.machines["founder"]
        backup = list(leader.store.replay())
        if fault:
            await fault(world, leader)
        commit = world.forge.push(TOPIC)
        await trio.sleep(8)
        if fault is not _pause:
            assert list_reasons(world, leader.name, commit) == [FILTERED]
            leader.kill()
        await trio.sleep(40)
        world.forge.push(TOPIC)
        await trio.sleep(15)
        (repository,) = founder.replica.coterie.repositories
        await write_modes(founder.peer.node, repository.id, {"production.yml": "off"})
        await trio.sleep(1)
        world.forge.push(TOPIC, commit)
        await trio.sleep(15)
        assert list_reasons(world, "founder", commit) == [STAYS_ON_FORGE]
        if fault is None:
            leader.restore(backup)
            world.swarm.checkers.forget(leader.name)
        await trio.sleep(45)
        leader.allow_start()
        await world.settle()
        for name in world.daemons:
            assert list_reasons(world, name, commit) == [STAYS_ON_FORGE]

    simulate(scene, "production")
