"""Tests for repositories on Forgejo, against the fake that validates the API, and for SSH URLs."""

from collections.abc import AsyncGenerator, Generator
from pathlib import Path

import httpx
import pytest

from coterie.forge.client.clients import ForgeClients
from coterie.forge.sync.added import AddedRepositories
from coterie.forge.sync.locations import locate
from coterie_protocols.errors import UserError
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

SSH = '#!/bin/sh\nfor command; do :; done\ncd "{root}" && exec sh -c "$command"\n'
"""A replacement for ssh that runs its last argument in a local directory."""


@pytest.fixture
def forgejo(tmp_path: Path) -> Generator[FakeForge]:
    forge = FakeForge("forgejo")
    forge.state.git_root = tmp_path / "git"
    with serve_forge(forge):
        yield forge


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncGenerator[RepositoryHarness]:
    harness = RepositoryHarness(tmp_path, {"FORGEJO_TOKEN": "token"})
    async with harness.start():
        yield harness


@pytest.mark.slow
async def test_a_pull_request_on_forgejo_runs_and_one_from_a_fork_waits(
    harness: RepositoryHarness, forgejo: FakeForge, tmp_path: Path
) -> None:
    repo = forgejo.state.push("acme/app", {".forgejo/workflows/ci.yml": f"on: pull_request\n{JOBS}"})
    forgejo.state.push("bob/app", {"a": "1"})
    assert (await harness.service.add(f"{forgejo.url}/acme/app", "", "", None)).host_type == "forgejo"
    WorkTree(tmp_path).git("clone", "--quiet", "git/acme/app.git", "work")
    work = WorkTree(tmp_path / "work")
    for number, fork in enumerate(("", "bob/app"), 1):
        head = {"ref": "fix", "sha": work.commit({"a": str(number)}), "repo": fork}
        work.git("push", "--quiet", "origin", f"HEAD:refs/pull/{number}/head")
        repo.pulls.append({"number": number, "state": "open", "head": head, "base": {"ref": "main"}})
    await harness.poll()
    own, approval = harness.list_plans()
    assert (own.plan.file, own.git.ref) == (".forgejo/workflows/ci.yml", "refs/pull/1/merge")
    assert (own.payload["action"], own.git.api_url) == ("opened", f"{forgejo.url}/api/v1")
    assert (approval.plan.file, approval.git.provenance.pull_request) == ("fork-approval", 2)


@pytest.mark.parametrize("url", ["git@forge.test:Acme/app.git", "ssh://git@forge.test:2222/Acme/app"])
async def test_an_ssh_url_leads_to_the_forge_of_the_same_name(url: str) -> None:
    responses = {
        "https://forge.test/api/v1/version": {"version": "1.25.5"},
        "https://forge.test/api/v1/repos/acme/app": {"id": 7, "full_name": "Acme/app", "private": True},
    }
    transport = httpx.MockTransport(lambda request: httpx.Response(200, json=responses[str(request.url)]))
    async with httpx.AsyncClient(transport=transport) as http:
        repository = (await locate(url, "", "token", "", ForgeClients({}, http))).repository
    assert (repository.host_type, repository.url) == ("gitea", "https://forge.test/Acme/app.git")


@pytest.mark.slow
async def test_a_server_without_a_forge_is_polled_over_ssh(
    harness: RepositoryHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("connection refused")

    (tmp_path / "ssh").write_text(SSH.format(root=tmp_path))
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("GIT_SSH_COMMAND", str(tmp_path / "ssh"))
    harness.service.clients.http = httpx.AsyncClient(transport=httpx.MockTransport(refuse))
    work = WorkTree.create(tmp_path / "team" / "app")
    with pytest.raises(UserError, match="team/missing"):
        await harness.service.add("git@server.test:team/missing", "", "", None)
    view = await harness.service.add("git@server.test:team/app", "", "", None)
    commit = work.commit({f"{WORKFLOWS_DIR}/ci.yml": f"on: push\n{JOBS}"})
    await harness.poll()
    assert (view.repository, view.host_type) == ("server.test/team/app", "git")
    assert [plan.git.sha for plan in harness.list_plans()] == [commit]


async def test_a_poll_in_progress_does_not_undo_a_change_of_options(
    harness: RepositoryHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.commit({"a": "1"})
    await harness.service.add(str(work.directory), "", "", True, "write")
    subscribe = AddedRepositories.subscribe

    async def restrict_meanwhile(*arguments):
        monkeypatch.setattr(AddedRepositories, "subscribe", subscribe)
        await harness.service.add(str(work.directory), "", "", False, "read")
        return await subscribe(*arguments)

    monkeypatch.setattr(AddedRepositories, "subscribe", restrict_meanwhile)
    await harness.poll()
    view = await harness.service.add(str(work.directory), "", "", None)
    assert view.default_permissions == "read"
