"""Polling continues despite slow queries, broken repositories, stacks and long lists of pull requests."""

import pytest

from coterie.forge.repositories import forge_queries
from coterie_protocols.dialects import DIALECTS
from daemon.forge.sync.test_added_on_github import CI, open_pull_request
from daemon.forge.sync.test_added_on_github import github as github
from daemon.forge.sync.test_added_on_github import harness as harness
from support.repository_harness import JOBS, WORKFLOWS_DIR

pytestmark = pytest.mark.slow


async def add_four(harness, github) -> None:
    for name in "abcd":
        github.state.push(f"acme/{name}", {CI: f"on: push\n{JOBS}"})
        await harness.service.add(f"{github.url}/acme/{name}", "", "", None)


async def test_a_slow_query_is_divided_and_not_repeated(harness, github) -> None:
    await add_four(harness, github)
    github.batch_max = 2
    commit = github.state.push("acme/a", {"a": "1"}).commit
    await harness.poll()
    assert [plan.git.sha for plan in harness.list_plans()] == [commit]
    github.requests.clear()
    await harness.poll()
    assert sum("graphql" in request.target for request in github.requests) == 2


async def test_a_broken_repository_stops_no_other(harness, github, monkeypatch) -> None:
    monkeypatch.setattr("coterie.forge.client.transport.RETRY_DELAY_S", 0.01)
    await add_four(harness, github)
    github.state.repos["acme/c"].fails = True
    commit = github.state.push("acme/a", {"a": "1"}).commit
    await harness.poll()
    assert [plan.git.sha for plan in harness.list_plans()] == [commit]
    assert [item.repository[-1] for item in harness.service.list_repositories() if item.problems] == ["c"]


async def test_pull_requests_beyond_the_limit_cost_no_request_each(harness, github, monkeypatch) -> None:
    monkeypatch.setattr(type(DIALECTS["github"]), "page_items", 2)
    monkeypatch.setattr(forge_queries, "OPEN_PULL_REQUESTS_MAX", 2)
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    for name in "bcd":
        open_pull_request(github, {name: "1"})
        await harness.poll()
    github.state.push("acme/app", {"a": "2"})
    github.requests.clear()
    await harness.poll()
    assert not [request.target for request in github.requests if "/pulls/" in request.target]
    assert len(harness.list_plans()) == 3


@pytest.mark.parametrize("joins_later", [False, True])
async def test_a_stacked_pull_request_runs_each_workflow_of_the_stacks_base_once(harness, github, joins_later) -> None:
    """Source: github/gh-stack, faq.md, and the REST schema `pull-request-stack`."""
    filtered = f"{WORKFLOWS_DIR}/trunk.yml"
    stacked = f"{WORKFLOWS_DIR}/stacked.yml"
    github.state.push("acme/app", {stacked: f"on: {{pull_request: {{types: [stacked]}}}}\n{JOBS}"})
    repo = github.state.push("acme/app", {filtered: f"on: {{pull_request: {{branches: [trunk]}}}}\n{JOBS}"})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    pull = open_pull_request(github, {"b": "1"})
    if joins_later:
        await harness.poll()
    pull["stack"] = {"id": 9, "number": 3, "size": 2, "position": 2, "base": {"ref": "trunk", "sha": repo.commit}}
    pull["updated_at"] = "2026-08-01T00:00:00Z"
    await harness.poll()
    assert sorted(plan.plan.file for plan in harness.list_plans()) == [CI, stacked, filtered]
