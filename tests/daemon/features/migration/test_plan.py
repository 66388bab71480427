"""What the plan of a migration says about each workflow, against the fake GitHub."""

import re
from dataclasses import asdict
from pathlib import Path

import pytest

from coterie.actions.runner.job_images.store import ImageIndex
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.triggers.views import AddOptions
from coterie.features.migration.command import _print_plan
from coterie.features.migration.obstacles import RELAYED_SCOPES
from coterie.features.relay.api.api_routes import ROUTES
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import build_topic
from coterie_protocols.workflow.blobs.registration import TEXT_CHARS_MAX
from coterie_protocols.workflow.planning.plan import plan_workflow
from daemon.features.migration.test_migration import STEPS, World, push_workflows
from daemon.features.migration.test_migration import github as github
from daemon.features.migration.test_migration import world as world
from support.fake_forge.rules import ACTIONS_APP_ID

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[4] / "docs/guides/other-platforms.md"


def build_workflow(steps: str = "run: make", head: str = "on: push") -> str:
    return f"{head}\njobs: {{a: {{runs-on: nowhere, steps: [{steps}]}}}}"


async def plan(world: World, step: str = "plan", **options) -> dict:
    return {item.file: item for item in (await world.migrate(step, **options)).workflows}


def test_the_plan_knows_what_the_relay_can_write() -> None:
    forwarded = {scope for route in ROUTES if route.level == "write" for scope in route.scopes}
    answered_here = {"actions"}
    assert forwarded | answered_here == RELAYED_SCOPES


async def test_a_workflow_stays_if_its_token_would_not_see_its_earlier_runs(world: World) -> None:
    action = "{uses: dawidd6/action-download-artifact@v6, with: {github_token: '${{ secrets.%s }}', repo: '%s'}}"
    command = "{run: 'gh run download %s', env: {GH_TOKEN: '${{ secrets.PAT }}'}}"
    push_workflows(
        world,
        stored=build_workflow(action % ("PAT", "")),
        own=build_workflow(action % ("GITHUB_TOKEN", "")),
        foreign=build_workflow(action % ("PAT", "acme/other")),
        script=build_workflow(command % "-R $GITHUB_REPOSITORY"),
        remote=build_workflow(command % "--repo acme/other"),
    )
    view = await world.migrate("plan")
    staying = {item.file for item in view.workflows if "earlier artifacts" in "".join(item.obstacles)}
    assert staying == {"stored.yml", "script.yml"}


async def test_the_plan_names_a_dispatcher_that_stays_behind(world: World) -> None:
    step = "run: gh workflow run make.yml"
    push_workflows(
        world,
        make=build_workflow(head="on: workflow_dispatch"),
        triage=build_workflow(step, "on: issues"),
        mover=build_workflow(step),
    )
    view = await world.migrate("plan")
    [note] = [note for note in view.notes if "cannot dispatch make.yml" in note]
    assert note.startswith("triage.yml")


async def test_the_plan_names_a_dispatched_workflow_that_stays_behind(world: World) -> None:
    staying = build_workflow(head="on: [issues, workflow_dispatch]")
    push_workflows(world, triage=staying, mover=build_workflow("run: gh workflow run triage.yml"))
    view = await world.migrate("plan")
    [note] = [note for note in view.notes if "mover.yml cannot dispatch" in note]
    assert note.startswith("triage.yml stays")


async def test_each_reason_has_a_remedy_that_removes_it(world: World, capsys) -> None:
    login = "{uses: docker/login-action@v3, with: {registry: ghcr.io, password: '${{ secrets.%s }}'}}"
    push_workflows(
        world,
        target=build_workflow(head="on: pull_request_target"),
        image=build_workflow(login % "GITHUB_TOKEN", "on: push\npermissions: {packages: write}"),
        scan=build_workflow("uses: ./scan", "on: push\npermissions: {security-events: write}"),
    )
    view = await world.migrate("plan")
    assert all(len(item.obstacles) == len(item.remedies) and all(item.remedies) for item in view.workflows)
    _print_plan(asdict(view))
    output = capsys.readouterr().out
    assert re.search(rf"target.yml: .*: coterie repository add {world.url}\S* --pull-request-target\n", output)
    assert len(re.findall(r"image.yml: .*coterie secret set REGISTRY_TOKEN -r \S+/acme/app\n", output)) == 1
    assert re.search(r"pypi.yml, scan.yml: that job belongs on the forge", output)
    with pytest.raises(UserError) as raised:
        await world.migrate("move", "windows.yml")
    assert "separate file" in raised.value.hint

    push_workflows(world, image=build_workflow(login % "REGISTRY_TOKEN"))
    await world.service.commands.add(world.url, "", "", AddOptions(pull_request_target=True))
    workflows = await plan(world)
    assert (workflows["target.yml"].obstacles, workflows["image.yml"].obstacles) == ((), ())
    assert {item.mode for item in workflows.values()} == {"off"}


