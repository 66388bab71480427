"""`repository add` respects the forge's environment rules and disabled workflows, as a migration does."""

import pytest

from coterie.cluster.secrets.views import EnvironmentView
from coterie.forge.sync.poller import DiscoveryRules
from coterie_protocols.names import FORMATS_LABEL
from coterie_protocols.replica.queries.local import LocalQueries
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.scheduling.authority.environment_holds import explain_hold
from daemon.features.migration.test_migration import World, github, world
from support.fake_forge.forge import make_error_reply
from support.repository_harness import JOBS, WORKFLOWS_DIR

pytestmark = pytest.mark.slow
__all__ = ["github", "world"]

ENVIRONMENTS = "GET /repos/{owner}/{repo}/environments"


async def add(world: World, *files: str) -> str:
    return "\n".join((await world.harness.service.add(world.url, "", "", None, files=files)).notes)


async def push(world: World) -> dict:
    """Return the new runs, by file name."""
    earlier = {run.id for run in world.harness.replica.runs.all}
    world.push()
    await world.harness.poll()
    return {
        run.origin.file[1].rpartition("/")[2]: run for run in world.harness.replica.runs.all if run.id not in earlier
    }


def explain(world: World, run) -> str:
    return explain_hold(run, "deploy", world.harness.replica.coterie.get_notes)


async def test_a_deployment_needs_the_forges_approval_and_branches(world: World) -> None:
    assert "imported the rules of the environment production" in await add(world)
    [rules] = world.service.sharing.list_environments()
    assert (rules.branches, rules.tags) == (("main",), ("v*",))
    [task] = (await push(world))["deploy.yml"].specs.values()
    assert get_gate(task).approvers == (world.harness.replica.me,)
    assert not world.service.sharing.list_values("variable")


async def test_an_environment_without_rules_does_not_wait(world: World) -> None:
    world.repo.environments = []
    assert await add(world) == ""
    run = (await push(world))["deploy.yml"]
    assert not explain(world, run)
    assert FORMATS_LABEL not in run.specs["deploy"].labels


@pytest.mark.parametrize("status", [403, 404, 422])
@pytest.mark.parametrize("remedy", ["own rules", "rules for all", "token"])
async def test_deployments_wait_while_the_rules_are_unreadable(world: World, status: int, remedy: str) -> None:
    route, world.github.routes[ENVIRONMENTS] = (
        world.github.routes[ENVIRONMENTS],
        lambda _: make_error_reply(status, "no"),
    )
    assert "their jobs wait" in await add(world)
    run = (await push(world))["deploy.yml"]
    name = world.harness.service.list_repositories()[0].repository
    assert f"coterie environment set production --repository {name} --shared --branch BRANCH" in explain(world, run)
    assert FORMATS_LABEL in run.specs["deploy"].labels
    await world.service.sharing.set_environment(EnvironmentView("staging", name, ("main",), (), ()))
    assert explain(world, run)
    if remedy == "token":
        world.github.routes[ENVIRONMENTS] = route
        await add(world)
    else:
        scope = name if remedy == "own rules" else ""
        await world.service.sharing.set_environment(EnvironmentView("production", scope, ("main",), (), ()))
    assert not explain(world, run)


async def test_a_weaker_token_holds_nothing_once_the_rules_have_been_read(world: World) -> None:
    world.repo.environments = []
    await add(world)
    world.github.routes[ENVIRONMENTS] = lambda _: make_error_reply(403, "no")
    assert "wait" not in await add(world)
    assert not explain(world, (await push(world))["deploy.yml"])


async def test_rules_for_all_repositories_do_not_replace_the_forges_reviewers(world: World) -> None:
    sharing, general = world.service.sharing, EnvironmentView("production", "", ("main",), (), ())
    await sharing.set_environment(general)
    assert "its jobs wait until an admin sets" in await add(world)
    run = (await push(world))["deploy.yml"]
    await sharing.set_environment(general)
    assert explain(world, run)
    name = world.harness.service.list_repositories()[0].repository
    await sharing.set_environment(EnvironmentView("production", name, ("main",), (), ()))
    assert not explain(world, run)


async def test_only_an_admin_can_end_the_wait_for_rules(world: World, monkeypatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(LocalQueries, "may", lambda _, role: role != "admin")
        assert "its jobs wait until an admin sets" in await add(world)
    run = (await push(world))["deploy.yml"]
    assert explain(world, run)
    await add(world)
    assert not explain(world, run)


async def test_a_disabled_workflow_runs_only_if_it_is_named(world: World) -> None:
    world.repo.disabled.add(f"{WORKFLOWS_DIR}/deploy.yml")
    assert "disabled on the forge: deploy.yml" in await add(world)
    assert {"ci.yml", "deploy.yml"}.intersection(await push(world)) == {"ci.yml"}
    assert not any("deploy" in name for name in world.harness.list_registered())
    await add(world, "deploy.yml")
    assert {"ci.yml", "deploy.yml"}.intersection(await push(world)) == {"deploy.yml"}


async def test_a_repository_that_was_already_added_keeps_its_workflows(world: World) -> None:
    world.repo.has_actions = False  # this disables no single workflow
    await add(world)
    world.repo.disabled.add(f"{WORKFLOWS_DIR}/deploy.yml")
    assert "disabled" not in await add(world)
    assert "deploy.yml" in await push(world)


async def test_a_disabled_workflow_that_discovery_runs_continues(world: World) -> None:
    tagged = f"{WORKFLOWS_DIR}/tagged.yml"
    world.github.state.push("acme/app", {tagged: f"# P2P: p2p-only\non: push\n{JOBS}"})
    world.repo.disabled |= {tagged, f"{WORKFLOWS_DIR}/deploy.yml"}
    rules = DiscoveryRules((f"{world.github.url.removeprefix('http://')}/acme/*",))
    world.harness.restart(owners=(f"{world.github.url}/acme",), rules=rules)
    await world.harness.poll()
    assert "disabled on the forge: deploy.yml;" in await add(world)
    assert "tagged.yml" in await push(world)
