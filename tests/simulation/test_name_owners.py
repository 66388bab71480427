"""The name of a state or a schedule has one project, whatever happens to the machines."""

import pytest
import trio

from coterie.features.state.named import keeper
from coterie.features.state.named.name_claims import UNUSED_MS_MAX, NameClaimRequest, NameClaims
from coterie.features.state.named.owners import NameTaken
from coterie.formats.projects import Project
from coterie_protocols.errors import TryLater
from coterie_protocols.workflow.run_metadata import RunMetadata
from simulation.faults import Partition
from simulation.named_state import ADDRESS, NamedTeam
from simulation.test_job_state import NAMES
from simulation.test_named_state import choose_voters, simulate

pytestmark = pytest.mark.slow
__all__ = ["simulate"]

CUT_OFF = Partition(frozenset({"c"}), frozenset(NAMES) - {"c"}, 40, 100)


async def claim(team: NamedTeam, machine: str, project: str, **options: bool) -> RunMetadata:
    request = NameClaimRequest(ADDRESS.name, Project(project, project), **options)
    view = await NameClaims(team.clients[machine]).claim(ADDRESS, request)
    return RunMetadata(project=request.project.encode(), project_id=view.project_id)


async def run_workflow(team: NamedTeam, project: str) -> str:
    return await team.finish(await team.submit(project=RunMetadata(project=Project(project, project).encode())))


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


def test_workflows_share_a_name_until_a_command_of_its_first_project_claims_it(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        assert await run_workflow(team, "shop") == "success"
        assert await run_workflow(team, "news") == "success"
        with pytest.raises(NameTaken, match="the project shop"):
            await claim(team, "founder", "news")
        assert await team.finish(await team.submit(project=await claim(team, "founder", "shop"))) == "success"
        assert await run_workflow(team, "news") == "failure"
        assert await run_workflow(team, "shop") == "success"
        assert await team.finish(await team.submit()) == "success"  # as release 0.7.0 has registered it
        assert len(team.newest) == 5

    simulate(scene)


def test_a_workflow_gets_a_name_whose_state_was_removed(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        await team.swarm.until(5)
        assert await team.finish(await team.submit(project=await claim(team, "founder", "shop"))) == "success"
        await team.get_service().remove(ADDRESS)
        team.acknowledged = [()]
        assert await run_workflow(team, "news") == "success"
        assert await run_workflow(team, "news") == "success"
        with pytest.raises(NameTaken, match="the project news"):
            await claim(team, "founder", "shop")

    simulate(scene)
