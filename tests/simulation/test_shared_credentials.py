"""Shared credentials under faults and changes of roles: only their giver and servers can ever decrypt them."""

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random

import pytest
import trio

from coterie.forge.sync.added_poller import read_pollers
from coterie.node.peer.peer import Peer
from coterie_protocols.clock.ops import SERVER_ROLES, Note
from coterie_protocols.errors import NotARecipient
from coterie_protocols.workflow.secrets.shared_values import open_secret_untrusted
from simulation.delivery.forge import URL
from simulation.delivery.world import World
from simulation.faults import Crash, Fault, LoseTail, MessageLoss, Partition, Pause
from simulation.runner import Work
from simulation.swarm import WORKER, Member, Swarm, SwarmSettings
from support.nightly import mark_nightly

CANDIDATES = ("a", "b", "c")
NAMES = ("founder", *CANDIDATES, "laptop")
FAULTS_END_S = 100.0


class Team:
    """The founder shares the repository. `allowed` has the machines that may know each token."""

    def __init__(self, seed: int = 0, faults: tuple[Fault, ...] = ()) -> None:
        members = [Member(name, labels=frozenset({"ubuntu-latest"}), slots=4) for name in NAMES]
        self.swarm = Swarm(SwarmSettings(seed=seed, work=Work(sigma=0), acquainted=True), members, faults)
        self.world = World(self.swarm, (), ("ci",))
        self.servers: set[str] = set()
        self.allowed: dict[str, set[str]] = {}
        self.token = ""

    def run(self, scene: Callable[[World], Awaitable[None]]) -> None:
        async def reseal(name: str, peer: Peer) -> None:
            await self.world.daemons[name].given.reseal_forever(peer.node)

        self.world.tasks = {name: [partial(reseal, name)] for name in NAMES}
        self.world.run(scene)

    @property
    def admin(self) -> Peer:
        return self.swarm.machines["founder"].peer

    async def set_server(self, name: str, is_server: bool = True) -> None:
        await self.admin.set_roles(self.swarm.machines[name].peer_id, SERVER_ROLES if is_server else frozenset(WORKER))
        self.servers = self.servers | {name} if is_server else self.servers - {name}
        if self.token:
            self.allowed[self.token] |= self.servers

    async def share(self) -> None:
        self.token = f"token-{len(self.allowed)}"
        self.allowed[self.token] = {"founder", *self.servers}
        await self.world.daemons["founder"].service.add(URL, "", self.token, None, is_shared=True)

    def get_token(self, name: str) -> str | None:
        added = self.world.daemons[name].service.added
        entries = map(added.find_entry, added.node.coterie.repositories)
        return next((entry.token for entry in entries if entry), None)

    def list_pollers(self, observer: str) -> set[str]:
        node = self.swarm.machines[observer].peer.node
        [repository] = node.coterie.repositories
        return set(map(node.members.get_name, read_pollers(node, repository)))

    def check_secrecy(self) -> None:
        """Try every machine's key on every ciphertext that was ever written."""
        opened = set()
        for event in self.swarm.checkers.events.values():
            assert not any(token.encode() in event.data for token in self.allowed)
            for op in event.ops:
                if isinstance(op, Note) and "/servers/" in op.topic and not op.topic.endswith(("/index", "/readers")):
                    text = "".join(op.entries[key] for key in sorted(op.entries))
                    if text and (record := json.loads(text))["kind"] == "secret":
                        opened |= self._open(record["content"], record["digest"])
        assert {token for token, _ in opened} == set(self.allowed)
        assert {(token, name) for token, name in opened if name not in self.allowed[token]} == set()

    def _open(self, sealed: str, digest: str) -> set[tuple[str, str]]:
        opened = set()
        for name, machine in self.swarm.machines.items():
            with suppress(NotARecipient):
                opened.add((open_secret_untrusted(sealed, digest, machine.settings.key).partition("\n")[2], name))
        return opened


def test_a_new_server_polls_while_the_giver_is_offline_and_stops_without_its_role() -> None:
    team = Team(faults=(Crash("a", 20.0, 20.0), Crash("b", 20.0, 20.0), Crash("founder", 25.001, 95.0)))

    async def scene(world: World) -> None:
        await team.set_server("a")
        await team.share()
        await team.swarm.until(25.0)
        await team.set_server("b")
        await team.swarm.until(60.0)
        assert team.swarm.machines["founder"].peer is None
        assert (team.get_token("b"), team.get_token("c")) == (team.token, None)
        assert team.list_pollers("laptop") == {"founder", "a", "b"}
        world.forge.push()
        await world.wait_until(lambda: bool(world.checker.starts))
        await team.swarm.until(130.0)
        await team.set_server("a", False)
        await world.wait_until(lambda: team.list_pollers("laptop") == {"founder", "b"})
        service = world.daemons["a"].service
        assert (team.get_token("a"), service.sync.states, service.clients._apis) == (None, {}, {})
        await world.settle()
        team.check_secrecy()

    team.run(scene)


def choose_faults(chance: Random) -> tuple[Fault, ...]:
    """The founder gives the commands, so it is only cut off."""
    first, second, third = chance.sample(CANDIDATES, 3)
    side, cut_s = frozenset(chance.sample(NAMES, 2)), chance.uniform(20, 60)
    return (
        MessageLoss(0.2, 20.0, FAULTS_END_S),
        Partition(side, frozenset(NAMES) - side, cut_s, cut_s + 35),
        Crash(first, chance.uniform(20, 70), 20.0),
        Pause(second, chance.uniform(20, 60), 35.0, steps=chance.randrange(50)),
        LoseTail(third, chance.uniform(20, 70), 10.0, 5),
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 12))])
def test_only_its_giver_and_servers_can_decrypt_a_shared_credential(seed: int) -> None:
    chance = Random(seed)
    team = Team(seed, choose_faults(chance))

    async def scene(world: World) -> None:
        await team.set_server("a")
        await team.share()
        while team.swarm.medium.now() < FAULTS_END_S:
            await trio.sleep(chance.uniform(2, 15))
            name = chance.choice(CANDIDATES)
            await team.set_server(name, name not in team.servers)
            if chance.random() < 0.4:
                await team.share()
            world.forge.push()
        await world.settle()
        team.check_secrecy()
        holders = {"founder", *team.servers}
        assert {name: team.get_token(name) for name in NAMES} == dict.fromkeys(NAMES) | dict.fromkeys(
            holders, team.token
        )
        assert team.list_pollers("laptop") == holders

    team.run(scene)
