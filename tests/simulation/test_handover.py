"""No push runs on both the forge's Actions and the coterie while a workflow moves between them."""

from contextlib import suppress
from dataclasses import replace

import pytest
import trio

from coterie.cluster.workflow_modes import write_modes
from coterie.features.migration.catch_up import CatchUp
from coterie.features.migration.handover import Handover
from coterie.features.migration.recovery import return_stranded
from coterie.features.migration.state import fetch_state
from coterie.forge.repositories.recorder import FORGE_LAG_S
from coterie.forge.repositories.subscription import Subscription
from coterie_protocols.errors import TryLater, UserError
from simulation.checkers import CheckFailed
from simulation.delivery.forge import Outage
from simulation.delivery.handover import OFF, apply_step, check_one_side, list_started, simulate_handover
from simulation.delivery.world import World
from simulation.faults import LoseTail, Partition
from simulation.launcher import do_nothing
from simulation.swarm import Swarm, SwarmSettings
from simulation.test_delivery import MEMBERS, TOPIC
from support.nightly import mark_nightly

CUT_OFF = Partition(frozenset({"founder"}), frozenset({"a", "b"}), 50.0, 130.0)


def simulate(scene, *faults):
    async def run_scene(world):
        world.forge.is_actions_enabled = True
        await scene(world)
        await trio.sleep(30)
        check_one_side(world)

    world = World(Swarm(SwarmSettings(), MEMBERS, faults), ("founder", "a"), ("production",))
    world.initial_modes = OFF
    world.run(run_scene)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [97, 928003, 50005, *mark_nightly(range(10))])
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


@pytest.mark.parametrize("events", [1, 3, 5, 8, 1000])
def test_no_backup_of_a_poller_has_the_repository_without_its_modes(events):
    async def scene(world):
        await world.swarm.until(CUT_OFF.from_s + 10)
        world.forge.push()
        await world.swarm.until(CUT_OFF.to_s)

    cut_off = replace(CUT_OFF, side_a=frozenset({"a"}), side_b=frozenset({"founder", "b"}))
    simulate(scene, cut_off, LoseTail("a", cut_off.from_s + 1, 1.0, events))


def test_nothing_moves_while_the_forge_hides_its_workflows():
    async def scene(world):
        world.forge.outages = [Outage(404, 0, 1000, path="/actions/workflows")]
        with pytest.raises(UserError, match="could run on both sides"):
            await apply_step(world, Handover.move)
        world.forge.push()

    simulate(scene)


@pytest.mark.parametrize(("after_s", "error"), [(30.0, "has not begun"), (0.1, "may skip")], ids=["offline", "online"])
def test_a_move_does_not_succeed_while_a_poller_would_skip_its_pushes(after_s, error):
    async def scene(world):
        await world.swarm.until(70.0 + after_s)
        with pytest.raises(TryLater, match=error):
            await apply_step(world, Handover.move)
        await world.swarm.until(150.0)
        await apply_step(world, Handover.move)
        world.forge.outages = [Outage(500, 0, 1000, "founder")]
        pushed = world.forge.push()
        await world.wait_until(lambda: pushed in list_started(world))

    simulate(scene, Partition(frozenset({"a"}), frozenset({"founder", "b"}), 70.0, 130.0))


def test_the_first_run_of_an_open_pull_request_does_not_deploy_after_its_next_push(monkeypatch):
    world, start = World(Swarm(SwarmSettings(), MEMBERS), ("founder", "a"), ("staging",)), CatchUp._start

    async def push_and_start(*arguments):
        world.forge.push(TOPIC)
        await world.wait_until(lambda: any(item.scope for item in world.checker.starts))
        return await start(*arguments)

    async def scene(world):
        world.forge.push(TOPIC)
        world.forge.set_pull_request(1, TOPIC)
        await trio.sleep(15)
        service, peer = world.daemons["founder"].service, world.swarm.machines["founder"].peer
        [repository] = peer.replica.coterie.repositories
        await write_modes(peer.node, repository.id, {"staging.yml": "moved"})
        state = await fetch_state(service.sync.starter, await service.subscribe(repository.id))
        notes = await CatchUp(state.workflows, state.actions, state.refs, ["staging.yml"]).start_moved_runs()
        assert notes == ["started staging.yml for pull request #1"]
        await world.swarm.wait_for_quiescence()

    monkeypatch.setattr(CatchUp, "_start", push_and_start)
    world.initial_modes = OFF
    world.run(scene)
    assert [world.forge.names[item.trigger.commit] for item in world.checker.starts if item.scope] == ["v2"]


def test_a_move_that_stops_halfway_is_returned_only_by_its_own_machine():
    async def recover(world, machine):
        service = world.daemons[machine].service
        [repository] = service.sync.replica.coterie.repositories
        await return_stranded(service.sync, await service.subscribe(repository.id), None)

    async def scene(world):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(apply_step, world, Handover.move)
            await world.wait_until(lambda: not world.forge.is_actions_enabled)
            nursery.cancel_scope.cancel()
        await trio.sleep(10)
        await recover(world, "a")
        assert not world.forge.is_actions_enabled
        await recover(world, "founder")
        assert world.forge.is_actions_enabled
        world.forge.push()

    simulate(scene)
