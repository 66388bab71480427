"""Private actions and reusable workflows that their owner has shared."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from coterie.actions.runner.actions.action_errors import ActionNotFound
from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.contexts import build_job_context
from coterie.cluster.repository_records import save_repository
from coterie.forge.hosts import parse_host
from coterie.forge.shared_actions import SharingRepositories
from coterie_protocols.errors import NotAllowed
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.action_reference import read_reference
from support.fake_forge.forge import FakeForge, make_error_reply
from support.fake_forge.server import serve_forge
from support.fake_forge.state import ForgeState
from support.relay_harness import TOKEN, open_relayed_job
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

pytestmark = pytest.mark.slow

FILES = {"action.yml": "name: private", f"{WORKFLOWS_DIR}/build.yml": f"on: workflow_call\n{JOBS}"}
ACCESS = "GET /repos/{owner}/{repo}/actions/permissions/access"


@pytest.fixture
def github(tmp_path):
    forge = FakeForge()
    forge.state.git_root = tmp_path / "git"
    for name, level in (("acme/tools", "organization"), ("acme/vault", "none"), ("other/tools", "organization")):
        forge.state.push(name, FILES, private=True, access_level=level)
    with serve_forge(forge):
        yield forge


def open_job(directory, github, visibility="private", **options):
    host = parse_host(github.url, github.get_environment())
    url = f"{github.url}/acme/app"
    return open_relayed_job(directory, url, {}, host=host, credential="token", visibility=visibility, **options)


async def test_a_job_gets_only_what_is_shared_with_its_repository(tmp_path, github):
    sources, commit = ActionSources(url=github.url, cache=tmp_path / "cache"), github.state.repos["acme/tools"].commit

    async def can_use(job, uses):
        shared = replace(sources, find_shared=job.gateway.find_shared)
        try:
            return (await shared.download(read_reference(uses), job.directory, print) / "action.yml").exists()
        except ActionNotFound as error:
            assert "Unable to resolve action" in str(error)  # noqa: PT017
            return False

    async with open_job(tmp_path / "private", github) as job:
        names = ("acme/tools@main", f"acme/tools@{commit}", "acme/vault@main", "other/tools@main")
        assert [await can_use(job, name) for name in names] == [True, True, False, False]
        remote = await job.gateway.find_shared("acme/tools")
        git = f"git -c 'http.extraHeader=Authorization: Bearer {TOKEN}'"
        pushed = await job.run(f"{git} clone -q {remote.url} it; cd it; echo cloned; {git} push origin main:new")
        assert (pushed.returncode != 0, "cloned" in pushed.stdout, "contents: write" in pushed.stdout) == (True,) * 3
    for name, options in {"public": {"visibility": "public"}, "fork": {"reads_shared_actions": False}}.items():
        async with open_job(tmp_path / name, github, **options) as job:
            assert not await can_use(job, f"acme/tools@{commit}"), "although it is cached"


async def test_a_push_calls_a_shared_workflow_once_the_forge_has_answered(tmp_path, github):
    github.state.push("acme/app", {"README": ""}, private=True)
    harness = RepositoryHarness(tmp_path, github.get_environment())
    harness.registry.submitter.sources = ActionSources(url=github.url, cache=tmp_path / "cache")
    async with harness.start():
        await harness.service.add(f"{github.url}/acme/app", "", "", None)
        call = "on: push\njobs: {{a: {{uses: acme/{}/.github/workflows/build.yml@main}}}}"
        github.state.push("acme/app", {f"{WORKFLOWS_DIR}/{name}.yml": call.format(name) for name in ("tools", "vault")})
        route, github.routes[ACCESS] = github.routes[ACCESS], lambda _: make_error_reply(401, "Bad credentials")
        await harness.poll()
        assert not harness.list_plans()
        github.routes[ACCESS] = route
        await harness.poll()
    called = {
        plan.plan.file: [name for name in plan.files if name.startswith("acme/")] for plan in harness.list_plans()
    }
    assert list(called.values()) == [[f"acme/tools/{WORKFLOWS_DIR}/build.yml@main"], []]
    caller = harness.list_plans()[0]
    file = f"acme/tools/{WORKFLOWS_DIR}/build.yml@main"
    inner = replace(caller, plan=replace(caller.plan, file=file), git=caller.git | RunMetadata(workflow_ref="outer"))
    context = build_job_context(Mock(submission=inner), "success")
    assert (context["workflow_ref"], context["workflow_sha"]) == (file, github.state.repos["acme/tools"].commit)


async def test_on_an_enterprise_server_a_shared_workflow_wins_over_its_public_namesake(tmp_path, github):
    public, path = ForgeState(git_root=tmp_path / "public"), f"{WORKFLOWS_DIR}/build.yml"
    for name in ("acme/tools", "acme/open"):
        public.push(name, {path: f"# public\n{FILES[path]}"})
    github.state.push("acme/app", {"README": ""}, private=True)
    harness = RepositoryHarness(tmp_path, github.get_environment())
    harness.registry.submitter.sources = ActionSources(url=f"file://{public.git_root}", cache=tmp_path / "cache")
    async with harness.start():
        await harness.service.add(f"{github.url}/acme/app", "", "", None)
        jobs = ", ".join(f"{name}: {{uses: acme/{name}/{path}@main}}" for name in ("tools", "open"))
        github.state.push("acme/app", {f"{WORKFLOWS_DIR}/ci.yml": f"on: push\njobs: {{{jobs}}}"})
        await harness.poll()
    [plan] = harness.list_plans()
    assert ["# public" in plan.files[f"acme/{name}/{path}@main"] for name in ("tools", "open")] == [False, True]


@pytest.fixture
async def added(tmp_path, github):
    """A member that has added the private `acme/app`. GitHub's own setting does not share `acme/vault`."""
    github.state.push("acme/app", {"README": ""}, private=True)
    harness = RepositoryHarness(tmp_path, github.get_environment())
    harness.registry.submitter.sources = ActionSources(url=github.url, cache=tmp_path / "cache")
    async with harness.start():
        await harness.service.add(f"{github.url}/acme/app", "", "", None)
        yield harness


