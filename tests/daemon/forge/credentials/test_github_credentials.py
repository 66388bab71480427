"""Tests GitHub Apps, expiring tokens and the bots of GitHub's own Actions, against the fake."""

import html
import json
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
import trio

from coterie.app.services import _read_app_key
from coterie.cli.forge.app import _create_app
from coterie.cluster.health_checks import HealthChecks
from coterie.cluster.repository_records import update_notes
from coterie.cluster.secrets.record_notes import RecordNotes
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.triggers.views import TriggerServices
from coterie.features.monitoring.alert_metrics import AlertMetrics
from coterie.features.runners.provider import RunnerProvider
from coterie.features.runners.scopes import RunnerConfig
from coterie.forge.client.api import GitHubApi, http_client
from coterie.forge.credentials.app_key import REFUSED_AGE_S_MAX
from coterie.forge.credentials.app_key_sharing import AppKeySharing, find_given_key
from coterie.forge.credentials.app_manifest import CreatedApp, ManifestFlow
from coterie.forge.credentials.tokens import build_token_url
from coterie.forge.hosts import parse_host
from coterie.forge.sync import listing
from coterie.forge.sync.outages import find_alerts, find_outages
from coterie.settings.settings import load_settings
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Note
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.notes import NAMES_TOPIC
from coterie_protocols.scheduling.repositories import build_topic
from coterie_protocols.workflow.secrets.sealed_secrets import parse_recipients_untrusted
from daemon.forge.sync.test_added_on_github import CI, github, harness, open_pull_request  # noqa: F401
from protocols.builders import EventBuilder
from protocols.builders import key as make_key
from support.fake_daemon import FakeDaemon
from support.fake_forge.apps import create_app
from support.fake_forge.forge import FakeForge
from support.git_repository import WorkTree
from support.peer_harness import PeerHarness
from support.repository_harness import JOBS, RepositoryHarness


@pytest.mark.slow
async def test_an_app_alone_is_enough_to_poll(tmp_path: Path, github: FakeForge) -> None:  # noqa: F811
    environment = {name: value for name, value in github.get_environment().items() if "TOKEN" not in name}
    member = RepositoryHarness(tmp_path, environment, app=create_app(github))
    async with member.start():
        await member.service.add(f"{github.url}/acme/app", "", "", None)
        open_pull_request(github, {"b": "1"})
        await member.poll()
        assert [plan.event for plan in member.list_plans()] == ["pull_request"]


@pytest.mark.slow
async def test_an_apps_refused_token_is_renewed_but_not_at_every_poll(tmp_path: Path, github: FakeForge) -> None:  # noqa: F811
    environment = {name: value for name, value in github.get_environment().items() if "TOKEN" not in name}
    now = github.clock()
    github.clock = lambda: now
    member = RepositoryHarness(tmp_path, environment, app=create_app(github))
    async with member.start():
        await member.service.add(f"{github.url}/acme/app", "", "", None)
        github.expiries = dict.fromkeys(github.tokens, datetime.fromtimestamp(0, UTC))  # as after a reinstallation
        for _ in range(2):
            await member.poll()
            [outage] = find_outages(member.peer.node).values()
            assert "check that the GitHub App is still installed" in outage
        github.clock = lambda: now + REFUSED_AGE_S_MAX + 1
        await member.poll()
        assert find_outages(member.peer.node) == {}


@pytest.mark.slow
async def test_a_replaced_token_ends_the_expiry_warning(tmp_path: Path, github: FakeForge) -> None:  # noqa: F811
    environment = github.get_environment()
    github.expiries["token"] = datetime.now(UTC) + timedelta(days=3)
    member = RepositoryHarness(tmp_path, environment)
    async with member.start():
        await member.service.add(f"{github.url}/acme/app", "", "", None)
        github.requests.clear()
        await member.auditor.audit_due()
        assert (len(find_alerts(member.peer.node)), github.requests) == (1, [])
        github.tokens = {"new"}
        member.service.clients.environment = environment | {"GH_ENTERPRISE_TOKEN": "new"}
        for _ in range(2):
            await member.poll()
        await member.auditor.audit_due()
        assert find_alerts(member.peer.node) == {}


async def test_a_private_repository_without_a_credential_names_the_app(tmp_path: Path, github: FakeForge) -> None:  # noqa: F811
    github.state.repos["acme/app"].private = True
    environment = {name: value for name, value in github.get_environment().items() if "TOKEN" not in name}
    member = RepositoryHarness(tmp_path, environment)
    async with member.start():
        with pytest.raises(UserError, match="not found") as raised:
            await member.service.add(f"{github.url}/acme/app", "", "", None)
    assert "coterie github app" in raised.value.hint


