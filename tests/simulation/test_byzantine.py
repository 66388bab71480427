"""Tests that each kind of Byzantine behavior has no effect on the honest machines."""

from collections.abc import Sequence
from random import Random
from typing import Final

import pytest

from coterie_protocols.clock.ops import Role
from coterie_protocols.identity import SigningKey
from simulation.byzantine import MISBEHAVIORS, ByzantinePeer
from simulation.end import check_final_state
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

UNTIL_S: Final = 40.0


def simulate_byzantine(behaviors: Sequence[tuple[str, ...]], roles: tuple[Role, ...] | None) -> None:
    """Execute three runs on five honest machines while Byzantine peers are active, one for each of `behaviors`."""
    members = [Member("founder"), *(Member(f"m{number}") for number in range(1, 5))]
    swarm = Swarm(SwarmSettings(seed=5), members)
    founding = swarm.founding
    rogues: list[ByzantinePeer] = []
    for number, misdeeds in enumerate(behaviors):
        name = f"rogue{number}"
        key = SigningKey(Random(name).randbytes(32))
        entry = () if roles is None else (founding.entry(key, Member(name, roles)),)
        events = (founding.genesis, *entry)
        rogues.append(ByzantinePeer(name, key, events, founding.founder.peer_id, swarm.medium, 5, misdeeds))

    async def scenario(swarm: Swarm) -> None:
        for rogue in rogues:
            swarm.start(rogue.run, 2.0, UNTIL_S)
        for at_s in (5, 15, 25):
            await swarm.until(at_s)
            swarm.submit("m2", independent_submit(swarm.blob("m2"), 6))
        await swarm.until(UNTIL_S)
        await swarm.wait_for_quiescence()
        check_final_state(swarm, liars=True)
        check_runs(swarm)
        assert len(swarm.machines["m1"].replica.state.members) == len(members) + (0 if roles is None else len(rogues))

    swarm.run(scenario)


def check_runs(swarm: Swarm) -> None:
    """Check that all three runs succeeded and that honest machines produced every result."""
    state = swarm.machines["m4"].replica.state
    honest = {machine.peer_id for machine in swarm.machines.values()}
    assert len(swarm.acknowledged) == 3
    for id in swarm.acknowledged:
        run = state.run(id)
        assert run is not None
        assert run.get_status(state.authority) == "success"
        for task in run.specs:
            done = run.get_view(task, state.authority).done
            assert done is not None
            assert done.header.author in honest


@pytest.mark.nightly
@pytest.mark.parametrize("misdeed", MISBEHAVIORS)
def test_byzantine_observer_has_no_effect(misdeed: str) -> None:
    simulate_byzantine([(misdeed,)], ("observe",))


@pytest.mark.nightly
@pytest.mark.parametrize("misdeed", MISBEHAVIORS)
def test_byzantine_non_member_has_no_effect(misdeed: str) -> None:
    simulate_byzantine([(misdeed,)], None)


@pytest.mark.slow
@pytest.mark.parametrize("roles", [("observe",), None], ids=["observers", "non-members"])
def test_one_byzantine_peer_for_each_behavior_has_no_effect(roles: tuple[Role, ...] | None) -> None:
    """A peer with several behaviors may be dropped for one of them before it shows the others."""
    simulate_byzantine([(misdeed,) for misdeed in MISBEHAVIORS], roles)


@pytest.mark.nightly
def test_ten_byzantine_peers_with_all_behaviors() -> None:
    simulate_byzantine([MISBEHAVIORS] * 10, ("observe",))