async def test_an_option_shares_workflows_until_it_is_turned_off(added, github):
    called = f"acme/vault/{WORKFLOWS_DIR}/build.yml@main"
    for number, (choice, is_shared) in enumerate(((None, False), (True, True), (None, True), (False, False))):
        view = await added.service.add(f"{github.url}/acme/vault", "", "", None, share_workflows=choice)
        workflow = f"# {number}\non: push\njobs: {{a: {{uses: {called}}}}}"
        github.state.push("acme/app", {f"{WORKFLOWS_DIR}/ci.yml": workflow})
        await added.poll()
        plan = added.list_plans()[number]
        assert (view.shares_workflows, called in plan.files) == (is_shared, is_shared)
        remedy = f"coterie repository add {github.url}/acme/vault --share-workflows"
        assert plan.files[plan.plan.file].count(remedy) == (not is_shared)


async def test_an_option_shares_actions_with_the_owners_private_repositories(tmp_path, added, github):
    await added.service.add(f"{github.url}/acme/vault", "", "", None, share_workflows=True)
    sharing = SharingRepositories(added.peer.node, added.service.find_access)
    # Short names refer to another server, on which someone else has the owner's name.
    ForgeState(git_root=tmp_path / "public").push("acme/vault", {"action.yml": "name: impostor"})
    sources = ActionSources(url=f"file://{tmp_path}/public", cache=tmp_path / "cache")
    run = RunMetadata(repository="acme/app", server_url=github.url)
    run = run.with_provenance(
        replace(next(iter(added.replica.coterie.repositories)), host_type="gitea").build_provenance()
    )
    url = read_reference(f"{github.url}/acme/vault@main")
    async with open_job(tmp_path / "private", github, sharing=sharing) as job:
        for action in (url, read_reference("acme/vault@main")):
            directory = await sources.with_shared(job.gateway.find_shared, run).download(action, job.directory, print)
            assert (directory / "action.yml").read_text() == "name: private"
    for name, options in {
        "public": {"visibility": "public"},
        "unknown": {"visibility": ""},
        "fork": {"reads_shared_actions": False},
        "other": {"full_name": "other/app"},
    }.items():
        async with open_job(tmp_path / name, github, sharing=sharing, **options) as job:
            with pytest.raises(ActionNotFound, match="Unable to resolve action"):
                await sources.with_shared(job.gateway.find_shared, run).download(url, job.directory, print)


async def test_a_record_alone_shares_nothing(added):
    node = added.peer.node
    (app,) = node.coterie.repositories
    vault = replace(app, id="forged", name=f"{app.hosted_owner}/vault", full_name="acme/vault")
    sharing = SharingRepositories(node, added.service.find_access)
    await save_repository(node, replace(vault, shared_with=vault.hosted_owner))
    with pytest.raises(NotAllowed, match="has no access to it; run `coterie repository add"):
        await sharing.find(vault.name)
    [warnings] = [view.warnings for view in added.service.list_repositories() if view.id == vault.id]
    assert "its workflows are unavailable to the repositories that" in warnings[0]
    await save_repository(node, replace(vault, shared_with="git.example.org/former-owner"))
    assert await sharing.find(vault.name) is None
