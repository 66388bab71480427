"""Tests that the remaining machines agree and finish all runs when busy or partitioned members are removed."""

import pytest

from coterie_protocols.clock.ops import Role
from coterie_protocols.membership.authority import extract_authority_ops, resolve_authority
from simulation.end import check_final_state
from simulation.faults import Crash, MessageLoss, Partition
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings, create_coterie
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


RULES_TOPIC = "shared/index"
ADMINS = (Member("founder"), Member("anna", ADMIN), Member("ben", ADMIN), Member("m0"))


async def set_rules(swarm: Swarm, by: str, rules: str) -> None:
    peer = swarm.machines[by].peer
    assert peer is not None
    await peer.node.write_notes(RULES_TOPIC, {"prod": rules})


def read_rules(swarm: Swarm, *names: str) -> set[str]:
    notes = (swarm.machines[name].replica.state.get_note(RULES_TOPIC, "prod") for name in names or swarm.machines)
    return {note.text if note else "" for note in notes}


@pytest.mark.parametrize("seed", [0, *mark_nightly([1])])
def test_all_members_return_to_the_earlier_rules_of_a_removed_admin(seed: int) -> None:
    split = Partition(frozenset({"founder", "anna"}), frozenset({"ben", "m0"}), 10.0, 15.0)
    swarm = Swarm(SwarmSettings(seed=seed, acquainted=True), ADMINS, [split])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        await set_rules(swarm, "ben", "earlier")
        await swarm.until(11)
        await set_rules(swarm, "ben", "voided")
        await remove(swarm, "founder", "ben")
        await swarm.until(14)
        assert (read_rules(swarm, "anna"), read_rules(swarm, "m0")) == ({"earlier"}, {"voided"})
        await swarm.until(60)
        without(swarm, "ben")
        await swarm.wait_for_quiescence()
        assert read_rules(swarm) == {"earlier"}

    swarm.run(scenario)


def rank_admins(seed: int) -> list[str]:
    """Return the invited admins, the higher-ranking one first."""
    coterie = create_coterie(seed)
    events = [coterie.genesis, *(coterie.entry(coterie.key(member.name), member) for member in ADMINS[1:])]
    ranking = resolve_authority(op for event in events for op in extract_authority_ops(event)).ranking
    return sorted(("anna", "ben"), key=lambda name: ranking.index(coterie.key(name).peer_id))


@pytest.mark.parametrize("seed", [0, *mark_nightly([1])])
def test_all_members_apply_the_rules_of_an_admin_whose_removal_is_voided(seed: int) -> None:
    stolen, junior = rank_admins(seed)
    split = Partition(frozenset({"founder", junior}), frozenset({stolen, "m0"}), 10.0, 15.0)
    swarm = Swarm(SwarmSettings(seed=seed, acquainted=True), ADMINS, [split])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        await set_rules(swarm, junior, "earlier")
        await swarm.until(11)
        await remove(swarm, stolen, junior)
        await set_rules(swarm, junior, "tightened")
        await swarm.until(12)
        await remove(swarm, "founder", stolen)
        await swarm.until(60)
        without(swarm, stolen)
        await swarm.wait_for_quiescence()
        assert read_rules(swarm) == {"tightened"}

    swarm.run(scenario)
