"""No push runs on both the forge's Actions and the coterie while a workflow moves between them."""

from contextlib import suppress

import pytest
import trio

from coterie.forge.migration.handover import Handover
from coterie.forge.repositories.recorder import FORGE_LAG_S
from coterie.forge.repositories.subscription import Subscription
from coterie_protocols.errors import TryLater, UserError
from simulation.checkers import CheckFailed
from simulation.delivery.forge import Outage
from simulation.delivery.handover import apply_step, check_one_side, simulate_handover, switch_off
from simulation.delivery.world import World
from simulation.faults import Partition
from simulation.launcher import do_nothing
from simulation.swarm import Swarm, SwarmSettings
from simulation.test_delivery import MEMBERS
from support.nightly import mark_nightly

CUT_OFF = Partition(frozenset({"founder"}), frozenset({"a", "b"}), 50.0, 130.0)


def simulate(scene, *faults):
    async def run_scene(world):
        world.forge.is_actions_enabled = True
        await scene(world)
        await trio.sleep(30)
        check_one_side(world)

    world = World(Swarm(SwarmSettings(), MEMBERS, faults), ("founder", "a"), ("production",))
    world.on_added = switch_off
    world.run(run_scene)


@pytest.mark.parametrize("seed", [97, *mark_nightly(range(10))])
def test_the_handover_survives_random_faults(seed):
    simulate_handover(seed)


async def push_and_move(world):
    read = world.forge.read

    async def push_before_disabling(machine, path=""):
        if path.endswith("/disable"):
            world.forge.push()
        return await read(machine, path)

    world.forge.lag_s, world.forge.read = 0.99 * FORGE_LAG_S, push_before_disabling
    await apply_step(world, Handover.move)


async def undo_while_a_poller_is_cut_off(world, after_s=5.0):
    await apply_step(world, Handover.move)
    await world.swarm.until(CUT_OFF.from_s + after_s)
    with suppress(TryLater):
        await apply_step(world, Handover.undo)
    world.forge.push()


async def undo_while_a_blind_poller_is_cut_off(world):
    world.forge.outages = [Outage(404, 0, 1000, "a", path="/actions/workflows")]
    await undo_while_a_poller_is_cut_off(world, after_s=0.1)  # it still counts as online


async def enable_without_telling_the_pollers(world):
    """This is what a poller sees after it was restored from a backup that predates an undo."""
    await apply_step(world, Handover.move)
    world.forge.is_actions_enabled = True
    world.forge.push()


async def find_nothing(subscription, paths):
    return set()


async def skip_recording(handover):
    return [], {"refs/heads/main": ""}


@pytest.mark.parametrize(
    ("scene", "faults", "mechanism", "replacement"),
    [
        (push_and_move, (), (Handover, "_record_history"), skip_recording),
        (undo_while_a_blind_poller_is_cut_off, (CUT_OFF,), (Handover, "_wait_for_pollers"), do_nothing),
        (enable_without_telling_the_pollers, (), (Subscription, "find_returned"), find_nothing),
    ],
)
def test_each_mechanism_is_needed(monkeypatch, scene, faults, mechanism, replacement):
    simulate(scene, *faults)
    monkeypatch.setattr(*mechanism, replacement)
    with pytest.raises(CheckFailed, match="both the forge and the coterie"):
        simulate(scene, *faults)


def test_nothing_moves_while_the_forge_hides_its_workflows():
    async def scene(world):
        world.forge.outages = [Outage(404, 0, 1000, path="/actions/workflows")]
        with pytest.raises(UserError, match="could run on both sides"):
            await apply_step(world, Handover.move)
        world.forge.push()

    simulate(scene)
