"""What a real Gitea does in reaction to a job's writes, and what it tells only the owner of the credential."""

import json

import pytest
import trio

from coterie.cluster.repository_records import record_job_edit, record_job_push
from coterie.cluster.workflow_modes import write_modes
from coterie.forge.events import job_pushes
from coterie.forge.repositories import forge_queries
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.dialects import Gitea
from support.gitea import ADMIN, serve_gitea
from support.real_daemon import until
from support.relay_comparison import open_gitea_job
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

pytestmark = pytest.mark.needs_tool("gitea")

API = "/repos/acme/app"
WRITE = {"contents": "write", "pull-requests": "write"}
PRIVATE = ("email", "is_admin", "last_login", "login_name", "prohibit_login", "permissions", "internal_tracker")


@pytest.fixture(scope="module")
def server():
    with serve_gitea() as gitea:
        yield gitea


@pytest.fixture
def gitea(server):
    """The shared server. Each test creates the repository acme/app."""
    yield server
    server.request("DELETE", API)


async def test_side_effects_lookups_and_payloads(tmp_path, gitea):
    work = gitea.create_repository("app", tmp_path / "work")
    work.commit({f"{WORKFLOWS_DIR}/ci.yml": f"on: {{pull_request: , release: {{types: [published]}}}}\n{JOBS}"})
    work.git("branch", "release/1.x")
    work.git("checkout", "--quiet", "-b", "fix/a")
    work.commit({"a": "1"})
    work.git("push", "--quiet", "origin", "main", "release/1.x", "fix/a", "fix/a:copy")
    harness = RepositoryHarness(tmp_path, gitea.get_environment())
    async with harness.start():
        await harness.service.add(f"{gitea.url}/acme/app", "", "", None)
        pull = {"title": "Fix", "head": "fix/a", "base": "release/1.x", "assignees": [ADMIN]}
        gitea.request("POST", f"{API}/pulls", pull)
        for release in ({"tag_name": "v1"}, {"tag_name": "App/v2", "draft": True}):
            gitea.request("POST", f"{API}/releases", {**release, "target_commitish": "main"})
        await harness.poll()
    payloads = {plan.event: json.dumps(plan.payload) for plan in harness.list_plans()}
    assert payloads.keys() == {"pull_request", "release"}
    assert [key for key in PRIVATE for text in payloads.values() if f'"{key}"' in text] == []

    async with open_gitea_job(gitea, tmp_path, "acme/app", WRITE) as job:
        result = await job.run_in_checkout("git push origin HEAD:refs/tags/app/V2 || git push origin :refs/tags/v1")
        assert "would publish its draft release" in result.stdout
        assert "would turn its release into a draft" in result.stdout
        for path, status in (("release%2F1.x/fix/a", 200), ("release/1.x/fix%2Fa", 200), ("main/fix/a", 404)):
            assert (await job.call_api("GET", f"{API}/pulls/{path}")).status_code == status, path
        for method, path, fields in (("PATCH", "/1", {"base": "copy"}), ("POST", "", pull | {"base": "copy"})):
            assert "No commits between" in (await job.call_api(method, f"{API}/pulls{path}", fields)).text
        assert (await job.call_api("PATCH", f"{API}/pulls/1", {"base": "main"})).is_success

    work.git("push", "--quiet", "origin", "main:refs/tags/App/v2", ":refs/tags/v1")
    drafts = {item["tag_name"]: item["draft"] for item in gitea.request("GET", f"{API}/releases")}
    assert drafts == {"v1": True, "App/v2": False}, "without the relay, Gitea does both"


async def test_a_job_gains_nothing_from_a_draft_or_a_scheduled_merge(tmp_path, gitea, monkeypatch):
    work = gitea.create_repository("app", tmp_path / "work")
    work.commit({f"{WORKFLOWS_DIR}/ci.yml": f"on: {{release: {{types: [published]}}}}\n{JOBS}"})
    work.git("checkout", "--quiet", "-b", "fix")
    work.commit({"a": "1"})
    work.git("push", "--quiet", "origin", "main", "fix")
    harness = RepositoryHarness(tmp_path, gitea.get_environment())
    async with harness.start(), open_gitea_job(gitea, tmp_path, "acme/app", WRITE) as job:
        view = await harness.service.add(f"{gitea.url}/acme/app", "", "", None)
        await job.run_in_checkout("git push origin HEAD:refs/tags/v1 HEAD:refs/tags/v2")
        drafts = [{"tag_name": tag, "draft": True} for tag in ("v1", "v2")]
        ids = [(await job.call_api("POST", f"{API}/releases", draft)).json()["id"] for draft in drafts]
        for update in job.pushes:
            await record_job_push(harness.peer.node, view.id, update.ref, update.old or NULL_SHA, update.new)
        for key, text in job.edits.items():
            await record_job_edit(harness.peer.node, view.id, key, text)
        # Gitea treats this push as it does the job's, if that is still in its queue.
        work.git("push", "--quiet", "origin", "+fix:refs/tags/v1")
        assert not gitea.request("GET", f"{API}/releases/{ids[0]}")["draft"]
        monkeypatch.setattr(job_pushes, "OUTCOME_S_MAX", 0.0)
        await harness.poll()
        gitea.request("PATCH", f"{API}/releases/{ids[1]}", {"draft": False})
        await harness.poll()
        assert [plan.git.ref for plan in harness.list_plans()] == ["refs/tags/v2"]

        gitea.request("POST", f"{API}/branch_protections", {"rule_name": "main", "required_approvals": 1})
        number = gitea.open_pull_request("acme/app", "fix")
        file = {"branch": "fix", "content": "MQ==", "message": "b"}
        for _ in range(3):
            gitea.request("POST", f"{API}/issues/{number}/comments", {"body": "An earlier page"})
        monkeypatch.setattr(Gitea, "page_items", 2)
        until(lambda: gitea.request("GET", f"{API}/pulls/{number}")["mergeable"], bool, 30)
        gitea.request("POST", f"{API}/pulls/{number}/merge", {"Do": "merge", "merge_when_checks_succeed": True})
        assert "is set to merge automatically" in (await job.call_api("POST", f"{API}/contents/b", file)).text
        assert "cancel that first" in (await job.call_api("PATCH", f"{API}/pulls/{number}", {"base": "a"})).text
        gitea.request("DELETE", f"{API}/pulls/{number}/merge")
        assert (await job.call_api("POST", f"{API}/contents/b", file)).is_success