def test_no_app_is_created_if_the_settings_cannot_name_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = tmp_path / "etc" / "coterie.yaml"
    config.parent.mkdir()
    config.touch()
    monkeypatch.setenv("COTERIE_DATA_DIR", str(tmp_path))
    monkeypatch.setattr("os.access", lambda path, _: not Path(path).is_relative_to(config.parent))
    monkeypatch.setattr(ManifestFlow, "run", lambda *_: pytest.fail("an App was created"))
    with pytest.raises(UserError, match="cannot write"):
        _create_app(parse_host("http://127.0.0.1:1", {}), "acme", config, 0)


@pytest.mark.slow
async def test_a_new_token_ends_the_wait_for_a_rate_limit(tmp_path: Path, github: FakeForge) -> None:  # noqa: F811
    member, url, accessed = RepositoryHarness(tmp_path, github.get_environment()), f"{github.url}/acme/app", []
    member.service.added_poller.forge_interval_s = 0.05
    async with member.start(), trio.open_nursery() as nursery:
        await member.service.add(url, "", "", None)
        github.get_quota("token", "graphql").remaining = 0
        nursery.start_soon(member.service.added_poller.run)
        with trio.fail_after(120), member.peer.node.changes.watch() as changes:
            while not find_outages(member.peer.node):
                await changes.wait()
            github.tokens.add("new")
            member.service.commands.on_access = accessed.append
            await member.service.add(url, "", "new", None)
            open_pull_request(github, {"b": "1"})
            while not member.list_submits():
                await changes.wait()
        nursery.cancel_scope.cancel()
    assert [repository.full_name for repository in accessed] == ["acme/app"]


async def test_the_manifest_flow_accepts_only_its_own_redirect(github: FakeForge) -> None:  # noqa: F811
    async def browse(url: str) -> None:
        async with httpx.AsyncClient(trust_env=False, verify=False) as browser:
            action, manifest = re.findall(r'(?:action|value)="([^"]*)"', (await browser.get(url)).text)
            assert action.startswith(f"{github.url}/organizations/acme/settings/apps/new?state=")
            redirect = await browser.post(action, data={"manifest": html.unescape(manifest)})
            manifest = json.loads(html.unescape(manifest))
            assert manifest["callback_urls"] == ["https://ci/callback"]
            assert manifest["default_permissions"]["checks"] == "write"
            assert manifest["default_permissions"]["administration"] == "read"
            assert (await browser.get(f"{manifest['redirect_url']}?code=a&state=b")).status_code == 404
            answer = await browser.get(redirect.headers["location"])
            assert answer.headers["location"] == f"{github.url}/apps/coterie/installations/new"

    async with http_client() as http, trio.open_nursery() as nursery:
        api = GitHubApi(parse_host("", github.get_environment()), None, http)
        created = await ManifestFlow(api, "acme", False, "https://ci/callback").run(
            0, lambda url: nursery.start_soon(browse, url)
        )
    assert created.private_key == github.apps[created.id].export_key()
    assert (created.client_id, created.client_secret) == (f"Iv1.{created.id}", f"secret-{created.id}")


def test_an_app_for_signing_in_is_written_to_the_settings(cli, tmp_path: Path, monkeypatch) -> None:
    async def create(flow: ManifestFlow, *_) -> CreatedApp:
        assert flow.callback_url == "https://ci.example.org/sign-in/callback"
        return CreatedApp("7", "https://github.example/install", "key", "client", "secret")

    monkeypatch.setattr(ManifestFlow, "run", create)
    monkeypatch.setenv("COTERIE_DATA_DIR", str(tmp_path))
    config = tmp_path / "coterie.yaml"
    command = ("github", "app", "--sign-in", "--config", str(config))
    config.write_text("run_links: {url: https://ci.example.org/coterie}\n")
    assert "without a path" in cli(*command).err
    config.write_text("run_links: {url: https://CI.example.org}\n")
    assert (result := cli(*command)).code == 0, result.err
    sign_in = load_settings(config).run_links.sign_in
    assert (sign_in.client_id, sign_in.client_secret_file.read_text()) == ("client", "secret")
    assert sign_in.client_secret_file.stat().st_mode & 0o077 == 0


