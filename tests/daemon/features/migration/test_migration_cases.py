"""Tests migrations of repositories that are not in the usual state, against the fake GitHub."""

from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from itertools import count
from unittest.mock import Mock

import pytest
import trio

from coterie.cluster.workflow_modes import read_modes, runs_here
from coterie.features.migration import handover
from coterie.features.migration.catch_up import CatchUp
from coterie.features.migration.other_rules import list_rule_warnings
from coterie.forge.branch_rules import OtherRule
from coterie.forge.client.write_budget import HOUR_WRITES_MAX
from coterie.forge.repositories.forge_actions import _read_run
from coterie.forge.repositories.git import GitRepository
from coterie.forge.repositories.pushing_steps import appears_to_push
from coterie.forge.sync.poller import DiscoveryRules
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.policy import Policy
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.authority.job_authority import SHADOW_CONDITION
from coterie_protocols.workflow.planning.plan import plan_workflow
from daemon.features.migration.test_migration import CHECK, DISABLE, STEPS, WORKFLOWS, World, push_workflows
from daemon.features.migration.test_migration import github as github
from daemon.features.migration.test_migration import world as world
from daemon.forge.sync.test_added_on_github import open_pull_request, push
from support.cli_runner import CliResult, run_command
from support.fake_forge.forge import make_error_reply
from support.fake_forge.rules import ACTIONS_APP_ID
from support.git_repository import WorkTree
from support.repository_harness import WORKFLOWS_DIR

pytestmark = pytest.mark.slow


def get_modes(view) -> dict[str, str]:
    return {item.file: item.mode for item in view.workflows if item.mode != "off"}


def get_obstacles(view, file: str) -> str:
    return next("; ".join(item.obstacles) for item in view.workflows if item.file == file)


def list_pull_request_runs(world: World) -> list[str]:
    return [plan.git.ref for plan in world.harness.list_plans() if plan.event == "pull_request"]


async def test_a_disabled_workflow_moves_only_if_it_is_named(world: World) -> None:
    world.repo.disabled.add(f"{WORKFLOWS_DIR}/notify.yml")
    preview = await world.migrate("move", "ci.yml", is_dry_run=True)
    assert (preview.chosen, "name them with -w: notify.yml" in " ".join(preview.notes)) == (("ci.yml",), True)
    world.repo.has_actions = False
    with pytest.raises(TryLater, match="has changed since it was confirmed"):
        await world.migrate("move", confirmed=(*preview.chosen, *preview.changes))
    named = await world.migrate("move", "deploy.yml", is_dry_run=True)
    assert (named.chosen, "will start running here: deploy.yml" in " ".join(named.notes)) == (("deploy.yml",), True)
    assert ((await world.migrate("move")).chosen, world.list_writes()) == ((), [])


async def test_the_plan_leaves_a_discovered_repository_running(world: World) -> None:
    push_workflows(world, deploy=f"# P2P: p2p-only\n{WORKFLOWS['deploy.yml']}")
    rules = DiscoveryRules((world.url.removeprefix("http://"),))
    world.harness.restart(owners=(f"{world.github.url}/acme",), rules=rules)
    world.service = replace(world.service, commands=world.harness.service.commands)
    await world.harness.poll()
    with pytest.raises(UserError, match=r"discovery runs deploy\.yml") as raised:
        await world.migrate("plan")
    assert raised.value.hint.endswith(f"coterie repository add {world.url} -w deploy.yml")
    assert [item.mode for item in world.harness.service.list_repositories()] == ["discovered"]
    assert len(world.harness.list_registered()) == 1


