"""An automatic pattern under faults: what is added, by whom, and that a removal lasts."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random

import httpx
import pytest
import trio

from coterie.cluster.triggers.views import AddOptions
from coterie.node.peer.peer import Peer
from coterie_protocols.clock.ops import SERVER_ROLES, Note
from coterie_protocols.errors import NotFound
from coterie_protocols.scheduling.repositories import INDEX_TOPIC
from simulation.delivery.world import World
from simulation.faults import Crash, Fault, LoseTail, MessageLoss, Partition, Pause
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

ADMINS, NAMES = ("founder", "office"), ("founder", "office", "server", "laptop")
SCAN_INTERVAL_S, FAULTS_END_S = 10.0, 100.0


@pytest.fixture(autouse=True)
def _scan_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.forge.sync.service.DISCOVERY_INTERVAL_S", SCAN_INTERVAL_S)


class Team:
    """The founder shares an automatic pattern with two servers, of which `office` is an admin's too."""

    def __init__(self, seed: int, faults: tuple[Fault, ...]) -> None:
        members = [Member(name, labels=frozenset({"ubuntu-latest"}), slots=1) for name in NAMES]
        self.swarm = Swarm(SwarmSettings(seed=seed, work=Work(sigma=0), acquainted=True), members, faults)
        self.world = World(self.swarm, (), ("ci",))
        self.repositories: dict[str, dict] = {}
        self.names: dict[str, str] = {}
        """The name of each repository that has ever existed, by the forge's ID."""
        self.callers: set[str] = set()
        self.world.forge.handle_request = partial(self._answer, self.world.forge.handle_request)
        self.create("app")

    def create(self, name: str, **attributes: bool) -> str:
        id_ = 100 + len(self.names)
        fixed = {"id": id_, "full_name": f"acme/{name}", "default_branch": "main", "updated_at": "2025-01-01T00:00:00Z"}
        fixed["owner"] = {"id": 1, "login": "acme"}
        self.repositories[name], self.names[str(id_)] = {"private": True, "fork": False, **fixed, **attributes}, name
        return str(id_)

    async def _answer(self, fallback, machine: str, request: httpx.Request) -> httpx.Response:
        self.callers.add(machine)
        match request.url.path.split("/")[3:]:
            case ["orgs", "acme"]:
                document = {"id": 1}
            case ["repos", "search"]:
                document = {"data": list(self.repositories.values())}
            case ["repos", "acme", name]:
                document = self.repositories[name]
            case ["repositories", _] | ["repos", "issues", "search"]:
                return httpx.Response(404)
            case _:
                return await fallback(machine, request)
        await trio.sleep(0.02)
        return httpx.Response(200, json=document)

    def run(self, scene: Callable[[], Awaitable[None]]) -> None:
        async def reseal(name: str, peer: Peer) -> None:
            await self.world.daemons[name].given.reseal_forever(peer.node)

        async def begin(world: World) -> None:
            machines, service = self.swarm.machines, world.daemons["founder"].service
            await machines["founder"].peer.set_roles(machines["office"].peer_id, SERVER_ROLES | {"admin"})
            await machines["founder"].peer.set_roles(machines["server"].peer_id, SERVER_ROLES)
            view = await service.add_pattern("https://forge.test/acme/*", "token", AddOptions(), True, True, False)
            for url in view.selected.values():
                await service.add(url, "", "", None)
            await scene()
            assert self.callers <= {*ADMINS, "server"}
            assert self.list_adders() <= set(ADMINS)

        self.world.tasks = {name: [partial(reseal, name)] for name in NAMES}
        self.world.run(begin)

    def list_added(self, machine: str) -> set[str]:
        return {item.host_id for item in self.swarm.machines[machine].peer.node.coterie.repositories}

    def list_waiting(self, machine: str) -> set[str]:
        [pattern] = self.world.daemons[machine].service.list_patterns()
        return {item.repository.rpartition("/")[2] for item in pattern.waiting}

    def list_adders(self) -> set[str]:
        names = {machine.peer_id: name for name, machine in self.swarm.machines.items()}
        notes = ((event, op) for event in self.swarm.checkers.events.values() for op in event.ops)
        return {names[event.header.author] for event, op in notes if isinstance(op, Note) and op.topic == INDEX_TOPIC}

    async def remove(self, name: str) -> None:
        await self.world.daemons["founder"].service.remove(f"acme/{name}", is_local=False)

    async def require_agreement(self, added: set[str], waiting: set[str]) -> None:
        await trio.sleep(4 * SCAN_INTERVAL_S)
        for name in NAMES:
            assert (self.list_added(name), self.list_waiting(name)) == (added, waiting), name


def test_a_removal_outlasts_a_machine_that_added_the_repository_without_knowing_of_it() -> None:
    team = Team(0, (Partition(frozenset({"founder"}), frozenset(NAMES[1:]), 35.0, 85.0),))

    async def scene() -> None:
        await team.swarm.until(55.0)
        api = team.create("api")
        await team.swarm.until(80.0)
        assert (team.list_waiting("founder"), api in team.list_added("office")) == ({"api"}, True)
        await team.remove("api")
        await team.swarm.until(85.0)
        await team.require_agreement({"100"}, set())

    team.run(scene)


def choose_faults(chance: Random) -> tuple[Fault, ...]:
    """The founder gives the commands, so it is only cut off."""
    side, cut_s = frozenset(chance.sample(NAMES, chance.choice((1, 2)))), chance.uniform(30, 60)
    first, second, third = chance.sample(NAMES[1:], 3)
    return (
        MessageLoss(0.2, 25.0, FAULTS_END_S),
        Partition(side, frozenset(NAMES) - side, cut_s, cut_s + 35),
        Crash(first, chance.uniform(30, 70), 20.0),
        Pause(second, chance.uniform(30, 60), 35.0, steps=chance.randrange(50)),
        LoseTail(third, chance.uniform(30, 70), 10.0, 5),
    )


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 12))])
def test_machines_agree_on_what_a_pattern_adds(seed: int) -> None:
    chance = Random(seed)
    team = Team(seed, choose_faults(chance))

    async def scene() -> None:
        await team.swarm.until(25.0)
        barred = {team.create("app"), team.create("fork", fork=True), team.create("public", private=False)}
        wanted = {"100"}
        while team.swarm.medium.now() < FAULTS_END_S:
            wanted.add(team.create(f"r{len(team.names)}"))
            await trio.sleep(chance.uniform(10, 25))
            victim = chance.choice(sorted(wanted - {"100"}))
            with suppress(NotFound):  # the founder has not heard of it yet
                if chance.random() < 0.6:
                    await team.remove(team.names[victim])
                    wanted.remove(victim)
            for name in (name for name in NAMES if team.swarm.machines[name].peer):
                assert not barred & team.list_added(name)
        await team.require_agreement(wanted, {"app", "fork", "public"})

    team.run(scene)
