"""Tests that the remaining machines agree and finish all runs when busy or partitioned members are removed."""

import pytest

from coterie_protocols.clock.ops import Role
from simulation.end import check_final_state
from simulation.faults import Crash, MessageLoss, Partition
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit
from support.nightly import mark_nightly

ADMIN: tuple[Role, ...] = ("admin", "work", "submit")
MEMBERS = (
    Member("founder"),
    Member("anna", ADMIN),
    Member("ben", ADMIN, slots=0),
    *(Member(f"m{number}") for number in range(4)),
)
ONE_SIDE = frozenset({"founder", "anna", "m0", "m1"})
OTHER_SIDE = frozenset({"ben", "m2", "m3"})


async def remove(swarm: Swarm, by: str, member: str) -> None:
    """Remove `member` on behalf of the user of machine `by`."""
    peer = swarm.machines[by].peer
    assert peer is not None
    await peer.remove(swarm.machines[member].peer_id, None, "lost")


def without(swarm: Swarm, *names: str) -> None:
    """Exclude machines, and the events that only they hold, from further checks."""
    removed = [swarm.machines.pop(name) for name in names]
    stored = {data for machine in swarm.machines.values() for data in machine.store.replay()}
    authors = {machine.peer_id for machine in removed}
    events = swarm.checkers.events
    for cid in [cid for cid, event in events.items() if event.header.author in authors and event.data not in stored]:
        del events[cid]


@pytest.mark.parametrize("seed", [0, *mark_nightly([1])])
def test_work_of_a_removed_machine_continues_elsewhere(seed: int) -> None:
    faults = [MessageLoss(0.2), Crash("m1", 24.0, 5.0)]
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=30.0, sigma=0.1)), MEMBERS, faults)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        swarm.submit("m2", independent_submit(swarm.blob("m2"), 12))
        await swarm.until(20)
        busy = [machine.name for machine in swarm.machines.values() if machine.replica.scheduler.held]
        assert "m2" in busy
        await remove(swarm, "anna", "m2")
        await swarm.until(22)
        assert not swarm.journal.live["m2"]
        without(swarm, "m2")
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)


@pytest.mark.parametrize("seed", [0, *mark_nightly([1])])
def test_admins_remove_each_other_on_both_sides_of_a_split(seed: int) -> None:
    swarm = Swarm(SwarmSettings(seed=seed), MEMBERS, [Partition(ONE_SIDE, OTHER_SIDE, 20.0, 90.0)])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(30)
        await remove(swarm, "founder", "ben")
        await remove(swarm, "ben", "m0")
        swarm.submit("m3", independent_submit(swarm.blob("m3"), 4))
        await swarm.until(150)
        without(swarm, "ben")
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        members = swarm.machines["m3"].replica.state.members
        assert members.keys() == {machine.peer_id for machine in swarm.machines.values()}

    swarm.run(scenario)