async def test_the_plan_replaces_no_values_and_warns_about_forks(world: World, monkeypatch) -> None:
    sharing, name, rules = world.service.sharing, world.url.removeprefix("http://"), EnvironmentRules(("stable",))
    sharing.local.environments.set("production", name, rules)
    sharing.local.variables.set("REGION", "", "us", name)
    world.repo.variables[""] |= {"GITHUB_X": "reserved", "SIZE": "1"}
    plan = await world.migrate("plan")
    assert (sharing.local.environments.get("production", name), sharing.list_environments()) == (rules, ())
    assert sharing.local.variables.get("REGION", "", name).value == "us"
    assert "has rules both on the forge and here" in get_obstacles(plan, "deploy.yml")
    assert "untrusted" not in " ".join(plan.notes)
    world.repo.variables[""]["SIZE"] = "2"
    monkeypatch.setattr(type(world.harness.replica.capacity), "get_policy", lambda *_: Policy(untrusted=False))
    notes = " ".join((await world.migrate("plan")).notes)
    assert all(text in notes for text in ("SIZE has another value", "cannot import", "no machine accepts untrusted"))


async def test_a_secret_of_another_environment_is_still_missing(world: World) -> None:
    name = (await world.migrate("plan")).repository
    await world.service.sharing.set_value("secret", name, "staging", "DEPLOY", "value")
    assert ("DEPLOY", "production") in [(item.name, item.environment) for item in (await world.migrate("plan")).secrets]


async def test_nothing_runs_on_both_sides_after_the_move_of_an_added_repository(world: World) -> None:
    await world.harness.service.add(world.url, "", "", None)
    open_pull_request(world.github, {"b": "1"})
    await world.harness.poll()
    world.repo.protection = [{"context": "coterie: deploy.yml / deploy", "app_id": None}]
    moved = await world.migrate("move")
    assert get_modes(moved) == {"ci.yml": "moved", "notify.yml": "moved", "deploy.yml": "run"}
    assert "which a move renames" in get_obstacles(moved, "deploy.yml")
    assert list_pull_request_runs(world) == ["refs/pull/1/merge"]
    assert not world.harness.service.list_repositories()[0].runs_all_workflows


async def test_each_pull_request_runs_once_even_if_the_move_has_to_be_repeated(world: World, monkeypatch) -> None:
    cancelled, pushed, _ = (open_pull_request(world.github, {name: "1"}) for name in "bcd")
    world.repo.start_actions("pull_request", cancelled["head"]["sha"], "ci.yml")
    world.repo.runs[-1] |= {"conclusion": "cancelled", "run_number": 41}
    start = CatchUp.start_moved_runs

    async def fail(_):
        raise TryLater("the forge is down")

    async def push_and_start(catch_up):
        pushed["head"]["sha"] = push(world.github, "refs/pull/2/head", {"c": "2"})
        return await start(catch_up)

    monkeypatch.setattr(CatchUp, "start_moved_runs", fail)
    with pytest.raises(TryLater):
        await world.migrate("move", "ci.yml")
    monkeypatch.setattr(CatchUp, "start_moved_runs", push_and_start)
    await world.migrate("move", "ci.yml")
    await world.harness.poll()
    assert list_pull_request_runs(world) == ["refs/pull/3/merge", "refs/pull/2/merge"]
    numbers = [plan.git.run_number for plan in world.harness.list_plans() if plan.event == "pull_request"]
    assert (numbers, world.warnings) == (["42", "43"], "")


async def test_a_move_needs_a_complete_poll_but_no_pull_requests(world: World) -> None:
    await world.migrate("plan")
    route = "GET /repos/{owner}/{repo}/pulls"
    list_pulls, world.github.routes[route] = world.github.routes[route], lambda _: make_error_reply(404, "no")
    with pytest.raises(TryLater, match="has not begun"):
        await world.migrate("move", "deploy.yml")
    assert world.repo.disabled == set()
    world.github.routes[route], world.repo.has_pull_requests = list_pulls, False
    assert get_modes(await world.migrate("move", "deploy.yml")) == {"deploy.yml": "moved"}