async def test_the_plan_warns_about_what_a_dry_run_finds(world: World, tmp_path: Path, capsys, monkeypatch) -> None:
    monkeypatch.setattr("coterie.features.prediction.machine.Machine.has_program", lambda _, name: name != "kubectl")
    world.service.runner = JobRunner(tmp_path / "jobs", RunnerSettings(job_image_dir=tmp_path / "images"))
    world.github.state.push("acme/app", {"deploy.sh": "kubectl apply -f ."})
    push_workflows(
        world,
        nightly=build_workflow("run: sh deploy.sh"),
        stale=build_workflow("run: echo", "on: push\npermissions: {discussions: write, actions: write, issues: write}"),
        fine=build_workflow("run: echo"),
    )
    for workflows in (await plan(world), await plan(world, "move", is_dry_run=True)):
        assert [text.partition(":")[0] for text in workflows["nightly.yml"].warnings] == [
            "kubectl is not installed on this machine"
        ]
        assert [text.partition(" has")[0] for text in workflows["stale.yml"].warnings] == ["`discussions: write`"]
        assert (workflows["fine.yml"].warnings, workflows["nightly.yml"].obstacles) == ((), ())
    _print_plan(asdict(await world.migrate("plan")))
    assert re.search(r"nightly.yml .*can move, with warnings\n(?s:.*)nightly.yml: kubectl", capsys.readouterr().out)

    world.service.runner.job_images.publish(ImageIndex({"nowhere": "id"}))
    [warning] = (await plan(world))["nightly.yml"].warnings
    assert warning.startswith("the programs in the image of nowhere were not checked")


@pytest.mark.parametrize("text", ["name: CI\non: push\njobs: [", "#" * (TEXT_CHARS_MAX + 1)], ids=["invalid", "long"])
async def test_no_branch_rule_is_blamed_for_an_unreadable_workflow(world: World, text: str) -> None:
    await world.migrate("move", "ci.yml")
    push_workflows(world, ci=text)
    view = await world.migrate("plan")
    assert len(next(item.obstacles for item in view.workflows if item.file == "ci.yml")) == 1
    [note] = [note for note in view.notes if "requires the check" in note]
    assert ("cannot be read" in note, "ci.yml" in note, "change the rule" in note) == (True, True, False)


async def test_a_workflow_that_appears_after_a_move_is_reported(world: World) -> None:
    async def list_new() -> list[str]:
        [repository] = world.harness.replica.coterie.repositories
        await world.harness.auditor.audit(repository)
        return [line for line in world.warnings.splitlines() if " is new" in line]

    await world.migrate("plan")
    assert await list_new() == []
    await world.migrate("move", "ci.yml")
    assert await list_new() == []
    push_workflows(world, lint=f"on: push\njobs: {{a: {{{STEPS}}}}}", bot=f"on: issues\njobs: {{a: {{{STEPS}}}}}")
    bot, lint = await list_new()
    assert bot.startswith("bot.yml is new, and has to stay")
    assert re.search(rf"coterie repository migrate {world.url}\S* --move -w lint.yml$", lint)
    await world.migrate("move", "lint.yml")
    assert await list_new() == []

    node, [repository] = world.harness.peer.node, world.harness.replica.coterie.repositories
    topic = build_topic(repository.id, "undo")
    await update_notes(node, topic, {key: "" for key in read_notes(node, topic) if key.startswith("seen/")})
    assert [line.split()[0] for line in await list_new()] == ["deploy.yml"]  # as after a move by 0.4.0


def read_recipes() -> tuple[str, list[str], str]:
    """Return the guide's workflow, the two files of the first recipe, and the file of the second."""
    workflow, matrices, runs_on = re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    split = [re.sub(r" +os: .*", line, workflow) for line in matrices.splitlines()]
    return workflow, split, re.sub(r" +runs-on: .*\n", runs_on, workflow)


async def test_the_linux_jobs_move_once_the_others_have_their_own_file(world: World) -> None:
    checks = [f"test ({name})" for name in ("nowhere", "windows-latest", "macos-latest")]
    world.repo.protection = [{"context": name, "app_id": ACTIONS_APP_ID} for name in checks]
    workflow, (original, copy), _ = read_recipes()
    push_workflows(world, ci=workflow.replace("ubuntu-latest", "nowhere"))
    assert GUIDE.name in (await plan(world))["ci.yml"].remedies[0]
    push_workflows(world, ci=original.replace("ubuntu-latest", "nowhere"), platforms=copy.replace("CI", "Platforms"))
    view = await world.migrate("move")
    assert ("ci.yml" in view.chosen, "platforms.yml" in view.chosen) == (True, False)
    assert [item.workflows for item in view.checks] == [("ci.yml",), ("platforms.yml",), ("platforms.yml",)]
    assert not [note for note in view.notes if "requires the check" in note]


def test_only_the_linux_job_asks_for_a_self_hosted_runner() -> None:
    workflow, _, changed = read_recipes()
    before, after = (plan_workflow("ci.yml", text, event="push").jobs for text in (workflow, changed))
    assert [job.labels for job in after] == [("coterie",), ("windows-latest",), ("macos-latest",)]
    assert [job.name for job in after] == [job.name for job in before]


async def test_an_unreadable_workflow_is_not_blamed_for_its_check_on_gitea(world: World, monkeypatch) -> None:
    """There, a check's name starts with its workflow's, so it has an owner even if no job is known."""
    monkeypatch.setattr("coterie.features.migration.assessment.Assessment.owns", lambda item, *_: item.file == "ci.yml")
    push_workflows(world, ci="name: CI\non: push\njobs: [")
    [obstacle] = (await plan(world))["ci.yml"].obstacles
    assert obstacle.startswith("it cannot be planned")
