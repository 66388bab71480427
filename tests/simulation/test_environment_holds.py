"""No machine starts the job of a held environment, and all continue by themselves once it is released."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.clock.submission import RunFacts
from coterie_protocols.scheduling.authority.environment_holds import HELD, HOLDS, RELEASED, UNREAD
from coterie_protocols.scheduling.repositories import build_topic
from simulation.deployments import BUILD, DEPLOY
from simulation.faults import Crash
from simulation.swarm import Swarm
from simulation.test_finality import START_S, look, settle, submit
from simulation.test_skipped_jobs import get_statuses, simulate

FACTS = RunFacts(ref="refs/heads/main", provenance=Provenance("id", "github", is_fetched=True))
TOPIC = build_topic("id", HOLDS)
PRODUCTION = replace(DEPLOY, environment="production")


@pytest.mark.parametrize("release", [{"production": RELEASED}, {UNREAD: ""}])
def test_a_deployment_waits_until_its_environment_is_released(release: dict[str, str]) -> None:
    async def scenario(swarm: Swarm) -> None:
        node = swarm.machines["founder"].peer.node
        await node.write_notes(TOPIC, {UNREAD: HELD})
        run = await submit(swarm, "founder", BUILD, PRODUCTION, facts=FACTS)
        await node.write_notes(TOPIC, {"staging": RELEASED})
        await swarm.until(START_S + 60)
        assert get_statuses(swarm, "b", run) == ["success", None]
        replica, record = look(swarm, "b", run)
        assert "coterie environment set production" in replica.finality.get_wait_reason(record, "deploy")
        await node.write_notes(TOPIC, release)
        await swarm.until(START_S + 80)
        await settle(swarm)
        assert get_statuses(swarm, "c", run) == ["success", "success"]

    simulate(scenario, lambda *_: True, Crash("b", START_S + 20, 10))


def test_a_deployment_whose_condition_is_false_does_not_wait() -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.machines["founder"].peer.node.write_notes(TOPIC, {UNREAD: HELD})
        run = await submit(swarm, "founder", BUILD, replace(PRODUCTION, conditional=True), facts=FACTS)
        await swarm.until(START_S + 30)
        assert get_statuses(swarm, "b", run) == ["success", "skipped"]

    simulate(scenario, lambda *_: False)