async def test_a_release_creates_only_the_tag_that_the_relay_checked(tmp_path, gitea):
    work = gitea.create_repository("app", tmp_path / "work")
    commit = work.commit({"a": "0"})
    work.git("push", "--quiet", "origin", "main")
    for tag in ("a", "b"):  # Gitea remembers these names
        draft = gitea.request("POST", f"{API}/releases", {"tag_name": tag, "draft": True})
        gitea.request("DELETE", f"{API}/releases/{draft['id']}")
    async with open_gitea_job(gitea, tmp_path, "acme/app", WRITE) as job:

        async def create(tag, **fields):
            fields |= {"tag_name": tag, "target_commitish": "main"}
            return await job.call_api("POST", f"{API}/releases", fields)

        assert (await job.run_in_checkout("git push origin HEAD:refs/tags/B")).returncode == 0
        for response in (await create("A"), await create("A", tag_message="Note"), await create("B")):
            assert not response.is_success
        assert gitea.request("GET", f"{API}/releases") == []
        response = await create("a", name="First", prerelease=True)
        expected = {"name": "First", "prerelease": True, "draft": False, "target_commitish": commit}
        assert response.status_code == 201
        assert expected.items() <= response.json().items()
        assert (await create("c", tag_message="Note")).status_code == 201
        path = f"{API}/releases/{(await create('d', draft=True)).json()['id']}"
        async with trio.open_nursery() as nursery:
            for fields in ({"draft": False}, {"tag_name": "e"}):
                nursery.start_soon(job.call_api, "PATCH", path, fields)
    tags = {tag["name"]: tag["message"] for tag in gitea.request("GET", f"{API}/tags")}
    assert {f"refs/tags/{tag}" for tag in tags} <= {push.ref for push in job.pushes}
    assert tags["c"] == "Note"


async def test_a_job_cannot_hide_a_scheduled_merge(tmp_path, gitea, monkeypatch):
    work = gitea.create_repository("app", tmp_path / "work")
    work.commit({"a": "0"})
    work.git("checkout", "--quiet", "-b", "fix")
    work.commit({"a": "1"})
    work.git("push", "--quiet", "origin", "main", "fix", "fix:other")
    gitea.request("POST", f"{API}/branch_protections", {"rule_name": "main", "required_approvals": 1})
    number = gitea.open_pull_request("acme/app", "fix")
    pull, issue = f"{API}/pulls/{number}", f"{API}/issues/{number}"
    gitea.request("POST", f"{pull}/reviews", {"event": "COMMENT", "comments": [{"path": "a", "body": "Hidden"}]})
    until(lambda: gitea.request("GET", pull)["mergeable"], bool, 30)
    gitea.request("POST", f"{pull}/merge", {"Do": "merge", "merge_when_checks_succeed": True})
    gitea.open_pull_request("acme/app", "other")
    monkeypatch.setattr(Gitea, "page_items", 1)
    monkeypatch.setattr(forge_queries, "OPEN_PULL_REQUESTS_MAX", 1)
    async with open_gitea_job(gitea, tmp_path, "acme/app", WRITE) as job:
        answers = [await job.call_api("POST", f"{API}/contents/b", {"branch": "fix", "content": "MQ=="})]
        assert (await job.call_api("PATCH", pull, {"state": "open", "title": "Still open"})).is_success
        for path in (pull, issue):
            assert (await job.call_api("PATCH", path, {"state": "closed"})).is_success
            answers.append(await job.call_api("PATCH", path, {"state": "open"}))
        assert ["is set to merge automatically" in answer.text for answer in answers] == [True] * 3
        gitea.request("DELETE", f"{pull}/merge")
        assert (await job.call_api("PATCH", pull, {"state": "open"})).json()["state"] == "open"


@pytest.mark.nightly
async def test_a_moved_workflow_still_runs_after_actions_is_turned_off(tmp_path):
    with serve_gitea(has_actions=True) as gitea:
        work = gitea.create_repository("app", tmp_path / "work")
        work.commit({f"{WORKFLOWS_DIR}/ci.yml": f"on: push\n{JOBS}"})
        work.git("push", "--quiet", "origin", "main")
        gitea.request("PUT", f"{API}/actions/workflows/ci.yml/disable")
        harness = RepositoryHarness(tmp_path, gitea.get_environment())
        async with harness.start():
            view = await harness.service.add(f"{gitea.url}/acme/app", "", "", None)
            await write_modes(harness.peer.node, view.id, {"ci.yml": "moved"})
            gitea.request("PATCH", API, {"has_actions": False})
            [listed] = gitea.request("GET", f"{API}/actions/workflows")["workflows"]
            assert listed["state"] == "active", "Gitea forgets which workflows were disabled"
            work.commit({"a": "1"})
            work.git("push", "--quiet", "origin", "main")
            await harness.poll()
        assert [plan.git.sha for plan in harness.list_plans()] == [work.git("rev-parse", "HEAD")]
