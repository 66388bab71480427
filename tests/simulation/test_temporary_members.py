"""Temporary members never vote, and are removed only by an admin that has reliably seen them absent."""

from dataclasses import replace
from random import Random

import pytest

from coterie_protocols.clock.ops import Remove
from coterie_protocols.errors import UserError
from coterie_protocols.replica.members import join_checker
from coterie_protocols.replica.members.temporary_removal import ABSENCE_S
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN
from simulation.faults import Crash, Partition, Pause
from simulation.scenario import random_faults
from simulation.swarm import Member, Swarm
from simulation.test_finality import describe, get_voters, simulate, submit
from simulation.test_servers import ADMIN, FOUNDER, count_ops, set_roles, set_voters
from support.nightly import mark_nightly

FOREVER_S = 100_000
SERVER = Member("server")


def build_spots(count: int) -> list[Member]:
    return [Member(f"spot{number}", ("work",), is_temporary=True) for number in range(count)]


def list_members(swarm: Swarm, name: str = "founder") -> set[str]:
    members = swarm.machines[name].replica.members
    return {machine.name for machine in swarm.machines.values() if machine.peer_id in members}


def test_ten_machines_vanish_and_leave_the_quorum_and_no_trace() -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(70)
        assert get_voters(swarm, "founder") == {"founder"}
        run = await submit(swarm, "founder")
        await swarm.until(ABSENCE_S + 25)
        assert describe(swarm, "founder", run) == ("success", "final")
        assert len(list_members(swarm)) == 11
        await swarm.until(ABSENCE_S + 90)
        assert list_members(swarm) == {"founder"}

    spots = build_spots(10)
    simulate(scenario, *(Crash(spot.name, 30, FOREVER_S) for spot in spots), members=[FOUNDER, *spots])


def test_it_can_neither_vote_nor_get_other_roles() -> None:
    async def scenario(swarm: Swarm) -> None:
        with pytest.raises(UserError, match="it is temporary"):
            await set_voters(swarm, "spot0")
        with pytest.raises(UserError, match="only have the role work"):
            await set_roles(swarm, "spot0", "server")

    simulate(scenario, members=[FOUNDER, *build_spots(1)])


@pytest.mark.parametrize(
    "fault",
    [
        Pause("founder", 30, 2 * ABSENCE_S),
        Crash("founder", 30, 2 * ABSENCE_S),
        Partition(frozenset({"founder"}), frozenset({"server", "third", "spot0"}), 30, 2 * ABSENCE_S),
        Partition(frozenset({"founder"}), frozenset({"spot0"}), 30, 2 * ABSENCE_S),
        Crash("spot0", 30, ABSENCE_S - 30),
    ],
    ids=["asleep", "down", "no-quorum", "heard-by-others", "returns"],
)
def test_a_machine_that_may_be_there_is_not_removed(fault) -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(2 * ABSENCE_S + 100)
        assert count_ops(swarm, Remove) == 0

    simulate(scenario, fault, members=[FOUNDER, SERVER, Member("third"), *build_spots(1)])


def test_the_only_voter_starts_counting_again_when_it_wakes() -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(2 * ABSENCE_S + 90)
        assert "spot0" in list_members(swarm)
        await swarm.until(2 * ABSENCE_S + 150)
        assert "spot0" not in list_members(swarm)

    simulate(
        scenario, Crash("spot0", 30, FOREVER_S), Pause("founder", 100, ABSENCE_S), members=[FOUNDER, *build_spots(1)]
    )


def test_one_of_two_admins_removes_it_and_it_holds_back_no_work_meanwhile() -> None:
    async def scenario(swarm: Swarm) -> None:
        members = swarm.machines["founder"].replica.members
        assert members.outdated
        await swarm.until(70)
        assert not members.outdated
        await swarm.until(ABSENCE_S + 100)
        assert list_members(swarm, "admin") == {"founder", "admin"}
        assert count_ops(swarm, Remove) == 1

    [spot] = build_spots(1)
    simulate(
        scenario,
        Crash("spot0", 30, FOREVER_S),
        members=[FOUNDER, ADMIN, replace(spot, version=MEMBER_VERSION_MIN - 1)],
        acquainted=True,
    )


def test_the_voters_are_named_when_an_older_member_joins(monkeypatch) -> None:
    monkeypatch.setattr(join_checker, "MEMBER_VERSION_MIN", 1)  # as release 0.7.0 would admit it

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(35)
        assert not swarm.machines["founder"].replica.finality.has_named_voters
        await swarm.until(55)
        assert swarm.machines["old"].replica.finality.has_named_voters
        assert get_voters(swarm, "old") == {"founder", "old"}

    old = Member("old", version=MEMBER_VERSION_MIN - 1, joins_at_s=40)
    simulate(scenario, members=[FOUNDER, *build_spots(1), old], acquainted=False)


def test_a_founder_grants_the_role_of_its_first_server_promptly() -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(46)
        assert swarm.machines["founder"].replica.members.may(swarm.machines["s1"].peer_id, "server")

    simulate(scenario, members=[FOUNDER, Member("s1", is_invited_server=True, joins_at_s=40)], acquainted=False)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, *mark_nightly(range(3, 40))])
def test_random_faults_remove_only_the_machine_that_never_returns(seed: int) -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(ABSENCE_S + 600)
        assert list_members(swarm) == {"founder", "admin", "server", "spot0"}
        assert get_voters(swarm, "founder") == {"founder", "admin", "server"}

    faults = random_faults(Random(f"{seed}/temporary"), ["founder", "admin", "server", "spot0"])
    simulate(scenario, Crash("spot1", 20, FOREVER_S), *faults, members=[FOUNDER, ADMIN, SERVER, *build_spots(2)])
