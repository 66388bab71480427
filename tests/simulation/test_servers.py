"""Invitations of servers, and servers as voters. `simulation.finality` checks the invariants at every step."""

from dataclasses import replace
from functools import partial
from random import Random

import pytest

from coterie.node.peer.peer import Peer
from coterie_protocols.clock.decisions import SetVoters
from coterie_protocols.clock.ops import SERVER_ROLES, Role, SetRoles
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN
from simulation.deployments import build_submit
from simulation.faults import Crash, LoseTail, Partition, Pause
from simulation.runner import Work
from simulation.scenario import FAULT_PERIOD_S, random_faults
from simulation.swarm import WORKER, Member, Swarm, SwarmSettings
from simulation.test_finality import describe, get_voters, settle, simulate, submit
from support.nightly import mark_nightly

FOUNDER, LAPTOP, ADMIN = Member("founder"), Member("laptop"), Member("admin", ("admin", *WORKER))
SERVERS = [Member(name, is_invited_server=True) for name in ("s1", "s2", "s3")]
SERVER_NAMES = {"s1", "s2", "s3"}


def get_peer(swarm: Swarm, name: str) -> Peer:
    peer = swarm.machines[name].peer
    assert peer is not None
    return peer


async def set_roles(swarm: Swarm, name: str, *roles: Role, by: str = "founder") -> None:
    await get_peer(swarm, by).set_roles(swarm.machines[name].peer_id, frozenset(roles))


async def set_voters(swarm: Swarm, *names: str, by: str = "founder") -> None:
    await get_peer(swarm, by).set_voters(tuple(swarm.machines[name].peer_id for name in names), force=False)


def get_servers(swarm: Swarm, name: str) -> set[str]:
    members = swarm.machines[name].replica.members
    return {other.name for other in swarm.machines.values() if members.may(other.peer_id, "server")}


def count_ops(swarm: Swarm, kind: type) -> int:
    return sum(isinstance(op, kind) for event in swarm.checkers.events.values() for op in event.ops)


@pytest.mark.parametrize("lost", sorted(SERVER_NAMES))
def test_three_invited_servers_deploy_without_the_laptops_and_any_one_server(lost: str) -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(45)
        survivor = min(SERVER_NAMES - {lost})
        assert get_servers(swarm, survivor) == get_voters(swarm, survivor) == SERVER_NAMES
        assert (count_ops(swarm, SetRoles), count_ops(swarm, SetVoters)) == (3, 1)
        run = await submit(swarm, survivor)
        await swarm.until(90)
        assert describe(swarm, survivor, run) == ("success", "final")

    crashes = (Crash(name, 30, 1000) for name in ("founder", "admin", lost))
    simulate(scenario, *crashes, members=[FOUNDER, ADMIN, *SERVERS])


def test_one_server_deploys_without_the_laptops() -> None:
    async def scenario(swarm: Swarm) -> None:
        await set_roles(swarm, "founder", "server")
        await swarm.until(15)
        assert len(get_voters(swarm, "founder")) == 3  # only an admin's consent makes fewer than three servers vote
        await set_voters(swarm, "founder")
        await swarm.until(40)
        run = await submit(swarm, "founder")
        await swarm.until(80)
        assert describe(swarm, "founder", run) == ("success", "final")

    simulate(scenario, Crash("laptop", 25, 1000), Crash("admin", 25, 1000), members=[FOUNDER, LAPTOP, ADMIN])


def test_the_role_is_granted_when_an_admin_is_next_online() -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(50)
        server = swarm.machines["s1"]
        assert server.replica.members[server.peer_id].roles == set(WORKER)
        await swarm.until(90)
        assert server.replica.members[server.peer_id].roles == SERVER_ROLES
        assert not server.replica.members[server.peer_id].labels

    simulate(scenario, Crash("founder", 1, 60), members=[FOUNDER, LAPTOP, SERVERS[0]])