async def test_only_the_member_to_which_an_admin_gives_the_key_can_read_it(harness, github) -> None:  # noqa: F811
    app, key, me = create_app(github), harness.node.peer_harness.key, harness.replica.me
    keys, name = AppKeySharing(harness.peer.node, key, app), harness.replica.members.get_name(me)
    assert find_given_key(harness.peer.node, key, unix_ms) is None
    assert (await keys.give(name, is_given=True)).members == (name,)
    given = find_given_key(harness.peer.node, key, unix_ms)
    assert (given.id, given.export_key(), given.server_url) == (app.id, app.export_key(), github.url)
    with pytest.raises(UserError, match="which host"):
        await AppKeySharing(harness.peer.node, key, replace(app, server_url="")).give(name, is_given=True)
    [record] = RecordNotes(harness.replica, "shared/app-keys/").read_all().values()
    assert parse_recipients_untrusted(record.content) == {me}
    assert SharedStore(harness.replica, key).records.read_all() == {}  # jobs never see it
    with pytest.raises(UserError, match="has no GitHub App"):
        await AppKeySharing(harness.peer.node, key, None).give(name, is_given=True)
    with pytest.raises(UserError, match="not found"):
        await keys.give("nobody", is_given=True)
    assert (await keys.give(name, is_given=False)).members == ()
    assert find_given_key(harness.peer.node, key, unix_ms) is None


@pytest.mark.slow
async def test_the_key_goes_only_to_the_poller_that_the_admin_means(github) -> None:  # noqa: F811
    history, poller, observer = EventBuilder(), make_key(2).peer_id, make_key(3).peer_id
    history.join(2)
    history.join(3, "observe")
    history.write(3, Note(NAMES_TOPIC, {observer: poller[-8:]}))
    member = PeerHarness(history)
    async with member.start():
        keys = AppKeySharing(member.peer.node, member.key, create_app(github))
        with pytest.raises(UserError, match="2 machines"):
            await keys.give(poller[-8:], is_given=True)
        with pytest.raises(UserError, match="cannot poll"):
            await keys.give(observer, is_given=True)
        await keys.give(poller, is_given=True)
        with pytest.raises(UserError, match="knows of no key"):
            await keys.give(observer, is_given=False)
        await member.peer.remove(poller, None, "")
        await keys.give(poller, is_given=False)
    assert RecordNotes(member.replica, "shared/app-keys/").read_all() == {}


async def test_an_unusable_key_from_an_admin_does_not_stop_the_daemon(harness, github) -> None:  # noqa: F811
    await AppKeySharing(harness.peer.node, harness.node.peer_harness.key, create_app(github)).give(
        harness.replica.me, is_given=True
    )
    settings = SimpleNamespace(github=SimpleNamespace(app_key=None, report=True, job_tokens=True))
    assert _read_app_key(settings, harness.peer, harness.node.peer_harness.key) is not None
    assert _read_app_key(settings, harness.peer, make_key(9)) is None


@pytest.mark.slow
async def test_an_expiry_is_announced_and_then_is_an_outage(harness: RepositoryHarness, github: FakeForge) -> None:  # noqa: F811
    url = f"{github.url}/acme/app"
    github.expiries["token"] = datetime.now(UTC) + timedelta(days=8)
    assert not any("expires" in text for text in (await harness.service.add(url, "", "", None)).warnings)
    github.expiries["token"] -= timedelta(days=2)
    await harness.service.add(url, "", "", None)
    [alert] = find_alerts(harness.peer.node).values()
    assert f"expires on {github.expiries['token']:%Y-%m-%d}" in alert
    assert "/settings/personal-access-tokens/new?" in alert
    assert find_outages(harness.peer.node) == {}
    github.expiries["token"] -= timedelta(days=7)
    await harness.poll()
    [outage] = find_outages(harness.peer.node).values()
    assert "Bad credentials" in outage
    assert outage.endswith(build_token_url(github.url, "acme/app"))
    triggers = TriggerServices(None, None, harness.service, find_outages=partial(find_outages, harness.peer.node))
    checks = HealthChecks(FakeDaemon(), triggers=triggers).run_checks().checks
    assert [check.level for check in checks if outage in check.value] == ["fail"]
    metrics = AlertMetrics(harness.replica, harness.tmp_path, unix_ms, triggers.find_outages).collect()
    assert [item.samples[0].value for item in metrics if item.name == "coterie_repositories_failing"] == [1]
    github.tokens.add("new")
    await harness.service.add(url, "", "new", None)
    assert find_alerts(harness.peer.node) == {}