async def test_a_ruleset_for_many_branches_is_changed_once_and_other_services_keep_their_checks(world: World) -> None:
    checks = [{"context": CHECK, "integration_id": ACTIONS_APP_ID}, {"context": "upload", "integration_id": 9}]
    required = {"required_status_checks": checks, "strict_required_status_checks_policy": False}
    world.repo.protection, world.repo.rules = None, [{"type": "required_status_checks", "parameters": required}]
    world.repo.ruled_branches = [f"release-{number}" for number in range(20)]
    await world.migrate("move", "ci.yml")
    assert world.repo.rules[0]["parameters"]["required_status_checks"] == [{"context": CHECK}, checks[1]]
    assert sum("rulesets" in target for target in world.list_writes()) == 1


async def test_workflows_that_share_a_required_name_stay_together(world: World) -> None:
    push_workflows(world, twin=f"on: push\njobs: {{a: {{name: {CHECK}, runs-on: macos-latest, steps: [{{run: a}}]}}}}")
    plan = await world.migrate("plan")
    assert get_obstacles(plan, "ci.yml") == f"it shares the required check {CHECK!r} with twin.yml"


async def test_a_moved_workflow_that_the_forge_runs_again_starts_nothing_here(world: World) -> None:
    await world.migrate("move", "deploy.yml")
    [name] = world.harness.list_registered()
    replica = world.harness.replica
    start = StartWorkflow(replica.coterie.registrations[name].op, replica.me, TriggerKey(name, "1"), "schedule", "")
    await world.harness.service.refresher.refresh(start)
    world.repo.disabled.clear()
    with pytest.raises(TryLater, match="enabled on the forge again"):
        await world.harness.service.refresher.refresh(start)
    disable = world.github.routes[DISABLE]
    world.github.routes[DISABLE] = lambda call: world.push() and disable(call)
    world.push()
    assert "do not run here" in " ".join((await world.migrate("plan")).notes)
    await world.migrate("move", "deploy.yml")
    assert world.count_deployments() == [(1, 0), (1, 0)]


async def test_a_moved_workflow_runs_here_while_actions_is_turned_off(world: World) -> None:
    await world.migrate("move", "deploy.yml")
    world.repo.disabled, world.repo.has_actions = set(), False
    commit = world.github.state.push("acme/app", {"a": "1"}).commit
    assert "do not run here" not in " ".join((await world.migrate("plan")).notes)
    await world.harness.poll()
    assert [plan.git.sha for plan in world.harness.list_plans()] == [commit]


async def test_an_undo_finishes_after_a_workflow_was_deleted(world: World) -> None:
    await world.migrate("move", "deploy.yml")
    world.github.state.push("acme/app", {f"{WORKFLOWS_DIR}/deploy.yml": None})
    assert "so it stays disabled" in " ".join((await world.migrate("undo")).notes)
    assert world.warnings == ""


async def test_the_shadow_run_of_a_release_is_compared(world: World) -> None:
    push_workflows(world, notes=f"on: {{release: {{types: [published]}}}}\njobs: {{a: {{{STEPS}}}}}")
    await world.migrate("shadow", "notes.yml")
    commit = push(world.github, "refs/tags/v1", {"b": "1"})
    world.repo.releases.append({"id": 1, "tag_name": "v1"})
    world.repo.start_actions("release", commit, "notes.yml")
    [item] = (await world.migrate("plan")).comparisons
    assert (item.event, item.commit, item.forge_result) == ("release", commit, "success")


def test_gitea_lists_a_run_under_the_name_of_its_webhook() -> None:
    run = _read_run({"path": "ci.yml@refs/pull/1/head", "event": "pull_request_sync", "status": "queued"})
    assert (run.file, run.event, run.seconds) == ("ci.yml", "pull_request", None)


