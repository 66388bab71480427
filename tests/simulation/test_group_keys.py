"""After each removal those that remain speak where the removed ones cannot listen, whoever slept or was cut off."""

import pytest

from coterie_protocols.clock.ops import Role
from coterie_protocols.identity import PeerId
from simulation.end import check_the_end
from simulation.faults import Crash, Cut, Fault, Lose, LoseTail
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_removals import remove, without

ADMIN: tuple[Role, ...] = ("admin", "work", "submit")
MEMBERS = (
    Member("founder"),
    Member("anna", ADMIN),
    Member("ben", ADMIN),
    *(Member(f"m{at}") for at in range(6)),
)


def watch_who_listens(swarm: Swarm) -> list[tuple[PeerId, PeerId]]:
    """Collects (author, listener) of each announcement by a member to a peer of which it knew that it was removed."""
    overheard = list[tuple[PeerId, PeerId]]()
    machines = {machine.peer_id: machine for machine in swarm.machines.values()}

    def note(author: PeerId, listener: PeerId) -> None:
        peer = machines[author].peer
        former = peer.replica.state.authority.former if peer else {}
        if listener in former and author not in former:
            overheard.append((author, listener))

    swarm.medium.on_gossip = note
    return overheard


def spoken(swarm: Swarm) -> set[tuple[str, ...]]:
    """The names under which machines speak that are up."""
    return {machine.replica.group_keys.get_aliases().published for machine in swarm.machines.values() if machine.peer}


def play(swarm: Swarm, removals: list[tuple[float, str, str]], until_s: float) -> None:
    """Removes machines, each (at, by, whom). All others share a name in the end, and no removed one heard them."""
    overheard = watch_who_listens(swarm)

    async def scene(swarm: Swarm) -> None:
        for at_s, by, whom in removals:
            await swarm.until(at_s)
            await remove(swarm, by, whom)
        await swarm.until(until_s)
        without(swarm, *(whom for _, _, whom in removals))
        await swarm.peace()
        check_the_end(swarm)
        (names,) = spoken(swarm)
        assert len(names) == 1
        assert names != (swarm.founding.genesis.cid,)
        assert not overheard

    swarm.run(scene)


@pytest.mark.parametrize("seed", range(3))
def test_all_that_remain_speak_under_another_name(seed: int) -> None:
    play(Swarm(SwarmSettings(seed=seed), MEMBERS, [Lose(0.2)]), [(20.0, "anna", "m2")], 30.0)


@pytest.mark.parametrize("seed", range(3))
def test_who_slept_through_three_removals_gets_back_in(seed: int) -> None:
    faults: list[Fault] = [Crash("m0", 10.0, 100.0), Crash("m1", 25.0, 50.0)]
    removals = [(20.0, "anna", "m2"), (40.0, "ben", "m3"), (60.0, "anna", "m4")]
    play(Swarm(SwarmSettings(seed=seed), MEMBERS, faults), removals, 120.0)


@pytest.mark.parametrize("seed", range(3))
def test_removals_on_both_sides_of_a_split(seed: int) -> None:
    one, other = frozenset({"founder", "anna", "m0", "m1", "m2"}), frozenset({"ben", "m3", "m4", "m5"})
    swarm = Swarm(SwarmSettings(seed=seed), MEMBERS, [Cut(one, other, 20.0, 90.0)])
    play(swarm, [(30.0, "anna", "m2"), (31.0, "ben", "m3")], 150.0)


@pytest.mark.parametrize("seed", range(3))
def test_removals_at_the_same_moment(seed: int) -> None:
    swarm = Swarm(SwarmSettings(seed=seed), MEMBERS, [Lose(0.2)])
    play(swarm, [(20.0, "anna", "m2"), (20.0, "ben", "m3"), (20.0, "founder", "m4")], 40.0)


@pytest.mark.parametrize("seed", range(3))
def test_a_lost_key_comes_back(seed: int) -> None:
    """The disk of who removed somebody is restored from a backup of before."""
    play(Swarm(SwarmSettings(seed=seed), MEMBERS, [LoseTail("anna", 30.0, 5.0, 50)]), [(20.0, "anna", "m2")], 60.0)