@pytest.mark.parametrize("fault", [LoseTail("founder", 30, 5, 50), Pause("founder", 1.5, 40)])
def test_an_admin_with_old_state_does_not_grant_the_role_again(fault: LoseTail | Pause) -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(28)
        assert get_servers(swarm, "admin") == {"s1"}
        await set_roles(swarm, "s1", "work", by="admin")
        await swarm.until(120)
        await settle(swarm)
        assert (get_servers(swarm, "founder"), count_ops(swarm, SetRoles)) == (set(), 2)

    simulate(scenario, fault, members=[FOUNDER, ADMIN, SERVERS[0]])


def test_the_voters_follow_the_servers_until_an_admin_names_others() -> None:
    async def expect(swarm: Swarm, *voters: str) -> None:
        await swarm.until(swarm.medium.now() + 10)
        assert get_voters(swarm, "laptop") == set(voters)

    async def scenario(swarm: Swarm) -> None:
        await expect(swarm, "s1", "s2", "s3")
        await set_roles(swarm, "s3", *WORKER)
        await expect(swarm, "s1", "s2")
        await set_voters(swarm, "s1")
        await set_roles(swarm, "s3", "server")
        await expect(swarm, "s1")
        await set_voters(swarm, "s3", "s2", "s1")
        await set_roles(swarm, "founder", "server")
        await expect(swarm, "founder", "s1", "s2", "s3")

    simulate(scenario, members=[FOUNDER, LAPTOP, *SERVERS])


def test_an_admins_choice_outlasts_a_concurrent_automatic_one() -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(25)
        await set_voters(swarm, "laptop", by="admin")
        for _ in range(3):  # the other side's choice gets the greater Lamport time
            await set_roles(swarm, "laptop", *WORKER)
        await set_roles(swarm, "founder", "server")
        await swarm.until(55)
        assert get_voters(swarm, "founder") == {"founder", "s1", "s2"}
        await swarm.until(120)
        assert get_voters(swarm, "founder") == {"laptop"}

    partition = Partition(frozenset({"admin"}), frozenset({"founder", "laptop", "s1", "s2"}), 20, 60)
    simulate(scenario, partition, members=[FOUNDER, ADMIN, LAPTOP, *SERVERS[:2]])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3, *mark_nightly(range(4, 60))])
def test_random_changes_of_roles_and_voters_keep_all_guarantees(seed: int) -> None:
    rng = Random(f"{seed}/servers")
    servers = [replace(server, joins_at_s=rng.uniform(0, 40)) for server in SERVERS]
    members = [FOUNDER, ADMIN, replace(LAPTOP, version=MEMBER_VERSION_MIN), *servers]
    names = [member.name for member in members]
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=3.0)), members, random_faults(rng, names))
    peers = [machine.peer_id for machine in swarm.machines.values()]

    async def scene(swarm: Swarm) -> None:
        for at_s in sorted(rng.uniform(2, FAULT_PERIOD_S) for _ in range(8)):
            await swarm.until(at_s)
            name, admin = rng.choice(names), swarm.machines[rng.choice(names[:2])]
            swarm.submit(name, build_submit(swarm.blob(name, f"plan {at_s}".encode())))
            if rng.random() < 0.3:
                admin.ask(partial(Peer.set_voters, voters=tuple(rng.sample(peers, rng.randint(0, 3))), force=False))
            else:
                member = rng.choice((admin.peer_id, *peers[2:]))
                admin.ask(partial(Peer.set_roles, member=member, roles=frozenset(rng.choice((WORKER, ("server",))))))
        await swarm.until(FAULT_PERIOD_S)
        await swarm.wait_for_quiescence()
        await swarm.until(swarm.medium.now() + 45)
        await settle(swarm)
        replicas = [machine.replica for machine in swarm.machines.values()]
        assert len({(replica.finality.voters, replica.finality.servers) for replica in replicas}) == 1
        finality = replicas[0].finality
        assert finality.voters == finality.desired_voters
        assert not replicas[0].members.find_invited_servers()
        assert not (finality.follows_servers and finality.servers) or finality.voters == finality.servers

    swarm.run(scene)
