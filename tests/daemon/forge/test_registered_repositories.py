"""Tests for the repositories of workflows that were registered by hand."""

from collections.abc import AsyncGenerator
from pathlib import Path

import pytest

from coterie.cli.workflow.git_facts import read_git_facts
from coterie.cluster.requests import RegisterRequest, SubmitRequest, TriggerRequest
from coterie_protocols.workflow.authority.repository_scope import get_repository_scope
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.git_repository import WorkTree
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

FILE = f"{WORKFLOWS_DIR}/nightly.yml"
NIGHTLY = f"name: Nightly\non: {{workflow_dispatch: , schedule: [{{cron: '0 5 * * *'}}]}}\n{JOBS}"
SHOP = RunMetadata(sha="1" * 40, origin="forge.test/acme/shop", repository="acme/shop", default_branch="main")
SITE = RunMetadata(sha="1" * 40, folder="1", repository="site", root_commit="a" * 40)


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncGenerator[RepositoryHarness]:
    harness = RepositoryHarness(tmp_path)
    async with harness.start():
        yield harness


async def register(harness: RepositoryHarness, git: RunMetadata) -> str:
    return (await harness.registry.register(RegisterRequest(SubmitRequest(FILE, NIGHTLY, "", git=git)))).name


async def test_the_repository_is_listed_until_it_is_removed(harness: RepositoryHarness) -> None:
    await register(harness, SHOP)
    (view,) = harness.service.list_repositories()
    assert (view.repository, view.mode, view.default_branch) == (SHOP.origin, "registered", "main")
    assert (view.problems, await harness.service.find_access(view.id)) == ((), None)
    await harness.service.remove("acme/shop", is_local=False)
    assert (harness.service.list_repositories(), harness.list_registered()) == ((), {})


@pytest.mark.parametrize(
    ("first", "changes", "name"),
    [
        (SHOP, RunMetadata(origin="forge.test/acme/blog"), "Nightly (forge.test/acme/blog)"),
        (SITE, RunMetadata(folder="2", root_commit="b" * 40), "Nightly (site bbbbbbb)"),
        (SITE, RunMetadata(folder="2"), "Nightly"),  # a clone, or a moved directory
        (SITE, RunMetadata(root_commit="b" * 40), "Nightly"),  # rewritten history
        (RunMetadata(), SHOP, "Nightly"),
    ],
)
async def test_only_a_workflow_of_the_same_repository_is_replaced(
    harness: RepositoryHarness, first: RunMetadata, changes: RunMetadata, name: str
) -> None:
    names = [await register(harness, git) for git in (first, first | changes, first | changes)]
    assert names == ["Nightly", name, name]
    assert harness.list_registered().keys() == {"Nightly", name}


async def test_a_workflow_joins_its_repository_when_that_is_added_later(harness: RepositoryHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "app")
    work.commit({FILE: NIGHTLY})
    await register(harness, read_git_facts(work.directory))
    view = await harness.service.add(str(work.directory), "", "", None)
    assert view.problem.endswith("runs twice; to stop that: coterie workflow unregister Nightly")
    assert [item.mode for item in harness.service.list_repositories()] == ["added"]
    await harness.trigger(TriggerRequest("workflow_dispatch"))
    by_hand, polled = harness.list_plans()
    assert get_repository_scope(by_hand.git) == get_repository_scope(polled.git) == view.id
    assert not by_hand.git.provenance.is_fetched
    await harness.registry.unregister("Nightly")
    assert harness.service.list_repositories()[0].problems == ()


def test_a_committed_bare_repository_cannot_claim_an_origin(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.commit({"a": "1"})
    work.git("clone", "--quiet", "--bare", ".", "embedded")
    WorkTree(work.directory / "embedded").git("remote", "set-url", "origin", "https://forge.test/acme/shop")
    assert not read_git_facts(work.directory / "embedded").origin