@pytest.mark.slow
async def test_members_with_different_apps_get_a_warning(harness: RepositoryHarness, github, monkeypatch) -> None:  # noqa: F811
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    [repository] = harness.replica.coterie.repositories
    topic, me = build_topic(repository.id, listing.WARNINGS), harness.replica.me
    monkeypatch.setattr(listing, "read_pollers", lambda *_: dict.fromkeys((me, "other"), "ready"))
    await update_notes(harness.peer.node, topic, {f"{listing.APP_PREFIX}other": "55"})
    warning, *others = harness.service.list_repositories()[0].warnings
    assert f"--give {harness.replica.members.get_name(me)}`" in warning
    await update_notes(harness.peer.node, topic, {listing.APP_PREFIX + me: "55"})
    assert harness.service.list_repositories()[0].warnings == tuple(others)


@pytest.mark.slow
async def test_pushes_of_githubs_own_jobs_start_nothing_and_hide_nothing(
    harness: RepositoryHarness,  # noqa: F811
    github: FakeForge,  # noqa: F811
) -> None:
    github.state.push("acme/app", {CI: f"on: push\n{JOBS}"})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    github.state.push("acme/app", {"a": "2"}, pusher="github-actions[bot]")
    await harness.poll()
    by_person = github.state.push("acme/app", {"a": "3"}, pusher="ada").commit
    github.state.push("acme/app", {"a": "4"}, pusher="github-actions[bot]")
    await harness.poll()
    [plan] = harness.list_plans()
    assert (plan.git.sha, plan.git.actor) == (by_person, "ada")
    assert plan.payload["head_commit"]["url"].endswith(f"/acme/app/commit/{by_person}")
    assert {"fork", "topics", "description"} & plan.payload["repository"].keys()
    assert "permissions" not in plan.payload["repository"]


@pytest.mark.slow
async def test_an_app_that_pushes_is_a_sender_of_the_type_bot(harness: RepositoryHarness, github) -> None:  # noqa: F811
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    github.state.push("acme/app", {CI: f"on: push\n{JOBS}"}, pusher="renovate[bot]")
    await harness.poll()
    [plan] = harness.list_plans()
    assert (plan.payload["sender"]["login"], plan.payload["sender"]["type"]) == ("renovate[bot]", "Bot")


@pytest.mark.slow
async def test_anonymous_polling_is_an_outage_until_there_is_a_token(tmp_path: Path, github, monkeypatch) -> None:  # noqa: F811
    environment = {name: value for name, value in github.get_environment().items() if "TOKEN" not in name}
    monkeypatch.setattr("coterie.forge.credentials.tokens.read_gh_token", lambda _: "")
    github.state.repos["acme/app"].private = False
    member = RepositoryHarness(tmp_path, environment)
    async with member.start():
        await member.service.add(f"{github.url}/acme/app", "", "", None)
        github.get_quota("").remaining = 0
        await member.poll()
        [outage] = find_outages(member.peer.node).values()
        assert "rate limit" in outage
        monkeypatch.setattr("coterie.forge.credentials.tokens.read_gh_token", lambda _: "token")
        monkeypatch.setattr("coterie.forge.client.clients.LOGIN_CHECK_S", 0.0)
        await member.poll()
        assert find_outages(member.peer.node) == {}


@pytest.mark.slow
async def test_githubs_merge_commit_counts_after_the_base_has_moved(
    harness: RepositoryHarness,  # noqa: F811
    github: FakeForge,  # noqa: F811
) -> None:
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    pull, repo = open_pull_request(github, {"b": "1\n2\n"}), github.state.repos["acme/app"]
    github.state.refresh_merge_ref(repo, pull)
    merge = WorkTree(github.state.git_root / "acme/app.git").git("rev-parse", "refs/pull/1/merge").strip()
    github.state.push("acme/app", {"a": "2\n"})
    await harness.poll()
    [plan] = harness.list_plans()
    counts = [plan.payload["pull_request"][key] for key in ("commits", "changed_files", "additions", "deletions")]
    assert (plan.git.sha, counts) == (merge, [1, 1, 2, 0])


@pytest.mark.slow
async def test_a_token_that_cannot_read_pull_requests_still_runs_pushes(harness: RepositoryHarness, github) -> None:  # noqa: F811
    github.permissions["token"] = {"metadata": "read", "contents": "read"}
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    github.state.push("acme/app", {CI: f"on: push\n{JOBS}"})
    await harness.poll()
    [plan] = harness.list_plans()
    assert (plan.event, "/compare/" in plan.payload["compare"]) == ("push", True)


async def test_an_app_alone_is_enough_for_runners(github) -> None:  # noqa: F811
    environment = {name: value for name, value in github.get_environment().items() if "TOKEN" not in name}
    provider = RunnerProvider(RunnerConfig("acme/app", "coterie", 1), None, "", "", environment, create_app(github))
    async with http_client() as http:
        assert (await provider.require_token(http)).value.startswith("ghs_")