async def test_pushes_are_recognized_in_steps_scripts_and_local_actions(tmp_path) -> None:
    work = WorkTree.create(tmp_path / "app")
    files = {
        "ci/outer.sh": "python ci/inner.py",
        "ci/inner.py": 'run(["git", "push"])',
        "test.sh": "# git push\n./test.sh",
    }
    commit = work.commit(files | {"stamp/action.yml": "runs: {steps: [{uses: EndBug/add-and-commit@v9}]}"})
    cases = {
        "run: git -c commit.gpgsign=false push": True,
        "run: git stash push": False,
        "run: git commit -m 'do not push'; git config push.default simple": False,
        "run: ./ci/outer.sh": True,
        "run: sh test.sh ../other.sh ./": False,
        "uses: ./stamp": True,
    }
    for step, expected in cases.items():
        text = f"on: push\njobs:\n  a:\n    runs-on: x\n    steps:\n    - {step}"
        steps = plan_workflow("a.yml", text, event=None).jobs[0].steps
        assert await appears_to_push(steps, GitRepository(work.directory / ".git"), commit) == expected, step


async def test_the_first_shadow_runs_have_the_pusher_as_their_actor(world: World) -> None:
    world.repo.pushers[world.repo.commit] = "grace"
    await world.migrate("shadow")
    assert {plan.git.actor for plan in world.harness.list_plans() if plan.event == "push"} == {"grace"}


async def test_a_handover_names_the_runs_that_outlive_it(world: World) -> None:
    async def find_notes(step: str, *, is_dry_run: bool) -> list[str]:
        view = await world.migrate(step, "deploy.yml", is_dry_run=is_dry_run)
        return [note for note in view.notes if "unfinished" in note]

    world.repo.environments = []
    world.push()
    assert await find_notes("move", is_dry_run=True) == []
    world.push()
    for run in world.repo.runs[-2:]:
        run |= {"status": "waiting", "conclusion": None}
    [note] = await find_notes("move", is_dry_run=True)
    assert "the forge has unfinished runs of deploy.yml," in note
    assert await find_notes("move", is_dry_run=False) == [note]
    world.push()
    await world.harness.poll()
    [run] = world.harness.replica.runs.unfinished
    [note] = await find_notes("undo", is_dry_run=True)
    assert f"coterie cancel {run.id[:12]}" in note
    assert await find_notes("undo", is_dry_run=False) == [note]


@pytest.mark.parametrize("condition", ["", "if: always(), "])
async def test_an_undo_cancels_the_deployments_that_wait_for_approval(world: World, condition: str) -> None:
    text = f"on: [push, pull_request]\njobs: {{a: {{{condition}environment: production, {STEPS}}}}}"
    push_workflows(world, deploy=f"concurrency: ${{{{ github.ref }}}}\n{text}", other=text)
    world.repo.environments[0]["deployment_branch_policy"] = None
    await world.migrate("move", "deploy.yml", "other.yml")
    open_pull_request(world.github, {"b": "1"})
    for _ in range(2):  # the second deployment is queued behind the first
        world.push()
        await world.harness.poll()
    runs = world.harness.replica.runs
    before = set(runs.unfinished)
    waiting = {run for run in before if run.origin.event == "push" and run.origin.file[1].endswith("deploy.yml")}
    preview = await world.migrate("undo", "deploy.yml", is_dry_run=True)
    cancels = {f"cancel the run {run.id[:12]} of deploy.yml, which waits for approval" for run in waiting}
    assert (len(cancels), set(preview.changes)) == (2, {*cancels, "enable deploy.yml on the forge"})
    assert (len(before), set(runs.unfinished)) == (6, before)
    undone = await world.migrate("undo", "deploy.yml", confirmed=(*preview.chosen, *preview.changes))
    assert set(runs.unfinished) == before - waiting
    assert {runs.get_conclusion(run) for run in waiting} == {"cancelled"}
    assert "unfinished" not in " ".join((*preview.notes, *undone.notes))


