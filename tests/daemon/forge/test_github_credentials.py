"""Tests GitHub Apps, expiring tokens and the bots of GitHub's own Actions, against the fake."""

import html
import json
import re
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import httpx
import trio
from cryptography.hazmat.primitives.asymmetric import rsa

from coterie.cluster.repository_records import update_notes
from coterie.cluster.triggers.views import TriggerServices
from coterie.forge.api import GitHubApi, http_client
from coterie.forge.app_key import AppKey
from coterie.forge.app_manifest import ManifestFlow
from coterie.forge.hosts import parse_host
from coterie.forge.sync import listing
from coterie.forge.sync.outages import find_alerts, find_outages
from coterie.forge.tokens import build_token_url
from coterie.monitoring.health_checks import HealthChecks
from coterie.monitoring.notifications.alerts import PERSIST_S_MIN, AlertTracker
from coterie.system.wall_clock import unix_ms
from coterie_protocols.scheduling.repositories import build_topic
from daemon.forge.test_added_on_github import CI, github, harness, open_pull_request  # noqa: F401
from support.fake_daemon import FakeDaemon
from support.fake_forge.forge import FakeForge, make_json_reply
from support.git_repository import WorkTree
from support.repository_harness import JOBS, RepositoryHarness


async def test_an_app_alone_is_enough_to_poll(tmp_path: Path, github: FakeForge) -> None:  # noqa: F811
    environment = {name: value for name, value in github.get_environment().items() if "TOKEN" not in name}
    member = RepositoryHarness(tmp_path, environment, app=AppKey("1", rsa.generate_private_key(65537, 1024), unix_ms))
    async with member.start():
        await member.service.add(f"{github.url}/acme/app", "", "", None)
        open_pull_request(github, {"b": "1"})
        await member.poll()
        assert [plan.event for plan in member.list_plans()] == ["pull_request"]


async def test_the_manifest_flow_accepts_only_its_own_redirect(github: FakeForge) -> None:  # noqa: F811
    app = {"id": 5, "pem": "the key", "html_url": f"{github.url}/apps/coterie"}
    github.routes["POST /app-manifests/{code}/conversions"] = lambda _: make_json_reply(app, 201)

    async def browse(url: str) -> None:
        async with httpx.AsyncClient(trust_env=False, verify=False) as browser:
            action, manifest = re.findall(r'(?:action|value)="([^"]*)"', (await browser.get(url)).text)
            assert action.startswith(f"{github.url}/organizations/acme/settings/apps/new?state=")
            manifest = json.loads(html.unescape(manifest))
            assert manifest["default_permissions"]["checks"] == "write"
            assert manifest["default_permissions"]["administration"] == "read"
            assert (await browser.get(f"{manifest['redirect_url']}?code=a&state=b")).status_code == 404
            answer = await browser.get(f"{manifest['redirect_url']}?code=a&{action.partition('?')[2]}")
            assert answer.headers["location"] == f"{app['html_url']}/installations/new"

    async with http_client() as http, trio.open_nursery() as nursery:
        api = GitHubApi(parse_host("", github.get_environment()), None, http)
        created = await ManifestFlow(api, "acme", False).run(0, lambda url: nursery.start_soon(browse, url))
    assert (created.id, created.private_key) == ("5", "the key")


async def test_an_expiry_is_announced_and_then_is_an_outage(harness: RepositoryHarness, github: FakeForge) -> None:  # noqa: F811
    url = f"{github.url}/acme/app"
    github.expiries["token"] = datetime.now(UTC) + timedelta(days=8)
    assert not any("expires" in text for text in (await harness.service.add(url, "", "", None)).warnings)
    github.expiries["token"] -= timedelta(days=2)
    await harness.service.add(url, "", "", None)
    [alert] = find_alerts(harness.peer).values()
    assert f"expires on {github.expiries['token']:%Y-%m-%d}" in alert
    assert "/settings/personal-access-tokens/new?" in alert
    assert find_outages(harness.peer) == {}
    github.expiries["token"] -= timedelta(days=7)
    await harness.poll()
    [outage] = find_outages(harness.peer).values()
    assert "Bad credentials" in outage
    assert outage.endswith(build_token_url(github.url, "acme/app"))
    triggers = TriggerServices(None, None, harness.service, find_outages=partial(find_outages, harness.peer))
    checks = HealthChecks(FakeDaemon(), triggers=triggers).run_checks().checks
    assert [check.level for check in checks if outage in check.value] == ["fail"]
    github.tokens.add("new")
    await harness.service.add(url, "", "new", None)
    assert find_alerts(harness.peer) == {}


async def test_members_with_different_apps_get_a_warning(harness: RepositoryHarness, github, monkeypatch) -> None:  # noqa: F811
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    [repository] = harness.replica.coterie.repositories
    topic, me = build_topic(repository.id, listing.WARNINGS), harness.replica.me
    monkeypatch.setattr(listing, "read_pollers", lambda *_: dict.fromkeys((me, "other"), "ready"))
    await update_notes(harness.peer, topic, {f"{listing.APP_PREFIX}other": "55"})
    warning, *others = harness.service.list_repositories()[0].warnings
    assert f"give its key to {harness.replica.members.get_name(me)}," in warning
    await update_notes(harness.peer, topic, {listing.APP_PREFIX + me: "55"})
    assert harness.service.list_repositories()[0].warnings == tuple(others)


def test_an_alert_is_sent_once_if_its_problem_lasts() -> None:
    problems = {("github.com/acme/app", "outage"): "401", ("github.com/other/app", "outage"): "500"}
    tracker = AlertTracker(lambda: problems, ("github.com/acme/*",))
    assert tracker.check({}, 0) == {}
    sent = tracker.check({}, PERSIST_S_MIN)
    assert list(sent.values()) == ["github.com/acme/app: 401"]
    assert (tracker.check(sent, 2 * PERSIST_S_MIN), tracker.list_ended(sent)) == ({}, [])
    problems.clear()
    assert (tracker.check(sent, 3 * PERSIST_S_MIN), tracker.list_ended([*sent, "since"])) == ({}, list(sent))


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
