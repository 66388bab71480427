"""What Coterie assumes about GitHub. The same tests run against the fake and, on request, against GitHub itself:

    export SCRATCH_REPOSITORY=OWNER/NAME SCRATCH_TOKEN=$(gh auth token)
    .venv/bin/pytest tests/daemon/forge/test_github_assumptions.py

Use a private repository without branch rules, on a plan that has rulesets, and with a `.github/workflows/ci.yml`. The
tests add commit statuses, and briefly disable that workflow and protect the default branch.
"""

import os
import secrets
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from coterie.features.relay.protection import is_branch_protected
from coterie.forge.branch_rules import RequiredCheck, identify_sources
from coterie.forge.client.api import GitHubApi, http_client
from coterie.forge.client.responses import ApiError
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import parse_host
from coterie.forge.repositories.forge_actions import ForgeActions
from coterie.forge.repositories.forge_queries import fetch_status, fetch_statuses
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge


@dataclass
class Scratch:
    api: GitHubApi
    name: str
    branch: str = ""
    commit: str = ""

    async def get(self, path=""):
        return (await self.api.get(f"/repos/{self.name}{path}")).json()

    async def send(self, method, path, body=None):
        return await self.api.send(method, f"/repos/{self.name}{path}", body)


@pytest.fixture
async def scratch(tmp_path):
    with ExitStack() as stack:
        if name := os.environ.get("SCRATCH_REPOSITORY"):
            host, token = parse_host("github.com", {}), os.environ["SCRATCH_TOKEN"]
        else:
            github, name = stack.enter_context(serve_forge(FakeForge())), "acme/app"
            github.state.git_root = tmp_path
            repo = github.state.push(name, {".github/workflows/ci.yml": "on: push"}, private=True)
            repo.start_actions("push", repo.commit, "ci.yml", "ci.yml")
            host, token = parse_host(github.url, github.get_environment()), "token"
        async with http_client() as http:
            scratch = Scratch(GitHubApi(host, Token(token, "SCRATCH_TOKEN"), http), name)
            scratch.branch = (await scratch.get())["default_branch"]
            scratch.commit = (await scratch.get(f"/branches/{scratch.branch}"))["commit"]["sha"]
            yield scratch


async def test_the_polls_query_agrees_with_rest(scratch):
    status = await fetch_status(scratch.api, scratch.name)
    polled = (await fetch_statuses(scratch.api, {status.id: scratch.name}))[status.id]
    assert (polled.full_name, polled.default_branch, polled.is_private) == (status.full_name, scratch.branch, True)


async def test_a_private_repository_is_hidden_without_a_token(scratch):
    async with http_client() as http:
        assert await fetch_status(GitHubApi(scratch.api.host, None, http), scratch.name) is None


async def test_the_activity_names_who_pushed_the_head(scratch):
    response = await scratch.api.get(f"/repos/{scratch.name}/activity", {"ref": f"refs/heads/{scratch.branch}"})
    assert (response.json()[0]["after"], bool(response.json()[0]["actor"]["login"])) == (scratch.commit, True)


@pytest.mark.slow
async def test_statuses_are_listed_newest_first_and_reject_emoji(scratch):
    context = f"coterie-check-{secrets.token_hex(4)}"
    for state in ("pending", "success"):
        await scratch.send("POST", f"/statuses/{scratch.commit}", {"context": context, "state": state})
    listed = await scratch.get(f"/commits/{scratch.commit}/statuses")
    assert [status["state"] for status in listed if status["context"] == context] == ["success", "pending"]
    with pytest.raises(ApiError) as raised:
        await scratch.send("POST", f"/statuses/{scratch.commit}", {"state": "success", "description": "\U0001f680"})
    assert raised.value.status == 422


async def test_only_an_app_creates_check_runs(scratch):
    with pytest.raises(ApiError) as raised:
        await scratch.send("POST", "/check-runs", {"name": "coterie-check", "head_sha": scratch.commit})
    assert raised.value.status == 403


@pytest.mark.slow
async def test_a_workflow_is_disabled_and_enabled_by_its_file_name(scratch):
    states = []
    for step in ("disable", "enable"):
        await scratch.send("PUT", f"/actions/workflows/ci.yml/{step}")
        workflows = (await scratch.get("/actions/workflows"))["workflows"]
        states += [item["state"] for item in workflows if item["path"] == ".github/workflows/ci.yml"]
    assert states == ["disabled_manually", "active"]


async def test_the_actions_app_can_be_told_from_other_apps(scratch):
    [check] = await identify_sources(scratch.api, [RequiredCheck("a", (scratch.branch,), app_id=1)], "")
    assert check.source == "other"


async def test_the_first_listed_run_has_the_highest_number(scratch):
    actions = ForgeActions(scratch.api, scratch.name)
    runs = (await scratch.get("/actions/workflows/ci.yml/runs"))["workflow_runs"]
    assert await actions.fetch_last_number("ci.yml") == max((run["run_number"] for run in runs), default=0)
    assert not (await actions.fetch_states()).is_turned_off


@pytest.mark.slow
async def test_a_ruleset_is_told_apart_from_a_protection_rule(scratch):
    conditions = {"ref_name": {"include": ["~DEFAULT_BRANCH"], "exclude": []}}
    ruleset = {
        "name": "coterie-check",
        "enforcement": "active",
        "conditions": conditions,
        "rules": [{"type": "deletion"}],
    }
    created = (await scratch.send("POST", "/rulesets", ruleset)).json()
    try:
        assert await is_branch_protected(scratch.api, scratch.name, scratch.branch, {"deletion"})
        assert not await is_branch_protected(scratch.api, scratch.name, scratch.branch)
    finally:
        await scratch.send("DELETE", f"/rulesets/{created['id']}")


async def test_a_private_repository_says_whether_it_shares_its_actions(scratch):
    assert (await scratch.get("/actions/permissions/access"))["access_level"] in (
        "none",
        "user",
        "organization",
        "enterprise",
    )
