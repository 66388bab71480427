"""The name of a state or a schedule has one project, whatever happens to the machines."""

import pytest
import trio

from coterie.features.state.named import keeper
from coterie.features.state.named.name_claims import UNUSED_MS_MAX, NameClaimRequest, NameClaims
from coterie.features.state.named.owners import NameTaken
from coterie.formats.projects import Project
from coterie_protocols.errors import TryLater
from simulation.faults import Partition
from simulation.named_state import ADDRESS, NamedTeam
from simulation.test_job_state import NAMES
from simulation.test_named_state import choose_voters, simulate

pytestmark = pytest.mark.slow
__all__ = ["simulate"]

CUT_OFF = Partition(frozenset({"c"}), frozenset(NAMES) - {"c"}, 40, 100)


async def claim(team: NamedTeam, machine: str, project: str, **options: bool) -> str:
    request = NameClaimRequest(ADDRESS.name, Project(project, project), **options)
    return (await NameClaims(team.clients[machine]).claim(ADDRESS, request)).project_id


@pytest.mark.parametrize("seed", range(3))
def test_one_of_several_simultaneous_claims_wins(simulate, seed: int) -> None:
    async def scene(team: NamedTeam) -> None:
        await choose_voters(team, "founder", "a", "b")
        await team.swarm.until(20)
        refused: list[str] = []

        async def try_claim(machine: str) -> None:
            try:
                await claim(team, machine, f"project of {machine}", schedule=True)
            except NameTaken:
                refused.append(machine)

        async with trio.open_nursery() as nursery:
            for machine in sorted(NAMES):
                nursery.start_soon(try_claim, machine)
        assert len(refused) == len(NAMES) - 1

    simulate(scene, seed=seed)


@pytest.mark.parametrize("is_checked", [True, False])
def test_a_machine_that_has_missed_a_take_over_changes_nothing(simulate, monkeypatch, is_checked: bool) -> None:
    if not is_checked:
        monkeypatch.setattr(keeper, "require_owner", lambda *_: None)

    async def scene(team: NamedTeam) -> None:
        await choose_voters(team, "founder", "a", "b")
        await team.swarm.until(15)
        shop = await claim(team, "c", "shop")
        assert await team.finish(await team.submit("c", project=shop)) == "success"
        await team.swarm.until(60)
        with pytest.raises(NameTaken, match="the project shop on c"):
            await claim(team, "a", "news")
        news = await claim(team, "a", "news", take_over=True)
        assert await team.finish(await team.submit("a", project=news)) == "success"
        assert len(team.newest) == 2, "a take-over keeps the data"
        with pytest.raises(TryLater, match="no quorum"):
            await claim(team, "c", "shop", schedule=True)
        late = await team.submit("c", project=await claim(team, "c", "shop"))
        assert await team.finish(late) == ("failure" if is_checked else "success")
        assert len(team.newest) == (2 if is_checked else 3)
        assert await team.finish(await team.submit("b", project=news)) == "success"

    simulate(scene, faults=(CUT_OFF,))


def test_a_name_without_an_owner_or_a_use_goes_to_the_next_project(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        assert await team.finish(await team.submit()) == "success"  # as release 0.7.0 submits it
        assert await team.finish(await team.submit(project=await claim(team, "founder", "shop"))) == "success"
        assert len(team.newest) == 2
        assert [state.name for state in await team.get_service().describe_all()] == [ADDRESS.name]
        await team.get_service().remove(ADDRESS)
        await claim(team, "founder", "news")
        with pytest.raises(NameTaken):
            await claim(team, "a", "shop")
        await trio.sleep(UNUSED_MS_MAX / 1000 + 10)
        await claim(team, "a", "shop")

    simulate(scene)
