"""Tests that after each removal the remaining members switch to an alias that removed peers cannot read."""

import pytest

from coterie_protocols.clock.ops import Role
from coterie_protocols.identity import PeerId
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, LoseTail, MessageLoss, Partition
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_removals import remove, without
from support.nightly import mark_nightly

ADMIN: tuple[Role, ...] = ("admin", "work", "submit")
MEMBERS = (
    Member("founder"),
    Member("anna", ADMIN),
    Member("ben", ADMIN),
    *(Member(f"m{number}") for number in range(6)),
)


def record_leaks(swarm: Swarm) -> list[tuple[PeerId, PeerId]]:
    """Record (author, listener) for each announcement that reaches a peer that its author knows to be removed."""
    leaks = list[tuple[PeerId, PeerId]]()
    machines = {machine.peer_id: machine for machine in swarm.machines.values()}

    def note(author: PeerId, listener: PeerId) -> None:
        peer = machines[author].peer
        former = peer.replica.state.authority.former if peer else {}
        if listener in former and author not in former:
            leaks.append((author, listener))

    swarm.medium.on_gossip = note
    return leaks


def get_published_aliases(swarm: Swarm) -> set[tuple[str, ...]]:
    """Return the aliases under which the running machines publish."""
    return {machine.replica.group_keys.get_aliases().published for machine in swarm.machines.values() if machine.peer}


def simulate(swarm: Swarm, removals: list[tuple[float, str, str]], until_s: float) -> None:
    """Apply removals, each (time, admin, target). Check that the rest share one alias and that nothing leaked."""
    leaks = record_leaks(swarm)

    async def scenario(swarm: Swarm) -> None:
        for at_s, by, target in removals:
            await swarm.until(at_s)
            await remove(swarm, by, target)
        await swarm.until(until_s)
        without(swarm, *(target for _, _, target in removals))
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        (names,) = get_published_aliases(swarm)
        assert len(names) == 1
        assert names != (swarm.founding.genesis.cid,)
        assert not leaks

    swarm.run(scenario)


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 3))])
def test_remaining_members_switch_to_a_new_alias(seed: int) -> None:
    simulate(Swarm(SwarmSettings(seed=seed), MEMBERS, [MessageLoss(0.2)]), [(20.0, "anna", "m2")], 30.0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 3))])
def test_member_offline_for_three_removals_rejoins(seed: int) -> None:
    faults: list[Fault] = [Crash("m0", 10.0, 100.0), Crash("m1", 25.0, 50.0)]
    removals = [(20.0, "anna", "m2"), (40.0, "ben", "m3"), (60.0, "anna", "m4")]
    simulate(Swarm(SwarmSettings(seed=seed), MEMBERS, faults), removals, 120.0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 3))])
def test_removals_on_both_sides_of_a_split(seed: int) -> None:
    one, other = frozenset({"founder", "anna", "m0", "m1", "m2"}), frozenset({"ben", "m3", "m4", "m5"})
    swarm = Swarm(SwarmSettings(seed=seed), MEMBERS, [Partition(one, other, 20.0, 90.0)])
    simulate(swarm, [(30.0, "anna", "m2"), (31.0, "ben", "m3")], 150.0)


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 3))])
def test_removals_at_the_same_moment(seed: int) -> None:
    swarm = Swarm(SwarmSettings(seed=seed), MEMBERS, [MessageLoss(0.2)])
    simulate(swarm, [(20.0, "anna", "m2"), (20.0, "ben", "m3"), (20.0, "founder", "m4")], 40.0)


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 3))])
def test_lost_group_key_is_recovered(seed: int) -> None:
    """The admin that removed a member is restored from a backup made before the removal."""
    simulate(Swarm(SwarmSettings(seed=seed), MEMBERS, [LoseTail("anna", 30.0, 5.0, 50)]), [(20.0, "anna", "m2")], 60.0)
