"""A repository is transferred while its pollers crash, pause and lose their newest events."""

from random import Random

import pytest
import trio

from coterie.cluster.secrets import repository_owners
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.value_store import ValueStores
from simulation.delivery import forge
from simulation.delivery.workflows import WORKFLOWS
from simulation.delivery.world import World
from simulation.faults import Crash, LoseTail, MessageLoss, Pause
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_pattern_secrets import CI, LABELS, PATTERN, read_secrets
from support.nightly import mark_nightly

TRANSFER_S = 50.0
FAULTS_END_S = 110.0


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, *mark_nightly(range(2, 10))])
def test_no_push_to_a_new_owner_gets_secrets_until_an_admin_confirms(seed: int, tmp_path, monkeypatch) -> None:
    monkeypatch.setitem(WORKFLOWS, "ci", CI)
    monkeypatch.setitem(forge._REPOSITORY, "owner", {"login": "acme", "id": 1})
    chance = Random(seed)
    paused, crashed, restored = chance.sample(("a", "b", "c"), 3)
    faults = (
        MessageLoss(0.1, 45.0, FAULTS_END_S),
        Pause(paused, chance.uniform(45, 55), 35.0, steps=chance.randrange(50)),
        Crash(crashed, chance.uniform(50, 80), 20.0),
        LoseTail(restored, chance.uniform(55, 80), 10.0, 5),
    )
    members = [Member(name, labels=LABELS, slots=2) for name in ("founder", "a", "b", "c")]
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(sigma=0)), members, faults)
    world = World(swarm, ("a", "b", "c"), ("ci",))
    seen = []
    check_start = swarm.journal.on_start

    def on_start(attempt) -> None:
        check_start(attempt)
        seen.append(read_secrets(swarm, attempt))

    async def expect_secret() -> None:
        seen.clear()
        world.forge.push()
        await world.wait_until(lambda: seen.count({"KEY": "value"}) == 4)

    async def scene(world: World) -> None:
        founder = swarm.machines["founder"]
        node = founder.peer.node
        local = ValueStores.in_directory(tmp_path, founder.wall_ms)
        service = SharedValueService(node, SharedStore(node, founder.settings.key), local, founder.wall_ms)
        await service.set_value("secret", PATTERN, "", "KEY", "value")
        await expect_secret()

        await swarm.until(TRANSFER_S)
        seen.clear()
        forge._REPOSITORY["owner"] = {"login": "acme", "id": 2}
        while swarm.medium.now() < FAULTS_END_S:
            world.forge.push()
            await trio.sleep(chance.uniform(8, 16))
        await swarm.wait_for_quiescence()
        assert seen
        assert not any(seen)

        [repository] = node.coterie.repositories
        await repository_owners.confirm_owner(node, repository)
        await swarm.wait_for_quiescence()
        await expect_secret()
        await swarm.wait_for_quiescence()

    swarm.journal.on_start = on_start
    world.run(scene)
