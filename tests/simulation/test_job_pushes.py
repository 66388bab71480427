"""A person's push gets its run, whatever jobs have pushed or tried to push before it."""

from functools import partial

import pytest
import trio

from coterie.features.migration.handover import Handover
from coterie.features.relay import loops
from coterie.features.relay.grant import RelayError
from coterie.forge.events import job_pushes
from coterie.forge.repositories import repository_sync
from coterie.forge.repositories.forge_actions import ForgeActions
from coterie.system.wall_clock import format_rfc3339
from simulation.checkers import CheckFailed
from simulation.delivery.forge import MAIN, Outage
from simulation.delivery.handover import OFF, apply_step
from simulation.delivery.jobs import GENERATED, push_as_job
from simulation.delivery.world import World
from simulation.swarm import Swarm, SwarmSettings
from simulation.test_delivery import MEMBERS, list_started, simulate

OUTCOME_S = 20.0


async def repeat_a_failed_push(outcome, wait_s: float, world: World) -> None:
    commit = world.forge.commit(world.forge.newest.refs[MAIN])
    await push_as_job(world, world.swarm.machines["a"].peer, commit, outcome)
    await trio.sleep(wait_s)
    world.forge.push(GENERATED, commit)
    await world.settle()


@pytest.mark.parametrize(("outcome", "wait_s"), [("rejected", 1), ("lost", 2 * OUTCOME_S)])
def test_a_person_can_repeat_the_failed_push_of_a_job(monkeypatch, outcome, wait_s):
    monkeypatch.setattr(job_pushes, "OUTCOME_S_MAX", OUTCOME_S)
    world = simulate(partial(repeat_a_failed_push, outcome, wait_s), "ci", kind="github")
    assert list_started(world, "test") == ["v1"]


def test_without_the_expiry_of_records_that_push_is_lost():
    with pytest.raises(CheckFailed, match="the newest state has no run"):
        simulate(partial(repeat_a_failed_push, "lost", 2 * OUTCOME_S), "ci")


@pytest.mark.parametrize(
    ("event", "run_s", "is_loop"),
    [("push", 8, True), ("push", 1, False), ("schedule", 8, False)],
    ids=["loop", "after the forge's run", "scheduled bot"],
)
def test_a_loop_that_rewrites_history_ends_at_a_jobs_push(monkeypatch, event, run_s, is_loop):
    monkeypatch.setattr(loops, "ROUNDS_MAX", 2)
    monkeypatch.setattr(loops, "DETECTION_S_MAX", 5.5)
    pushed, refused = [], []

    async def scene(world: World) -> None:
        forge, peer, service = world.forge, world.swarm.machines["a"].peer, world.daemons["a"].service
        [repository], root = peer.replica.coterie.repositories, forge.newest.refs[MAIN]
        actions = ForgeActions((await service.added_poller.subscribe(repository)).api, repository.full_name)
        for number in range(3):
            pushed.append(forge.names[forge.push(GENERATED, forge.commit(root))])
            await world.wait_until(lambda: len(world.checker.starts) == len(pushed))
            run, commit = peer.replica.runs.get(world.checker.starts[-1].attempt.run), forge.commit(root)
            guard = loops.LoopGuard(
                peer.node, repository.id, "ada", loops.find_detection_time(peer.node, run), actions.list_runs
            )
            try:
                await push_as_job(world, peer, commit, "accepted", guard)
            except RelayError:
                refused.append(number)
            start, end = (format_rfc3339(peer.node.now().wall_ms + seconds * 1000) for seconds in (0, run_s))
            times = {"run_started_at": start, "updated_at": end}
            forge.actions_runs[commit] = {"path": "stamp.yml", "event": event, "status": "completed", **times}
            await trio.sleep(8)
        await world.settle()

    assert list_started(simulate(scene, "ci"), "test") == pushed
    assert refused == ([2] if is_loop else [])


@pytest.mark.parametrize(("status", "fails_over"), [(429, True), (500, True), (500, False)])
def test_a_poller_that_cannot_list_the_workflows_hands_over(monkeypatch, status, fails_over):
    async def scene(world: World) -> None:
        world.forge.is_actions_enabled = True
        await apply_step(world, Handover.move)
        world.forge.outages = [Outage(status, 0, 1000, world.find_leader().name, path="/actions/workflows")]
        world.forge.push()
        await trio.sleep(60)

    if not fails_over:
        monkeypatch.setattr(repository_sync, "is_temporary", lambda _: False)
    world = World(Swarm(SwarmSettings(), MEMBERS), ("founder", "a"), ("production",))
    world.initial_modes = OFF
    world.run(scene)
    assert list_started(world, "build") == (["v1"] if fails_over else [])
