"""Tests for the guarantees about a repository's events in situations that random scenarios do not generate."""

import pytest
import trio

from coterie.forge.events import releases
from coterie.forge.repositories import forge_queries
from coterie.forge.repositories.git import GitReadError
from coterie_protocols.replica.history import partial_snapshots
from coterie_protocols.replica.history.state_transfer import StateTransfer
from simulation.delivery import forge as model
from simulation.delivery.forge import ModelForge, Outage
from simulation.delivery.git import Mirror
from simulation.delivery.world import PUSH_DELAY_S_MAX, World
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_delivery import LABELS, MEMBERS, TOPIC, isolate, list_started, simulate


@pytest.mark.slow
@pytest.mark.parametrize("deleted", [(3,), (2, 3)])
def test_an_old_release_that_returns_to_the_list_is_not_published_again(
    deleted: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    build_document = ModelForge._build_document

    def truncate(self, path, params, revision):
        document = build_document(self, path, params, revision)
        return document[: int(params["limit"])] if path == "/releases" else document

    monkeypatch.setattr(ModelForge, "_build_document", truncate)
    for module in (releases, forge_queries):
        monkeypatch.setattr(module, "RECENT_ITEMS", 3)

    async def scene(world: World) -> None:
        forge = world.forge
        forge.on_change = world.daemons[world.find_leader().name].deliver
        for id_ in (1, 2, 3, 4):  # the last one displaces the first
            await trio.sleep(10)
            forge.push()
            forge.set_release(id_)
        await trio.sleep(1.5)
        for id_ in deleted:
            forge.delete_release(id_)
        await trio.sleep(20)

    assert list_started(simulate(scene, "publish"), "deploy") == ["v1", "v2", "v3", "v4"]


@pytest.mark.slow
def test_a_rename_during_a_partition_does_not_repeat_a_schedule(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(world: World) -> None:
        leader, now = world.find_leader(), world.swarm.medium.now()
        isolate(world, leader, 130)
        world.forge.outages.append(Outage(500, now, now + 130, leader.name))
        monkeypatch.setitem(model._REPOSITORY, "full_name", "acme/renamed")
        await trio.sleep(190)
        assert len({run.origin.trigger_key.workflow for run in leader.replica.runs.all}) == 2

    assert list_started(simulate(scene, "periodic"), "deploy")


@pytest.mark.slow
def test_a_voter_with_a_partial_snapshot_does_not_confirm_a_schedule_again(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("EVENTS_MIN", 10), ("SIZE_RATIO_MIN", 0), ("ENDED_RUNS", 1)):
        monkeypatch.setattr(partial_snapshots, name, value)
    monkeypatch.setattr(StateTransfer, "request_when_due", lambda *_: None)  # the full clock does not arrive
    monkeypatch.setattr(StateTransfer, "deadline", lambda *_: float("inf"))

    async def scene(world: World) -> None:
        machines, leader = world.swarm.machines, world.find_leader()
        isolate(world, leader, 150)
        late = machines["late"]
        await world.swarm.until(150)
        await world.wait_until(lambda: late.peer is not None and late.replica.state.is_partial)
        await trio.sleep(3)
        others = [machine.peer_id for machine in machines.values() if machine not in (late, leader)]
        await machines["founder"].peer.set_voters((late.peer_id, *others), force=False)
        count = len(world.checker.starts)
        await trio.sleep(60)
        assert len(world.checker.starts) > count, "the other voters confirm the next time of the schedule"

    simulate(scene, "periodic", members=(*MEMBERS, Member("late", labels=LABELS, joins_at_s=150)))


def test_a_failed_poll_does_not_put_a_push_behind_the_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    fetch = Mirror.fetch

    async def fail_once(*_):
        monkeypatch.setattr(Mirror, "fetch", fetch)
        raise GitReadError("the requested URL returned error: 500")

    async def scene(world: World) -> None:
        await world.start_backlog()
        monkeypatch.setattr(Mirror, "fetch", fail_once)
        world.forge.push(TOPIC)
        await trio.sleep(PUSH_DELAY_S_MAX)
        assert (Mirror.fetch, list_started(world, "test")) == (fetch, ["v41"])

    World(Swarm(SwarmSettings(work=Work(sigma=0)), MEMBERS), ("a",), ("ci",)).run(scene)


@pytest.mark.slow
def test_a_schedule_waits_while_its_commit_has_no_place_in_the_history() -> None:
    async def scene(world: World) -> None:
        forge, leader, now = world.forge, world.find_leader(), world.swarm.medium.now()
        [other] = set(world.pollers) - {leader.name}
        isolate(world, leader, 12)
        forge.outages += [Outage(500, now, now + 2, leader.name), Outage(500, now + 2, now + 150, other)]
        forge.outages.append(Outage(500, now + 11, now + 150, leader.name))
        forge.on_change = world.daemons[other].deliver
        forge.push()
        await trio.sleep(3)
        forge.on_change = world.daemons[leader.name].deliver
        forge.push()  # the leader registers this commit, and its record loses
        await trio.sleep(145)
        assert list_started(world, "deploy") == []
        await trio.sleep(90)

    assert set(list_started(simulate(scene, "periodic"), "deploy")) == {"v2"}


@pytest.mark.parametrize("slow_path", ["", "/pulls"], ids=["repository", "pull requests"])
def test_another_member_polls_while_a_request_hangs(slow_path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    read, is_released = ModelForge.read, trio.Event()

    async def scene(world: World) -> None:
        leader = world.find_leader()

        async def hang(forge, machine, path=""):
            if (machine, path) == (leader.name, slow_path):
                await is_released.wait()
            return await read(forge, machine, path)

        monkeypatch.setattr(ModelForge, "read", hang)
        await trio.sleep(6)
        world.forge.push()
        await trio.sleep(50)
        assert list_started(world, "deploy") == ["v1"]
        is_released.set()
        await world.settle()
        assert world.find_leader() is leader

    assert list_started(simulate(scene, "staging"), "deploy") == ["v1"]


def test_another_member_polls_while_one_waits_for_its_rate_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(model, "RETRY_AFTER_S", 80)

    async def scene(world: World) -> None:
        now = world.swarm.medium.now()
        world.forge.outages.append(Outage(429, now, now + 60, world.find_leader().name))
        await trio.sleep(6)
        world.forge.push()
        await trio.sleep(50)

    assert list_started(simulate(scene, "staging"), "deploy") == ["v1"]
