"""Moves a deployment from the forge's Actions to the coterie and back, while people push and machines fail."""

from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Final

import trio

from coterie.cluster.workflow_modes import OTHERS
from coterie.features.migration.handover import Handover
from coterie.features.migration.state import fetch_state
from coterie.node.peer.peer import Peer
from coterie_protocols.errors import UserError
from simulation.checkers import require
from simulation.delivery.forge import MAIN, URL
from simulation.delivery.scenario import END_S, build_world
from simulation.delivery.world import READY_S, World

RETRY_S: Final = 3.0
OFF: Final = {OTHERS: "off"}


def simulate_handover(seed: int) -> World:
    """Simulate one seed. Raise CheckFailed if a push runs on both sides, or if the last one runs on neither."""
    world, rng = build_world(seed, (), ("production",)), Random(f"{seed}/handover")
    steps = [Handover.move, Handover.undo, Handover.move][: rng.randint(1, 3)]
    starts_s = sorted(rng.uniform(READY_S, END_S - 10) for _ in steps)

    async def administer(_: Peer) -> None:
        """Repeat each step until it succeeds, as its errors advise."""
        while steps:
            await world.swarm.until(starts_s[-len(steps)])
            with suppress(UserError):
                await apply_step(world, steps[0])
                steps.pop(0)
            await trio.sleep(RETRY_S)
        await trio.sleep_forever()

    async def run_scene(world: World) -> None:
        forge, swarm = world.forge, world.swarm
        forge.is_actions_enabled = True
        while swarm.medium.now() < END_S:
            forge.push(MAIN)
            await trio.sleep(rng.uniform(0.5, 8))
        await world.wait_until(lambda: not steps)
        await swarm.wait_for_quiescence()
        last = forge.push(MAIN)
        await world.wait_until(lambda: last in forge.actions_commits | list_started(world))
        await swarm.wait_for_quiescence()
        check_one_side(world)

    world.initial_modes, world.founders_tasks = OFF, [administer]
    world.run(run_scene)
    return world


async def apply_step(world: World, step: Callable) -> None:
    poller = world.daemons["founder"].service.added_poller
    repository = await world.daemons["founder"].service.commands.add(URL, "", "token", initial_modes=OFF)
    subscription = await poller.added.subscribe(repository, poller.added.find_entry(repository))
    await step(Handover(poller.sync, await fetch_state(poller.sync.starter, subscription), ["production.yml"]))


def list_started(world: World) -> set[str]:
    return {start.trigger.commit for start in world.checker.starts}


def check_one_side(world: World) -> None:
    repeated = sorted(world.forge.names[commit] for commit in world.forge.actions_commits & list_started(world))
    require(not repeated, "swarm", f"both the forge and the coterie have run {repeated}")