async def test_an_undo_cancels_nothing_of_a_workflow_that_keeps_running_here(world: World) -> None:
    world.repo.disabled.add(f"{WORKFLOWS_DIR}/deploy.yml")
    await world.harness.service.add(world.url, "", "", None, files=("deploy.yml",))
    await world.migrate("move", "deploy.yml")
    world.push()
    await world.harness.poll()
    undone = await world.migrate("undo")
    [run] = world.harness.replica.runs.unfinished
    assert (get_modes(undone), undone.changes) == ({"deploy.yml": "run"}, ())
    assert any(map(get_gate, run.specs.values()))


async def test_an_unattended_move_needs_the_secrets_of_its_workflows(world: World, monkeypatch, capsys) -> None:
    def post(path, request, timeout_s):
        options = {"is_dry_run": request.get("dry_run", False), "confirmed": request.get("confirmed")}
        return asdict(trio.from_thread.run(partial(world.migrate, request["step"], *request["workflows"], **options)))

    async def move(*options: str) -> CliResult:
        arguments = ("repository", "migrate", world.url, "--move", "--yes", *options)
        return await trio.to_thread.run_sync(run_command, capsys, *arguments)

    monkeypatch.setattr("coterie.features.migration.command.get_client", lambda _: Mock(post=post))
    monkeypatch.setattr("coterie.features.migration.command.refresh_recorded_names", Mock())
    refused = await move()
    assert (refused.code, world.repo.disabled) == (2, set())
    assert all(text in refused.err for text in ("COVERAGE, DEPLOY", "coterie secret set", "--allow-unset-secrets"))
    assert (await move("-w", "ci.yml", "--allow-unset-secrets")).code == 0
    name = (await world.migrate("plan")).repository
    await world.service.sharing.set_value("secret", name, "production", "DEPLOY", "value")
    assert ((await move()).code, len(world.repo.disabled)) == (0, 3)


async def test_an_offline_member_prevents_an_undo_before_anything_stops(world: World, monkeypatch) -> None:
    await world.migrate("move", "deploy.yml")
    await world.migrate("shadow", "ci.yml")
    monkeypatch.setattr(handover, "ACKNOWLEDGE_S_MAX", 0)
    monkeypatch.setattr(handover, "read_pollers", lambda *_: {"laptop": "ready"})
    with pytest.raises(TryLater, match=r"has not begun.*offline"):
        await world.migrate("undo", "deploy.yml")
    assert get_modes(await world.migrate("undo", "ci.yml")) == {"deploy.yml": "moved"}


async def test_a_shadow_run_skips_the_jobs_that_push_without_declaring_permissions(world: World) -> None:
    stamp = f"""
on: push
jobs:
  test: {{{STEPS}}}
  direct: {{runs-on: nowhere, strategy: {{matrix: {{n: [1, 2]}}}}, steps: [{{run: git push}}]}}
  script: {{runs-on: nowhere, steps: [{{run: sh publish.sh}}]}}
  call: {{uses: ./{WORKFLOWS_DIR}/called.yml}}
  later: {{needs: direct, if: always(), {STEPS}}}
"""
    world.github.state.push("acme/app", {"publish.sh": "git push --tags"})
    push_workflows(
        world, stamp=stamp, called="on: workflow_call\njobs: {a: {runs-on: nowhere, steps: [{run: git push}]}}"
    )
    await world.migrate("shadow", "stamp.yml")
    await world.migrate("move", "stamp.yml")
    world.push()
    await world.harness.poll()
    shadow, real = world.harness.list_plans()
    assert {job.job for job in shadow.plan.jobs if job.if_ != SHADOW_CONDITION} == {"test"}
    assert SHADOW_CONDITION not in {job.if_ for job in real.plan.jobs}


async def test_a_deployment_to_pages_stays(world: World) -> None:
    job = "{runs-on: nowhere, steps: [{uses: actions/deploy-pages@v4}]}"
    push_workflows(world, pages=f"on: push\npermissions: {{pages: write, id-token: write}}\njobs: {{a: {job}}}")
    obstacles = {item.file: item.obstacles for item in (await world.migrate("plan")).workflows}
    assert obstacles["pages.yml"] == ("it deploys to GitHub Pages",)


