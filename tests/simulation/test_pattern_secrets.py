"""A pattern's secret under faults and rotations, while a machine with an older release joins."""

from contextlib import suppress
from functools import partial
from random import Random

import pytest
import trio

from coterie.actions.runner.plans import decrypt_run_values
from coterie.cluster.secrets.job_values import JobValueResolver
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.value_store import ValueStores
from coterie.node.peer.peer import Peer
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotARecipient
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.secrets.secret_usage import resolve_for_environment
from simulation.delivery.workflows import WORKFLOWS
from simulation.delivery.world import World
from simulation.faults import Crash, LoseTail, MessageLoss, Partition, Pause
from simulation.runner import Attempt, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly

CI = """
on: push
jobs:
  test:
    strategy: {matrix: {number: [1, 2, 3, 4]}}
    runs-on: ubuntu-latest
    steps: [{run: 'echo ${{ secrets.KEY }} ${{ secrets.OTHER }}'}]
"""
PATTERN, LABELS = "forge.test/acme/*", frozenset({"ubuntu-latest"})
PUSHES_FROM_S, FAULTS_END_S = 25.0, 110.0


def read_secrets(swarm: Swarm, attempt: Attempt) -> dict[str, str]:
    """Return what the real runner would give to an attempt that starts now."""
    machine = swarm.machines[attempt.machine]
    node, key = machine.peer.node, machine.settings.key
    submitted = node.runs.get(attempt.run).submission
    files = next(other.files for other in swarm.machines.values() if other.files.has(submitted.op.plan))
    plan, author = decode_submission_untrusted(files.read_bytes(submitted.op.plan)), submitted.header.author
    task = StartTask(attempt.run, attempt.task, "test", 1, Cid(""), "job", "", "push", author, Cid(""), None, {}, {})
    sealed = decrypt_run_values(plan, author, key).secrets
    return resolve_for_environment(JobValueResolver(SharedStore(node, key), node).resolve(task, plan, sealed)[1], "")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 8))])
def test_a_job_gets_its_patterns_secret_or_does_not_run(seed: int, tmp_path, monkeypatch) -> None:
    monkeypatch.setitem(WORKFLOWS, "ci", CI)
    chance, names = Random(seed), ("founder", "a", "b", "c")
    members = [Member(name, labels=LABELS, slots=1) for name in names]
    (first, second, third), cut_s = chance.sample(names[1:], 3), chance.uniform(40, 70)
    faults = (
        MessageLoss(0.1, 35.0, FAULTS_END_S),
        Partition(frozenset({"founder"}), frozenset(names[1:]), cut_s, cut_s + 30),
        Crash(first, chance.uniform(40, 80), 20.0),
        Pause(second, chance.uniform(40, 70), 35.0, steps=chance.randrange(50)),
        LoseTail(third, chance.uniform(40, 80), 10.0, 5),
    )
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(sigma=0)), members, faults)
    world, values, seen = World(swarm, ("founder", "a"), ("ci",)), ["value 0"], list[dict[str, str]]()
    check_start = swarm.journal.on_start

    def on_start(attempt: Attempt) -> None:
        check_start(attempt)
        with suppress(NotARecipient):  # the real runner waits for a copy, or leaves the job to another machine
            seen.append(read_secrets(swarm, attempt))
            assert seen[-1] in [{"KEY": value} for value in values]

    async def reseal(name: str, peer: Peer) -> None:
        await SharedStore(peer.node, swarm.machines[name].settings.key).reseal_forever(peer.node)

    async def scene(world: World) -> None:
        founder = swarm.machines["founder"]
        node, local = founder.peer.node, ValueStores.in_directory(tmp_path, founder.wall_ms)
        service = SharedValueService(node, SharedStore(node, founder.settings.key), local, founder.wall_ms)
        set_secret = partial(service.set_value, "secret")
        await set_secret("", "", "KEY", "for all repositories")
        await set_secret(PATTERN, "", "KEY", values[0])
        await set_secret("forge.test/acme/web-*", "", "OTHER", "for other repositories")
        await swarm.until(PUSHES_FROM_S + 8)
        while swarm.medium.now() < FAULTS_END_S:
            world.forge.push()
            await trio.sleep(chance.uniform(8, 16))
            values.append(f"value {len(values)}")
            await set_secret(PATTERN, "", "KEY", values[-1])
        await swarm.wait_for_quiescence()
        world.forge.push()
        await world.wait_until(lambda: seen.count({"KEY": values[-1]}) >= 4)
        await swarm.wait_for_quiescence()

    swarm.journal.on_start, world.tasks = on_start, {name: [partial(reseal, name)] for name in names}
    world.run(scene)
    assert len({secrets["KEY"] for secrets in seen}) > 1
