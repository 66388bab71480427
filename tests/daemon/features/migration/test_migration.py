"""Tests the move from the fake GitHub's own Actions to a coterie, and back."""

import html
import re
from collections.abc import AsyncGenerator, Generator
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest
import trio

from coterie.cli.forge.app import set_up_app
from coterie.cli.render.run_list import describe_row
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.repository_records import update_notes
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.features.migration import handover
from coterie.features.migration.service import MigrationService
from coterie.forge.credentials.app_key import read_app_key
from coterie.forge.credentials.tokens import build_token_url
from coterie.forge.reporting.commit_runs import find_commit
from coterie.forge.reporting.reports import SUMMARIZED_JOBS_MIN
from coterie.forge.reporting.wanted import compute_wanted
from coterie.forge.sync.outages import find_outages
from coterie.settings.settings import load_settings
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.scheduling.repositories import build_topic
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.authority.job_authority import SHADOW_CONDITION, get_planned_authority
from daemon.forge.sync.test_added_on_github import open_pull_request
from support.fake_forge.forge import FakeForge, make_error_reply
from support.fake_forge.rules import ACTIONS_APP_ID
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.oidc_harness import build_notes
from support.repository_harness import WORKFLOWS_DIR, RepositoryHarness
from support.service_harness import ServiceHarness

pytestmark = pytest.mark.slow

STEPS = "runs-on: nowhere, steps: [{run: make}]"
WORKFLOWS = {
    "ci.yml": f"""
name: CI
on: [push, pull_request]
jobs:
  test: {{name: Unit tests, strategy: {{matrix: {{python: ['3.12']}}}}, {STEPS}}}
  upload: {{env: {{KEY: '${{{{ secrets.COVERAGE }}}}'}}, {STEPS}}}
  last: {{needs: upload, if: always(), {STEPS}}}
""",
    "deploy.yml": f"""
on: {{push: {{branches: [main]}}, schedule: [{{cron: '0 5 * * *'}}]}}
jobs:
  deploy: {{environment: production, env: {{KEY: '${{{{ secrets.DEPLOY }}}}'}}, {STEPS}}}
""",
    "notify.yml": f"on: {{workflow_run: {{workflows: ['C*']}}}}\njobs: {{a: {{{STEPS}}}}}",
    "windows.yml": "name: Windows\non: push\njobs: {a: {runs-on: windows-latest, steps: [{run: make}]}}",
    "sign.yml": f"on: {{workflow_run: {{workflows: [Windows]}}}}\njobs: {{a: {{{STEPS}}}}}",
    "pypi.yml": "on: release\npermissions: {id-token: write}\n"
    "jobs: {a: {runs-on: nowhere, steps: [{run: uv publish}]}}",
    "triage.yml": f"on: issues\njobs: {{a: {{{STEPS}}}}}",
}
CHECK = "Unit tests (3.12)"
DISABLE = "PUT /repos/{owner}/{repo}/actions/workflows/{workflow_id}/disable"
ENABLE = DISABLE.replace("disable", "enable")


@dataclass
class World:
    github: FakeForge
    harness: RepositoryHarness
    service: MigrationService
    pushed: list[str] = field(default_factory=list)

    @property
    def repo(self):
        return self.github.state.repos["acme/app"]

    async def migrate(self, step: str, *files: str, is_dry_run: bool = False, **options):
        return await self.service.migrate(self.url, "", step, files, is_dry_run=is_dry_run, **options)

    @property
    def url(self) -> str:
        return f"{self.github.url}/acme/app"

    def push(self) -> str:
        self.pushed.append(self.github.state.push("acme/app", {"a": str(len(self.pushed))}).commit)
        self.repo.start_actions("push", self.pushed[-1], "ci.yml", "deploy.yml")
        return self.pushed[-1]

    def count_deployments(self) -> list[tuple[int, int]]:
        """Return how often the forge and the coterie have deployed each push."""
        theirs = [run["head_sha"] for run in self.repo.runs if run["path"].endswith("deploy.yml")]
        plans = (plan for plan in self.harness.list_plans() if plan.plan.file.endswith("deploy.yml"))
        ours = [plan.git.sha for plan in plans if not plan.git.is_shadow]
        return [(theirs.count(commit), ours.count(commit)) for commit in self.pushed]

    def list_writes(self) -> list[str]:
        return [item.target for item in self.github.requests if item.method != "GET" and "graphql" not in item.target]

    @property
    def warnings(self) -> str:
        return "\n".join(self.harness.service.list_repositories()[0].warnings)