async def test_a_workflow_that_the_forge_has_not_registered_moves_and_returns(world: World) -> None:
    world.repo.unregistered.add(f"{WORKFLOWS_DIR}/notify.yml")
    assert get_modes(await world.migrate("move", "ci.yml")) == {"ci.yml": "moved", "notify.yml": "moved"}
    assert not world.warnings
    assert "has not registered notify.yml" in " ".join((await world.migrate("undo")).notes)
    assert not world.repo.disabled


async def test_a_required_deployment_keeps_its_workflow_on_the_forge(world: World) -> None:
    parameters = {"required_deployment_environments": ["Production"]}
    world.repo.rules = [{"type": "required_deployments", "parameters": parameters}]
    plan = await world.migrate("plan")
    assert "requires a deployment to Production" in get_obstacles(plan, "deploy.yml")
    assert not get_obstacles(plan, "ci.yml")


def test_an_unknown_rule_is_named() -> None:
    (warning,) = list_rule_warnings([OtherRule("deletion", ()), OtherRule("novel", ())])
    assert "unknown type `novel`" in warning


async def test_a_move_leaves_the_reserve_for_required_checks(world: World, monkeypatch) -> None:
    monkeypatch.setattr(handover, "REQUIRED_WRITES", HOUR_WRITES_MAX - 3)
    await world.migrate("move", "deploy.yml")
    with pytest.raises(TryLater, match="reserved for required checks"):
        await world.migrate("move", "ci.yml")
    assert world.repo.disabled == {f"{WORKFLOWS_DIR}/deploy.yml"}


async def test_the_plan_reads_classic_rules_and_those_of_the_organization(world: World) -> None:
    world.repo.required_deployments = ["production"]
    checks = [{"context": CHECK, "integration_id": ACTIONS_APP_ID}]
    parameters = {"required_status_checks": checks, "strict_required_status_checks_policy": False}
    source = {"ruleset_source_type": "Organization", "ruleset_source": "acme"}
    world.repo.rules = [{"type": "required_status_checks", "parameters": parameters, **source}]
    plan = await world.migrate("plan")
    assert "requires a deployment to production" in get_obstacles(plan, "deploy.yml")
    assert "the ruleset 7 of acme" in get_obstacles(plan, "ci.yml")


@pytest.mark.parametrize("is_lasting", [False, pytest.param(True, marks=pytest.mark.nightly)])
@pytest.mark.parametrize("first", range(5))  # all in one test would come near its timeout
async def test_no_failed_request_of_a_move_leaves_a_workflow_nowhere(
    world: World, monkeypatch, is_lasting, first
) -> None:
    """The request takes effect, but its answer is an error that is not retried. If that lasts, later ones have none."""
    monkeypatch.setattr("support.fake_forge.forge.WRITE_LIMITS", ())
    monkeypatch.setattr("coterie.forge.client.write_budget.WriteBudget.record", lambda *_, **__: None)
    await world.migrate("plan")
    [repository] = world.harness.replica.coterie.repositories
    handle = world.github.handle_request

    def fail(request):
        number = next(requests)
        reply = None if is_lasting and number > failing else handle(request)
        return reply if reply and number != failing else make_error_reply(400, "failed")

    for failing in count(first, 5):
        requests = count()
        world.github.handle_request = fail
        with suppress(UserError):
            await world.migrate("move", "ci.yml")
        world.github.handle_request = handle
        if is_lasting:
            await world.service.recover_all()
        modes = read_modes(world.harness.peer.node, repository.id)
        for path in (".github/workflows/ci.yml", ".github/workflows/notify.yml"):
            assert runs_here(modes, path) == (path in world.repo.disabled), failing
        await world.migrate("undo")
        assert not world.repo.disabled, failing
        assert world.repo.protection[0]["app_id"] == ACTIONS_APP_ID, failing
        if next(requests) <= failing:
            break
    assert failing > 20