@pytest.fixture
def github(tmp_path: Path) -> Generator[FakeForge]:
    forge = FakeForge()
    forge.state.git_root = tmp_path / "git"
    files = {f"{WORKFLOWS_DIR}/{name}": text for name, text in WORKFLOWS.items()}
    repo = forge.state.push("acme/app", files, private=True)
    repo.protection = [{"context": CHECK, "app_id": ACTIONS_APP_ID}, {"context": "coverage", "app_id": 9}]
    repo.variables = {"": {"REGION": "eu"}, "production": {"URL": "https://example.org"}}
    rules = [{"type": "required_reviewers"}, {"type": "branch_policy"}]
    policy = {"protected_branches": False, "custom_branch_policies": True}
    policies = [{"name": "main", "type": "branch"}, {"name": "v*", "type": "tag"}]
    repo.environments = [
        {"name": "production", "protection_rules": rules, "deployment_branch_policy": policy, "policies": policies}
    ]
    with serve_forge(forge):
        yield forge


@pytest.fixture
async def world(tmp_path: Path, github: FakeForge, monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[World]:
    monkeypatch.setattr("coterie.forge.client.rate_limits.WRITE_INTERVAL_S", 0.0)
    node = ServiceHarness(tmp_path / "node", slots=0, labels=("nowhere",), version=VERSION)
    harness = RepositoryHarness(tmp_path, github.get_environment(), node=node)
    store = SharedStore(harness.replica, harness.node.peer_harness.key)
    sharing = SharedValueService(harness.peer.node, store, harness.node.service.values, unix_ms)
    async with harness.start():
        yield World(github, harness, MigrationService(harness.service.commands, sharing, harness.auditor))


async def test_reviewers_are_imported_and_a_move_enables_comment_commands(world: World) -> None:
    repo, fill = world.github.state.repos["acme/app"], world.github.description.fill_required
    reviewers = [
        {"type": "User", "reviewer": fill("simple-user", {"login": "bob", "id": 2})},
        {"type": "Team", "reviewer": fill("team", {"slug": "ops"})},
    ]
    repo.environments[0]["protection_rules"][0] |= {"reviewers": reviewers, "prevent_self_review": True}
    plan = await world.migrate("plan")
    (rules,), host = world.service.sharing.list_environments(), world.github.url.removeprefix("http://")
    assert rules.approvers == (f"user:{host}/2/bob", f"team:{host}/acme/ops", world.harness.replica.me)
    assert rules.prevent_self_review
    assert any("this machine can approve its jobs, and so can @bob or @acme/ops" in note for note in plan.notes)
    assert not world.harness.service.list_repositories()[0].comment_commands
    await world.migrate("move", "ci.yml")
    assert world.harness.service.list_repositories()[0].comment_commands


async def test_a_cloud_login_can_move_once_there_is_a_signer(world: World) -> None:
    text = f"on: release\npermissions: {{id-token: write}}\njobs: {{a: {{{STEPS}}}}}"
    world.github.state.push("acme/app", {f"{WORKFLOWS_DIR}/cloud.yml": text})

    async def list_obstacles() -> list[str]:
        plan = await world.migrate("plan")
        return [reason for item in plan.workflows if item.file == "cloud.yml" for reason in item.remedies]

    assert ["coterie oidc --enable" in reason for reason in await list_obstacles()] == [True]
    note = build_notes(world.harness.replica.me)[-1]
    await world.harness.peer.node.write_notes(note.topic, note.entries)
    assert await list_obstacles() == []


async def test_the_plan_says_what_stays_and_imports_values_without_changing_the_forge(world: World) -> None:
    plan = await world.migrate("plan")
    assert {item.file: " ".join(item.obstacles) for item in plan.workflows if item.obstacles} == {
        "pypi.yml": "it needs the forge's OpenID Connect token, as for trusted publishing",
        "sign.yml": "`workflow_run` links it to windows.yml",
        "triage.yml": "these of its triggers are not served: issues",
        "windows.yml": "no machine has the label windows-latest",
    }
    assert [(item.name, item.environment) for item in plan.secrets] == [("COVERAGE", ""), ("DEPLOY", "production")]
    assert [(item.name, item.workflows) for item in plan.checks] == [(CHECK, ("ci.yml",)), ("coverage", ())]
    variables = world.service.sharing.list_values("variable")
    assert [(item.environment, item.name) for item in variables] == [("", "REGION"), ("production", "URL")]
    [rules] = world.service.sharing.list_environments()
    assert (rules.branches, rules.tags, rules.approvers) == (("main",), ("v*",), (world.harness.replica.me,))
    world.push()
    await world.harness.poll()
    assert (await world.migrate("move", is_dry_run=True)).changes == (
        f"let any source provide the check {CHECK!r} on main",
        *(f"disable {name}.yml on the forge" for name in ("ci", "deploy", "notify")),
    )
    assert (world.harness.list_plans(), world.harness.list_registered(), world.list_writes()) == ([], {}, [])
    with pytest.raises(UserError, match="has to stay"):
        await world.migrate("move", "windows.yml")


async def test_an_environment_whose_rules_are_hidden_keeps_its_workflow_on_the_forge(world: World) -> None:
    world.github.routes["GET /repos/{owner}/{repo}/environments"] = lambda _: make_error_reply(403, "no")
    assert "deploy.yml" not in (await world.migrate("plan")).chosen


async def test_shadow_runs_have_no_effects_and_are_compared(world: World) -> None:
    world.push()
    await world.migrate("shadow")
    commit = world.push()
    await world.harness.poll()
    plans, replica = world.harness.list_plans(), world.harness.replica
    assert len(plans) == 4
    assert {job.job for plan in plans for job in plan.plan.jobs if job.if_ != SHADOW_CONDITION} == {"test"}
    for authority in map(get_planned_authority, plans):
        assert (authority.token, authority.allows_secrets(""), "*" in authority.denied) == ("read", False, True)
        assert authority.cache_scopes[0].endswith(":trial")
    assert not any(find_commit(run, replica.runs, replica.coterie.repositories) for run in replica.runs.all)
    assert (world.harness.list_registered(), world.list_writes()) == ({}, [])
    row = await OverviewService(world.harness.node.service).get_row(next(iter(replica.runs.all)).id)
    assert (row.is_trial, describe_row(asdict(row)).kind) == (True, "shadow")
    comparisons = (await world.migrate("plan")).comparisons
    [newest] = [item for item in comparisons if (item.commit, item.file) == (commit, "ci.yml")]
    assert (newest.result, newest.forge_result, newest.forge_seconds) == ("queued", "success", 90)


async def test_no_push_is_deployed_twice_around_a_move_and_its_undo(world: World) -> None:
    await world.migrate("shadow")
    disable = world.github.routes[DISABLE]

    def push_around_the_change(call):
        if call.parameters["workflow_id"] != "deploy.yml":
            return disable(call)
        world.push()
        reply = disable(call)
        world.push()
        return reply

    world.github.routes[DISABLE] = push_around_the_change
    world.push()
    moved = await world.migrate("move")
    assert "refs/heads/main was pushed during the handover" in " ".join(moved.notes)
    assert len(world.harness.list_registered()) == 2
    assert world.warnings == ""
    world.push()
    await world.migrate("undo")
    world.push()
    await world.harness.poll()
    assert world.count_deployments() == [(1, 0), (1, 0), (0, 0), (0, 1), (1, 0)]
    assert (world.repo.disabled, world.harness.list_registered()) == (set(), {})
    assert world.repo.protection == [{"context": CHECK, "app_id": ACTIONS_APP_ID}, {"context": "coverage", "app_id": 9}]


async def test_a_moved_workflow_reports_the_required_name_and_blocks_no_pull_request(world: World) -> None:
    required = {"required_status_checks": [{"context": CHECK, "integration_id": ACTIONS_APP_ID}]}
    required["strict_required_status_checks_policy"] = False
    world.repo.protection, world.repo.rules = None, [{"type": "required_status_checks", "parameters": required}]
    green, _ = (open_pull_request(world.github, {name: "1"}) for name in "bc")
    world.repo.start_actions("pull_request", green["head"]["sha"], "ci.yml")
    world.repo.runs[-1] |= {"status": "queued", "conclusion": None}
    moved = await world.migrate("move", "ci.yml")
    assert moved.chosen == ("ci.yml", "notify.yml")
    assert world.repo.rules[0]["parameters"] == required | {"required_status_checks": [{"context": CHECK}]}
    replica = world.harness.replica
    [run] = [run for run in replica.runs.all if run.origin.event == "pull_request"]
    commit = find_commit(run, replica.runs, replica.coterie.repositories)
    reports = compute_wanted(commit, replica, world.harness.node.service).reports
    assert (run.origin.ref, {report.context for report in reports}) == ("refs/pull/2/merge", {CHECK, "upload", "last"})
    with pytest.raises(UserError, match="would run nowhere"):
        await world.harness.service.remove("acme/app", is_local=False)
    assert "has not run it for #2" in " ".join((await world.migrate("undo")).notes)
    world.repo.pulls[1]["state"] = "closed"
    await world.migrate("undo")
    assert world.repo.rules[0]["parameters"] == required


async def test_a_required_name_survives_when_a_moved_matrix_grows(world: World) -> None:
    await world.migrate("move", "ci.yml")
    versions = [f"3.{minor}" for minor in range(SUMMARIZED_JOBS_MIN)]
    grown = WORKFLOWS["ci.yml"].replace("['3.12']", str(versions))
    open_pull_request(world.github, {f"{WORKFLOWS_DIR}/ci.yml": grown})
    await world.harness.poll()
    replica = world.harness.replica
    [run] = [run for run in replica.runs.all if run.origin.event == "pull_request"]
    commit = find_commit(run, replica.runs, replica.coterie.repositories)
    names = {report.context for report in compute_wanted(commit, replica, world.harness.node.service).reports}
    assert names == {CHECK, "upload", "last", *(f"Unit tests ({version})" for version in versions)}


async def test_the_runs_of_all_moved_workflows_and_events_share_a_name(world: World) -> None:
    push_workflows(world, twin=f"on: push\njobs: {{a: {{name: '{CHECK}', {STEPS}}}}}")
    await world.migrate("move")
    head = open_pull_request(world.github, {"b": "1"})["head"]["sha"]
    WorkTree(world.github.state.git_root / "acme/app.git").git("branch", "fix", head)
    await world.harness.poll()
    replica = world.harness.replica
    commits = {find_commit(run, replica.runs, replica.coterie.repositories) for run in replica.runs.all} - {None}
    assert [commit.sha for commit in commits] == [head]
    wanted = compute_wanted(commits.pop(), replica, world.harness.node.service)
    assert (len(wanted.runs), [report.context for report in wanted.reports].count(CHECK)) == (3, 1)


async def test_an_interrupted_move_is_reported_and_can_be_finished(world: World) -> None:
    disable = world.github.routes[DISABLE]
    world.github.routes[DISABLE] = lambda call: make_error_reply(500, "no") if world.repo.disabled else disable(call)
    enable = world.github.routes[ENABLE]
    world.github.routes[ENABLE] = lambda _: make_error_reply(403, "no")
    with pytest.raises(UserError, match="500") as raised:
        await world.migrate("move")
    assert "may run nowhere" in raised.value.hint
    assert "a handover was interrupted" in world.warnings
    assert f"requires the check {CHECK!r}, but ci.yml is disabled" in world.warnings
    world.github.routes |= {DISABLE: disable, ENABLE: enable}
    assert (await world.migrate("move")).chosen == ("ci.yml", "deploy.yml", "notify.yml")
    await world.migrate("undo")
    assert (world.repo.disabled, world.warnings) == (set(), "")


async def test_a_move_that_an_outage_interrupts_is_reported_without_the_forge(world: World, monkeypatch) -> None:
    monkeypatch.setattr("coterie.forge.client.transport.RETRY_DELAY_S", 0.0)
    disable = world.github.routes[DISABLE]

    def disable_and_fail(call):
        reply, world.repo.fails = disable(call), True
        return reply

    world.github.routes[DISABLE] = disable_and_fail
    with pytest.raises(UserError, match="500"):
        await world.migrate("move")
    world.github.routes[DISABLE], world.repo.fails = disable, False
    world.harness.restart()
    await world.harness.poll()
    [outage] = find_outages(world.harness.peer.node).values()
    assert outage.startswith("a handover was interrupted")
    assert outage in world.warnings
    assert outage in (await world.migrate("plan")).notes
    await world.migrate("move")
    assert (find_outages(world.harness.peer.node), world.warnings) == ({}, "")


async def test_a_move_whose_first_change_is_refused_leaves_nothing_to_undo(world: World) -> None:
    world.repo.protection = None
    world.github.routes[DISABLE] = lambda _: make_error_reply(403, "no")
    with pytest.raises(UserError, match="403") as raised:
        await world.migrate("move")
    assert "nowhere" not in raised.value.hint
    assert (find_outages(world.harness.peer.node), world.warnings) == ({}, "")


async def test_the_plan_announces_an_expiry(world: World) -> None:
    world.github.expiries["token"] = datetime.now(UTC) + timedelta(days=3)
    assert "expires on" in " ".join((await world.migrate("plan")).notes)
    assert "expires on" in world.warnings


async def test_the_forge_stays_disabled_while_a_poller_may_not_know_of_the_undo(world: World, monkeypatch) -> None:
    await world.migrate("move")
    monkeypatch.setattr(handover, "ACKNOWLEDGE_S_MAX", 0)
    [repository] = world.harness.replica.coterie.repositories

    async def acknowledge_older_modes(node, repository_id):
        await update_notes(node, build_topic(repository_id, handover.ACKNOWLEDGED), {node.me: "older"})

    monkeypatch.setattr(handover, "acknowledge_modes", acknowledge_older_modes)
    with pytest.raises(TryLater, match="may still start them"):
        await world.migrate("undo")
    assert len(world.repo.disabled) == 3
    assert "a handover was interrupted" in world.warnings
    monkeypatch.undo()
    assert "may have run nowhere since the earlier attempt" in (await world.migrate("undo")).notes[0]
    assert (world.repo.disabled, world.harness.replica.coterie.repositories.get(repository.id)) == (set(), repository)


async def test_add_selects_workflows_and_warns_that_the_forge_runs_them_too(world: World) -> None:
    url, service = f"{world.github.url}/acme/app", world.harness.service
    with pytest.raises(UserError, match=r"no workflow c1\.yml"):
        await service.add(url, "", "", None, files=("c1.yml",))
    view = await service.add(url, "", "", None, files=(f"{WORKFLOWS_DIR}/ci.yml",))
    assert [warning.rpartition(": ")[2] for warning in view.warnings] == ["ci.yml"]
    world.push()
    await world.harness.poll()
    assert [plan.plan.name for plan in world.harness.list_plans()] == ["CI"]
    assert "deploy.yml" in (await service.add(url, "", "", None, files=("*",))).warnings[0]


async def test_the_token_of_the_prefilled_link_is_enough_unless_a_rule_must_change(world: World) -> None:
    link = build_token_url(world.github.url, "acme")
    world.github.permissions["token"] = dict(parse_qsl(urlsplit(link).query))
    assert "write access to Administration" in " ".join((await world.migrate("plan")).notes)
    with pytest.raises(UserError, match=r"(?i)administ"):
        await world.migrate("move")
    assert (world.warnings, (await world.migrate("undo")).chosen) == ("", ())
    world.push()
    await world.harness.poll()
    world.repo.protection = [{"context": CHECK, "app_id": None}]
    await world.migrate("move")
    world.push()
    await world.harness.poll()
    assert world.count_deployments() == [(1, 0), (0, 1)]


@pytest.mark.parametrize(("is_private", "is_bound"), [(False, True), (False, False), (True, True)])
async def test_an_app_from_the_migration_can_change_rules_only_if_one_is_known_to_need_it(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys, is_private: bool, is_bound: bool
) -> None:
    github, config, restarts = world.github, tmp_path / "coterie.yaml", []
    config.write_text(f"data_dir: {tmp_path}\n")
    environment = {name: text for name, text in github.get_environment().items() if "TOKEN" not in name}
    for name, value in {**environment, "DISPLAY": ":0", "COTERIE_DATA_DIR": str(tmp_path)}.items():
        monkeypatch.setenv(name, value)

    async def browse(url: str) -> None:
        async with httpx.AsyncClient(trust_env=False, verify=False, follow_redirects=True) as browser:
            action, manifest = re.findall(r'(?:action|value)="([^"]*)"', (await browser.get(url)).text)
            assert "/organizations/acme/" in action
            await browser.post(action, data={"manifest": html.unescape(manifest)})

    monkeypatch.setattr("webbrowser.open", lambda url: trio.lowlevel.spawn_system_task(browse, url))
    monkeypatch.setattr("coterie.cli.forge.app.get_client", Mock())
    monkeypatch.setattr("coterie.cli.admin.detach.restart_daemon", restarts.append)
    monkeypatch.setattr("coterie.forge.credentials.tokens.read_gh_token", lambda _: "")
    world.repo.has_app, world.repo.private = True, is_private
    if not is_bound:
        world.repo.protection[0]["app_id"] = None
    await trio.to_thread.run_sync(set_up_app, world.url, None, config)
    settings = load_settings(config).github
    assert (restarts, settings.app_host) == ([None], github.url)
    may_write = is_bound and not is_private
    assert github.app_permissions["administration"] == ("write" if may_write else "read")
    assert ("write access to Administration" in capsys.readouterr().err) == may_write
    if not is_bound:
        return

    world.harness.environment = environment
    world.harness.restart(app=read_app_key(settings.app_id, settings.app_key, unix_ms, settings.app_host))
    service = world.harness.service
    world.service = MigrationService(service.commands, world.service.sharing, world.harness.auditor)
    if not may_write:
        with pytest.raises(UserError, match="cannot change the source"):
            await world.migrate("move")
        github.app_permissions = {**github.app_permissions, "administration": "write"}
    for step, app_id in (("shadow", ACTIONS_APP_ID), ("move", 0), ("undo", ACTIONS_APP_ID)):
        await world.migrate(step)
        assert max(world.repo.protection[0]["app_id"] or 0, 0) == app_id


async def test_what_could_not_run_or_be_reported_stays(world: World) -> None:
    jobs = {
        "os": "runs-on: '${{ vars.REGION }}'",
        "big": "runs-on: [nowhere, big]",
        "fun": "runs-on: nowhere, name: \U0001f680",
    }
    files = {
        f"{WORKFLOWS_DIR}/{name}.yml": f"on: push\njobs: {{a: {{{job}, steps: [{{run: make}}]}}}}"
        for name, job in jobs.items()
    }
    world.github.state.push("acme/app", files, protection=[{"context": "\U0001f680", "app_id": None}])
    obstacles = {item.file: item.obstacles for item in (await world.migrate("plan")).workflows}
    assert [obstacles[f"{name}.yml"] for name in jobs] == [
        ("no machine has the label eu",),
        ("no machine has the label big",),
        ("it could not report the required check '\U0001f680'",),
    ]


async def test_nothing_moves_if_the_token_cannot_write_statuses(world: World) -> None:
    world.github.permissions["token"] = dict.fromkeys(
        ("actions", "administration", "contents", "pull_requests"), "write"
    )
    with pytest.raises(UserError, match="cannot write commit statuses") as raised:
        await world.migrate("move")
    assert (world.repo.disabled, world.warnings) == (set(), "")
    view = await world.harness.service.add(f"{world.github.url}/acme/app", "", "", None)
    assert "cannot write commit statuses" in view.warnings[-1]
    assert all("/settings/personal-access-tokens/new?" in text for text in (raised.value.hint, view.warnings[-1]))


async def test_later_changes_that_break_a_check_or_a_link_are_reported(world: World) -> None:
    world.repo.protection = [{"context": CHECK, "app_id": None}]
    await world.migrate("move")
    files = {"ci.yml": WORKFLOWS["ci.yml"].replace("Unit", "All"), "new.yml": WORKFLOWS["notify.yml"]}
    world.github.state.push("acme/app", {f"{WORKFLOWS_DIR}/{name}": text for name, text in files.items()})
    link, check = (await world.migrate("plan")).notes
    assert link.startswith("new.yml follows ci.yml, which runs on the other side")
    assert f"{CHECK!r}, but no workflow reports that name" in check


async def test_a_stored_token_and_the_listed_name_work_for_later_steps(world: World) -> None:
    del world.harness.environment["GH_ENTERPRISE_TOKEN"]
    world.harness.restart()
    service = replace(world.service, commands=world.harness.service.commands)
    plan = await service.migrate(f"{world.github.url}/acme/app", "token", "plan", (), is_dry_run=False)
    assert (await service.migrate(plan.repository, "", "plan", (), is_dry_run=False)).chosen == plan.chosen


def push_workflows(world: World, **texts: str) -> None:
    world.github.state.push("acme/app", {f"{WORKFLOWS_DIR}/{name}.yml": text for name, text in texts.items()})


async def test_a_check_whose_name_depends_on_outputs_is_unbound_or_reported(world: World) -> None:
    matrix = "strategy: {matrix: {k: '${{ fromJSON(needs.a.outputs.m) }}'}}"
    jobs = f"{{a: {{{STEPS}}}, b: {{needs: a, name: '${{{{ matrix.k }}}} tests', {matrix}, {STEPS}}}}}"
    push_workflows(world, dynamic=f"on: push\njobs: {jobs}")
    apps = {"Py tests": ACTIONS_APP_ID, "Other tests": 9, "Unknown": ACTIONS_APP_ID}
    world.repo.protection = [{"context": name, "app_id": app} for name, app in apps.items()]
    await world.migrate("move", "dynamic.yml")
    assert [rule["app_id"] in (None, -1) for rule in world.repo.protection] == [True, False, False]
    assert "'Unknown', but only from the forge's Actions" in world.warnings


async def test_workflows_that_could_start_each_other_for_ever_stay_together(world: World) -> None:
    template = "on: push\njobs: {a: {runs-on: %s, steps: [{run: git push, env: {T: '${{ %s }}'}}]}}"
    push_workflows(world, stamp=template % ("nowhere", "github.token"))
    await world.migrate("move", "stamp.yml")
    push_workflows(world, other=template % ("windows-latest", "secrets.PAT"))
    plan = await world.migrate("plan")
    assert "stamp.yml and other.yml both push" in " ".join(plan.notes)
    [stamp] = [item for item in plan.workflows if item.file == "stamp.yml"]
    assert stamp.obstacles == ("its pushes could start a loop with other.yml",)


async def test_a_workflow_that_needs_more_than_the_relay_allows_stays(world: World) -> None:
    template = "on: push\njobs: {a: {runs-on: nowhere, steps: [%s]}}"
    push_workflows(
        world,
        login=template % "{uses: docker/login-action@v3, with: {password: '${{ secrets.GITHUB_TOKEN }}'}}",
        merge=template % "{run: gh pr merge --auto, env: {GH_TOKEN: '${{ github.token }}'}}",
        own=template % "{run: gh pr merge --auto, env: {GH_TOKEN: '${{ secrets.PAT }}'}}",
    )
    assert {"login.yml", "merge.yml", "own.yml"}.intersection((await world.migrate("plan")).chosen) == {"own.yml"}


async def test_a_job_that_declares_write_access_may_push(world: World) -> None:
    job = "{runs-on: nowhere, permissions: {contents: write}, steps: [{run: git push}]}"
    push_workflows(world, stamp=f"on: push\njobs: {{a: {job}}}")
    view = await world.migrate("plan")
    assert "stamp.yml" in view.chosen
    assert "read-only" not in " ".join(view.notes)


async def test_the_default_permissions_move_with_the_workflows(world: World) -> None:
    push_workflows(world, stamp="on: push\njobs: {a: {runs-on: nowhere, steps: [{run: git push}]}}")
    assert "stamp.yml pushes, but its token would be read-only" in " ".join((await world.migrate("plan")).notes)
    world.repo.default_permissions = "write"
    assert "read-only" not in " ".join((await world.migrate("plan")).notes)
    disable, world.github.routes[DISABLE] = world.github.routes[DISABLE], lambda _: make_error_reply(403, "no")
    with pytest.raises(UserError, match="403"):
        await world.migrate("move", "stamp.yml")
    assert world.harness.service.list_repositories()[0].default_permissions == "read"
    world.github.routes[DISABLE] = disable
    assert (await world.migrate("move", "stamp.yml")).secrets == ()
    assert world.harness.service.list_repositories()[0].default_permissions == "write"
    await world.migrate("undo")
    assert world.harness.service.list_repositories()[0].default_permissions == "read"


async def test_a_migration_can_share_its_repository_with_the_servers(world: World) -> None:
    plan = await world.migrate("plan", is_shared=True)
    assert plan.notes[0].startswith("shared with the servers")
    await world.migrate("plan")
    [repository] = world.harness.service.list_repositories()
    assert repository.is_shared
    assert not list(world.harness.service.added.entries), "later steps use the shared token"


@pytest.mark.slow
async def test_a_wider_secret_does_not_stand_in_for_a_repositorys_override(world: World) -> None:
    world.github.state.organization_secrets = {"COVERAGE": "all", "DEPLOY": "all"}
    world.github.state.repository_secrets = {"acme/app": ["COVERAGE"]}
    for name in ("COVERAGE", "DEPLOY"):
        await world.service.sharing.set_value("secret", "", "", name, "the organization's")
    [missing] = (await world.migrate("plan")).secrets
    assert missing.name == "COVERAGE"
    assert missing.is_override
