"""Tests for people's actions and comment commands, against the fake GitHub and with jobs that really run."""

from collections.abc import AsyncGenerator, Generator
from dataclasses import dataclass, replace
from pathlib import Path
from unittest.mock import AsyncMock

import httpx
import pytest
from pydantic_core import to_jsonable_python

from coterie.api.routing import Api
from coterie.cli.render.formatting import format_cancellation
from coterie.cli.render.run_list import describe_row
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.secrets.views import EnvironmentView
from coterie.cluster.triggers.launcher import WorkflowLauncher
from coterie.cluster.views import RunView
from coterie.features.people import comment_commands
from coterie.features.people.comment_commands import COMMANDS_PER_POLL_MAX, FLOOD_RESERVED_WRITES
from coterie.features.people.comments import AGE_MS_MAX
from coterie.features.people.settings import WebServerConfig
from coterie.features.people.web.assembly import build_web_server
from coterie.features.people.web.routes import Backend
from coterie.features.people.web.sessions import PersonSessions
from coterie.features.people.web.viewers import PermissionCache
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError
from coterie.forge.command_syntax import parse_command
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.clock.people import UNKNOWN_USER, Person
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.scheduling.repositories import build_topic
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.authority.environments import is_self_review
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.forge.sync.test_added_on_github import CI, open_pull_request, push, wait_until
from support.assembly import get_all_routes
from support.fake_forge.forge import FakeForge
from support.fake_forge.people import add_comment
from support.fake_forge.server import serve_forge
from support.fake_forge.state import Repo
from support.git_repository import WorkTree
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness
from support.service_harness import ServiceHarness

pytestmark = pytest.mark.slow

DEPLOY = f"{WORKFLOWS_DIR}/deploy.yml"
FILES = {
    CI: f"on: pull_request\n{JOBS}",
    DEPLOY: """
on: {push: {branches: [main]}, workflow_dispatch: null}
jobs:
  deploy:
    runs-on: ubuntu-latest
    environment: prod
    steps: [{run: 'echo "by ${{ github.actor }} and ${{ github.triggering_actor }}"'}]
""",
}
ACCOUNTS = {"ada": 1, "bob": 2, "cleo": 3, "reader": 4, "stranger": 5, "robot[bot]": 6}


@dataclass
class World:
    github: FakeForge
    harness: RepositoryHarness
    repo: Repo
    id: str

    def get_person(self, login: str) -> Person:
        return Person(self.github.url.removeprefix("http://"), str(ACCOUNTS[login]), login)

    def list_runs(self) -> list[RunView]:
        return [self.harness.node.service.run(run.id) for run in self.harness.replica.runs.all]

    async def comment(self, body: str, login: str = "bob", number: int = 1) -> str:
        """Write a comment and poll. Return the reactions to it, or the reason in the reply."""
        comment = add_comment(self.github, self.repo, number, login, body)
        await self.harness.poll()
        replies = [item["body"] for item in self.repo.issue_comments[comment["id"] :]]
        assert not any(map(parse_command, replies))
        return " ".join((*comment["reactions"], *(reply.partition("did nothing: ")[2] for reply in replies)))

    async def push_deployment(self, *approvers: str, pusher: str = "ada") -> str:
        """Require another person's approval, push, and return the run."""
        entries = await self.harness.people.resolve_approvers(approvers, "")
        self.harness.node.service.environments.set(EnvironmentView("prod", "", (), (), entries, None, True))
        self.github.state.push("acme/app", {"a": pusher}, pusher=pusher)
        await self.harness.poll()
        return self.list_runs()[-1].run


@pytest.fixture
def github(tmp_path: Path) -> Generator[FakeForge]:
    forge = FakeForge()
    forge.state.git_root, forge.state.accounts = tmp_path / "git", dict(ACCOUNTS)
    collaborators = dict.fromkeys(("ada", "bob", "cleo", "robot[bot]"), "write") | {"reader": "read"}
    forge.state.push("acme/app", FILES, private=True, collaborators=collaborators)
    forge.state.teams["acme/ops"] = {"ada": "active", "bob": "active", "reader": "active", "cleo": "pending"}
    with serve_forge(forge):
        yield forge
    assert forge.validation_errors == []


@pytest.fixture
async def world(tmp_path: Path, github: FakeForge, monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[World]:
    monkeypatch.setattr("coterie.forge.client.rate_limits.WRITE_INTERVAL_S", 0.0)
    node = ServiceHarness(tmp_path / "node", version=VERSION, runs_steps=True)
    monkeypatch.setattr(node.peer_harness.peer, "_wall_ms", unix_ms)
    harness = RepositoryHarness(tmp_path, github.get_environment(), node=node)
    async with harness.start():
        view = await harness.service.add(f"{github.url}/acme/app", "", "", None, comment_commands=True)
        yield World(github, harness, github.state.repos["acme/app"], view.id)


async def test_a_deployment_needs_a_listed_person_who_did_not_start_it(world: World) -> None:
    people, node = world.harness.people, world.harness.node
    ada, bob, cleo, reader, stranger = map(world.get_person, ("ada", "bob", "cleo", "reader", "stranger"))
    run = await world.push_deployment("@acme/ops")
    reason = "waiting for approval by @acme/ops (other than whoever started the run) for prod"
    assert node.service.run(run).jobs[0].reason == reason
    assert (await OverviewService(node.service).get_row(run)).requested_by == "ada"
    assert node.service.run(run).authority.endswith("requested by ada")
    for person, message in ((ada, "that they started"), (cleo, "not an approver"), (stranger, "run not found")):
        with pytest.raises(UserError, match=message):
            await people.decide(person, run)
    with pytest.raises(NotAllowed, match="only @acme/ops can approve"):
        await node.service.approve(run, None, False, "")
    decidable = [list((await people.list_decidable(person, run)).values()) for person in (ada, bob, cleo)]
    assert decidable == [[False], [True], []]
    await people.decide(bob, run, reject=True, comment="no")
    (job,) = node.service.run(run).jobs
    assert (job.reason, job.decided_by.login) == ("rejected by bob: no", "bob")

    rerun = await people.rerun(bob, run, failed=True)
    for person in (ada, bob):
        with pytest.raises(NotAllowed, match="that they started"):
            await people.decide(person, rerun)
    await people.decide(reader, rerun)
    view = await node.wait_for_status(rerun, "success")
    assert (view.person.login, view.person.vouched_by) == ("bob", world.harness.replica.me)
    assert (view.jobs[0].approval, view.jobs[0].decided_by.id) == ("reader approved", "4")
    assert view.authority.endswith("requested by ada, rerun by bob")
    assert b"by ada and bob" in await node.read_log(rerun, "deploy")
    by_member = await node.service.rerun(rerun, RerunRequest())
    assert by_member.person is None
    await people.decide(reader, by_member.run)
    await node.wait_for_status(by_member.run, "success")
    assert f"by ada and {world.harness.replica.me}".encode() in await node.read_log(by_member.run, "deploy")


@pytest.mark.parametrize("pusher", ["ada", UNKNOWN_USER])
async def test_the_jobs_machine_rejects_a_self_review_that_a_member_let_through(world: World, pusher: str) -> None:
    harness, run = world.harness, await world.push_deployment("@ada", pusher=pusher)
    await wait_until(
        harness, lambda: harness.replica.state.get_confirmation(harness.replica.runs.get(run)) == "confirmed"
    )
    await harness.peer.node.decide(run, "deploy (...)", False, "", world.get_person("ada"))
    assert "requires approval" in (await harness.node.wait_for_status(run, "failure")).jobs[0].reason


async def test_the_refusal_for_an_unknown_pusher_names_the_ways_out(world: World) -> None:
    people, node, bob = world.harness.people, world.harness.node, world.get_person("bob")
    run = await world.push_deployment("@bob", world.harness.replica.me, pusher=UNKNOWN_USER)
    assert any((await people.list_decidable(bob, run)).values()), "without the button, nobody would see the reason"
    with pytest.raises(NotAllowed, match="did not say who pushed") as refusal:
        await people.decide(bob, run)
    assert "dispatch the workflow" in refusal.value.hint
    assert f"run `coterie approve {run[:12]}` on a machine that is an approver" in refusal.value.hint
    await node.service.approve(run, None, False, "")
    await node.wait_for_status(run, "success")


def list_reviewers(world: World, plan: Submission) -> list[str]:
    return [login for login in ("ada", "bob", "cleo") if not is_self_review(world.get_person(login), (), plan)]


async def test_a_schedules_actor_is_the_pusher_even_after_the_forge_has_forgotten(world: World) -> None:
    harness, nightly = world.harness, {f"{WORKFLOWS_DIR}/nightly.yml": f"on: {{schedule: [cron: '0 3 * * *']}}\n{JOBS}"}

    async def start_schedule() -> Submission:
        await harness.poll()
        [item] = (item for item in harness.replica.coterie.registrations.values() if item.op.schedules)
        start = StartWorkflow(
            item.op, item.header.author, TriggerKey(item.op.name, "3"), "schedule", "0 3 * * *", "", None
        )
        op = WorkflowLauncher(harness.node.blobs, harness.node.peer_harness.key).prepare(start, harness.replica)
        return decode_submission_untrusted(harness.node.blobs.read_bytes(op.plan))

    world.github.state.push("acme/app", nightly, pusher="bob")
    plan = await start_schedule()
    assert (plan.git.actor, plan.git.actor_id, list_reviewers(world, plan)) == ("bob", "2", ["ada", "cleo"])
    world.repo.pushers.clear()
    harness.restart()
    assert (await start_schedule()).git.actor == "bob"
    world.github.state.push("acme/app", {"a": "2"}, pusher=UNKNOWN_USER)
    assert list_reviewers(world, await start_schedule()) == []


async def test_being_the_author_does_not_prove_who_caused_an_event(world: World) -> None:
    types = "opened, labeled, edited, closed, reopened, synchronize"
    text = f"on: {{pull_request: {{types: [{types}]}}, release: {{types: [published, edited]}}}}\n{JOBS}"
    world.github.state.push("acme/app", {CI: text, DEPLOY: f"on: workflow_dispatch\n{JOBS}"})
    pull = open_pull_request(world.github, {"b": "1"})
    author = world.github.description.fill_required("simple-user", {"login": "bob"})
    direct, draft = ({"id": id_, "tag_name": f"v{id_}", "author": author, "draft": id_ == 2} for id_ in (1, 2))
    for release in (direct, draft):
        push(world.github, f"refs/tags/{release['tag_name']}", {"b": "1"})
        world.repo.releases.append(release)
    await world.harness.poll()
    direct["name"], draft["draft"] = "renamed", False
    moved = {**pull["head"], "sha": push(world.github, "refs/pull/1/head", {"b": "2"})}  # its branch is not visible
    for change in ({"title": "new", "head": moved}, {"state": "closed"}, {"state": "open"}):
        pull.update(change)
        await world.harness.poll()
    reviewers = [
        (plan.event, plan.payload["action"], list_reviewers(world, plan)) for plan in world.harness.list_plans()
    ]
    assert sorted(reviewers) == [
        ("pull_request", "closed", []),
        ("pull_request", "edited", []),
        ("pull_request", "opened", []),
        ("pull_request", "reopened", []),
        ("pull_request", "synchronize", []),
        ("release", "edited", []),
        ("release", "published", []),
        ("release", "published", []),
    ]
    published = (plan for plan in world.harness.list_plans() if plan.payload["action"] == "published")
    assert {plan.payload["release"]["id"]: plan.git.actor for plan in published} == {1: "bob", 2: UNKNOWN_USER}


@pytest.mark.parametrize("fork", ["", "ada/app"])
@pytest.mark.parametrize(("pusher", "reviewers"), [("ada", ["bob", "cleo"]), ("bob", []), (UNKNOWN_USER, [])])
async def test_the_opener_of_a_pull_request_counts_only_if_they_pushed_its_head(
    world: World, fork: str, pusher: str, reviewers: list[str]
) -> None:
    head = open_pull_request(world.github, {"b": "1"}, fork)["head"]
    if fork:
        repo = world.github.state.push(fork, {"b": "1"}, branch="fix")
        WorkTree(world.github.state.git_root / "work").git("push", "--force", f"../{fork}.git", "HEAD:refs/heads/fix")
        repo.commit = head["sha"]
    else:
        repo, head["sha"] = world.repo, push(world.github, "refs/heads/fix", {"b": "1"})
    repo.pushers[head["sha"]] = pusher
    await world.harness.poll()
    if fork:
        await world.harness.people.decide(world.get_person("cleo"), world.list_runs()[-1].run)
        await world.harness.poll()
    plan = world.harness.list_plans()[-1]
    assert (plan.payload["action"], plan.git.actor, list_reviewers(world, plan)) == ("opened", "ada", reviewers)


async def test_a_name_that_an_older_poller_took_from_a_commit_is_no_account(world: World) -> None:
    await world.push_deployment("@bob")
    plan = world.harness.list_plans()[-1]
    assert list_reviewers(world, plan) == ["bob", "cleo"]
    assert list_reviewers(world, replace(plan, git=plan.git.with_actor("Ada L.", ""))) == []


async def test_only_writers_rerun_cancel_and_dispatch(world: World) -> None:
    people, service, bob = world.harness.people, world.harness.node.service, world.get_person("bob")
    await world.push_deployment("@bob")
    run = await people.dispatch(bob, world.id, DEPLOY, "", {})
    assert world.harness.list_plans()[-1].git.actor == service.run(run).person.login == "bob"
    pushed, dispatched = [await OverviewService(service).get_row(item.run) for item in world.list_runs()[-2:]]
    assert dispatched.title == pushed.title != ""
    for person, error in (
        (world.get_person("reader"), NotAllowed),
        (world.get_person("stranger"), NotFound),
        (replace(bob, id="77"), NotFound),  # the login has passed to someone else
        (replace(bob, host="other.test"), NotFound),
    ):
        for action in (people.cancel, people.rerun, lambda who, _: people.dispatch(who, world.id, DEPLOY, "", {})):
            with pytest.raises(error):
                await action(person, run)
    with pytest.raises(NotAllowed, match="that they started"):
        await people.decide(bob, run)
    with pytest.raises(UserError, match="workflow_dispatch"):
        await people.dispatch(bob, world.id, CI, "", {})
    await people.cancel(bob, run)
    view = service.run(run)
    document = {"cancelled_by": view.cancelled_by, "cancelled_by_person": {"login": view.cancelled_by_person.login}}
    assert format_cancellation({**document, "status": view.status}, {}).startswith("cancelled by bob")

    name = world.harness.replica.coterie.repositories.get(world.id).name
    request = SubmitRequest("ci.yml", f"on: push\n{JOBS}", "push", git=RunMetadata(origin=name), repositories=(name,))
    with pytest.raises(NotAllowed, match="repository's own commits"):
        await people.cancel(bob, (await service.submit(request)).run)
    for approver, message in (("@nobody", "no user nobody"), ("@acme/none", "no team"), ("@a b", "invalid approver")):
        with pytest.raises(UserError, match=message):
            await people.resolve_approvers([approver], name)


async def test_comments_cancel_and_rerun_once(world: World) -> None:
    open_pull_request(world.github, {"b": "1"})
    open_pull_request(world.github, {"b": "2"})
    assert await world.comment("/coterie rerun") == "the runs of the current commit had not finished."
    assert await world.comment("/coterie retry") == "the commands are `rerun`, `cancel` and `approve COMMIT`."
    assert await world.comment("/coterie cancel", "reader") == "-1"
    assert await world.comment(" /coterie cancel\r\n") == "+1"
    assert await world.comment("/coterie cancel") == "no run is in progress."
    assert await world.comment("/coterie rerun") == "+1"
    world.harness.restart()
    await world.harness.poll()
    assert [item["reactions"] for item in world.repo.issue_comments if item["reactions"]] == [["-1"], ["+1"], ["+1"]]
    first, other, rerun = world.list_runs()
    assert (first.cancelled_by_person.login, other.status) == ("bob", "queued")
    assert (rerun.rerun_of, rerun.person.login, rerun.status) == (first.run, "bob", "queued")


@pytest.mark.parametrize(("login", "number"), [("reader", 9), ("reader", 1), ("cleo", 1)])
async def test_a_flood_of_commands_does_not_delay_another_persons(world: World, login: str, number: int) -> None:
    open_pull_request(world.github, {"b": "1"})
    await world.harness.poll()
    for _ in range(3 * COMMANDS_PER_POLL_MAX):
        add_comment(world.github, world.repo, number, login, "/coterie retry")
    command = add_comment(world.github, world.repo, 1, "bob", "/coterie cancel")
    await world.harness.poll()
    assert command["reactions"] == ["+1"]


async def test_a_flood_leaves_writes_for_the_responses_to_others(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    open_pull_request(world.github, {"b": "1"})
    await world.harness.poll()
    monkeypatch.setattr(GitHubApi, "writes_left", FLOOD_RESERVED_WRITES)
    for _ in range(COMMANDS_PER_POLL_MAX + 1):
        add_comment(world.github, world.repo, 1, "reader", "/coterie cancel")
    assert await world.comment("/coterie cancel") == "+1"
    assert sum(len(item["reactions"]) for item in world.repo.issue_comments) == 1


async def test_a_failing_command_does_not_block_another_persons(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    fetch = comment_commands.fetch_pull_request

    async def fail_for_the_second(api: GitHubApi, name: str, number: int):
        if number == 2:
            raise ApiError("the diff is too large")
        return await fetch(api, name, number)

    monkeypatch.setattr(comment_commands, "fetch_pull_request", fail_for_the_second)
    open_pull_request(world.github, {"b": "1"})
    await world.harness.poll()
    add_comment(world.github, world.repo, 2, "reader", "/coterie cancel")
    assert await world.comment("/coterie cancel") == "+1"
    assert "too large" in str(world.harness.service.list_repositories()[0].problems)


async def test_a_flood_of_comments_is_read_once_and_its_commands_are_remembered(world: World) -> None:
    open_pull_request(world.github, {"b": "1"})
    await world.harness.peer.node.write_notes(build_topic(world.id), {"comment_commands": "1"})
    bodies = ["/coterie cancel"] * (COMMANDS_PER_POLL_MAX + 2) + ["hello"] * 200
    comments = [add_comment(world.github, world.repo, 1, "reader", body, age_s=600) for body in bodies]
    await world.harness.poll()
    world.github.requests.clear()
    comments[COMMANDS_PER_POLL_MAX]["updated_at"] = "2099-01-01T00:00:00Z"
    assert await world.comment("/coterie cancel") == "+1"
    assert sum("/issues/comments?" in request.target for request in world.github.requests) == 1
    assert [item["reactions"] for item in comments[COMMANDS_PER_POLL_MAX:][:2]] == [[], ["-1"]]


async def test_a_comment_reruns_the_failed_jobs_or_all_if_none_failed(world: World) -> None:
    node = world.harness.node
    good = "good: {runs-on: ubuntu-latest, steps: [{run: 'echo attempt $GITHUB_RUN_ATTEMPT'}]}"
    flaky = "flaky: {runs-on: ubuntu-latest, steps: [{run: 'test $GITHUB_RUN_ATTEMPT != 1'}]}"
    jobs = {CI: f"{good}, {flaky}", f"{WORKFLOWS_DIR}/lint.yml": good}
    open_pull_request(world.github, {path: f"on: pull_request\njobs: {{{text}}}" for path, text in jobs.items()})
    await world.harness.poll()
    lint, ci = sorted(world.list_runs(), key=lambda run: len(run.jobs))
    await node.wait_for_status(lint.run, "success")
    await node.wait_for_status(ci.run, "failure")

    assert await world.comment("/coterie rerun") == "+1"
    [second] = [run for run in world.list_runs() if run.rerun_of]
    assert second.rerun_of == ci.run
    await node.wait_for_status(second.run, "success")
    assert b"attempt 1" in await node.read_log(second.run, "good")

    assert await world.comment("/coterie rerun") == "+1"
    reruns = {run.rerun_of: run.run for run in world.list_runs() if run.rerun_of}
    assert reruns.keys() == {ci.run, second.run, lint.run}
    await node.wait_for_status(reruns[second.run], "success")
    assert b"attempt 3" in await node.read_log(reruns[second.run], "good")


async def test_edited_old_and_partial_comments_and_bots_do_nothing(world: World) -> None:
    open_pull_request(world.github, {"b": "1"})
    await world.harness.poll()
    cancel, repo, github = "/coterie cancel", world.repo, world.github
    add_comment(github, repo, 1, "bob", cancel, age_s=1800)  # before the commands were enabled
    assert await world.comment(cancel, number=9) == ""  # an issue
    await world.harness.peer.node.write_notes(build_topic(world.id), {"comment_commands": "1"})
    del repo.issue_comments[:]
    add_comment(github, repo, 1, "bob", cancel, age_s=AGE_MS_MAX // 1000 + 5)
    add_comment(github, repo, 1, "robot[bot]", cancel)
    add_comment(github, repo, 1, "bob", cancel)["updated_at"] = "2099-01-01T00:00:00Z"
    for body in (f"{cancel} please", f"> {cancel}", f"{cancel}\nthanks"):
        add_comment(github, repo, 1, "bob", body)
    assert await world.comment(cancel, "reader") == "-1"
    await world.harness.peer.node.write_notes(build_topic(world.id), {"comment_commands": "off"})
    assert await world.comment(cancel) == ""
    assert [run.status for run in world.list_runs()] == ["queued"]
    assert sum(request.method == "POST" and "/issues/" in request.target for request in github.requests) == 1


async def test_a_comment_approves_only_the_full_id_of_a_forks_current_head(world: World) -> None:
    world.github.state.push("bob/app", {"a": "1"})
    fork, own = open_pull_request(world.github, {"b": "1"}, fork="bob/app"), open_pull_request(world.github, {"b": "2"})
    await world.harness.poll()
    rows = [await OverviewService(world.harness.node.service).get_row(run.run) for run in world.list_runs()]
    assert {row.pull_request: row.head_branch for row in rows} == {1: "", 2: own["head"]["ref"]}
    reviewed, fork["head"]["sha"] = fork["head"]["sha"], push(world.github, "refs/pull/1/head", {"b": "3"})
    head = fork["head"]["sha"]
    for commit in (reviewed, head[:12], ""):
        assert "full ID" in await world.comment(f"/coterie approve {commit}")
    assert "from forks" in await world.comment(f"/coterie approve {own['head']['sha']}", number=2)
    assert await world.comment(f"/coterie approve {head}", "reader") == "-1"
    assert not any(plan.git.provenance.is_fork for plan in world.harness.list_plans())
    assert await world.comment(f"/coterie approve {head}") == "+1"
    await world.harness.poll()
    (plan,) = (plan for plan in world.harness.list_plans() if plan.git.provenance.is_fork)
    assert plan.payload["pull_request"]["head"]["sha"] == head
    assert "bob approved" in [job.approval for run in world.list_runs() for job in run.jobs]


async def test_only_a_signed_in_writer_approves_a_fork(world: World) -> None:
    harness, node, url = world.harness, world.harness.node, "https://ci.example.org"
    world.github.state.push("bob/app", {"a": "1"})
    open_pull_request(world.github, {"b": "1"}, fork="bob/app")
    await harness.poll()
    [request] = world.list_runs()
    assert "or a person with write access: coterie approve" in request.jobs[0].reason
    links = RunLinks(harness.peer.node, node.peer_harness.key, url)
    services = (node.service, OverviewService(node.service), links, harness.registry, harness.service, harness.people)
    config = WebServerConfig(url=url, sign_in={"forge": world.github.url, "client_id": "client"})
    app = build_web_server(config, Backend(harness.replica, *services, True)).build_app(
        Api(AsyncMock(), get_all_routes())
    )
    sessions = PersonSessions(harness.peer.node, links.key, url, world.get_person("ada").host, unix_ms)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url=url, trust_env=False) as browser:
        for login, status in (("stranger", 404), ("reader", 403), ("ada", 200)):
            headers = {"origin": url, "cookie": f"__Host-coterie-session={sessions.issue(world.get_person(login))}"}
            response = await browser.post(f"/v1/workflows/{request.run}/approval", json={}, headers=headers)
            assert response.status_code == status, response.text
            assert ("write access" in response.text) == (login == "reader")
            await harness.poll()
            assert any(plan.git.provenance.is_fork for plan in harness.list_plans()) == (login == "ada")
    assert node.service.run(request.run).jobs[0].approval == "ada approved"


@pytest.mark.parametrize("is_batched", [True, False])
async def test_an_idle_poll_costs_no_more_with_comment_commands(
    world: World, is_batched: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without GraphQL, as on Gitea, every poll lists the pull requests. The forge's clock is also far behind."""
    monkeypatch.setattr("coterie.forge.repositories.forge_queries.supports_batches", lambda api: is_batched)
    open_pull_request(world.github, {"b": "1"})
    world.github.clock = lambda: unix_ms() / 1000 - 1800
    await world.harness.peer.node.write_notes(build_topic(world.id), {"comment_commands": str(unix_ms() - 60_000)})
    assert await world.comment("/coterie cancel", "reader") == "-1"
    counts = []
    for option in ({}, {"comment_commands": "off"}):
        await world.harness.peer.node.write_notes(build_topic(world.id), option)
        for _ in range(3):
            world.github.requests.clear()
            await world.harness.poll()
        counts.append(len(world.github.requests))
    assert counts[0] == counts[1] == (1 if is_batched else 4)


async def test_lists_count_called_jobs_once_and_deployments_have_names(world: World) -> None:
    node, called = world.harness.node, f"{WORKFLOWS_DIR}/called.yml"
    job = "a: {name: Ship it, runs-on: ubuntu-latest, environment: prod, steps: [{run: 'true'}]}"
    files = {DEPLOY: f"on: push\njobs: {{call: {{uses: ./{called}}}}}", called: f"on: workflow_call\njobs: {{{job}}}"}
    world.github.state.push("acme/app", files)
    await world.harness.poll()
    view, overview = await node.wait_for_status(world.list_runs()[-1].run, "success"), OverviewService(node.service)
    row = to_jsonable_python(await overview.get_row(view.run))
    assert (describe_row(row).done, row["jobs"]) == ("1 job", {"success": 2})
    [environment] = (await overview.list_deployments(row["repository"])).environments
    assert (environment.current.job, environment.current.job_name) == ("call / a", "call / Ship it")


async def test_a_persons_permissions_take_a_few_requests_for_all_repositories(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.features.people.web.viewers.LOOKUP_S_MAX", 600.0)
    github, harness, roles = world.github, world.harness, ["write", "write", "write", "read", "read", "none", "none"]
    expected = {world.id: "write"}
    for number, role in enumerate(roles):
        github.state.push(f"acme/r{number}", {"a": "1"}, private=True).collaborators["bob"] = role
        expected[(await harness.service.add(f"{github.url}/acme/r{number}", "", "", None)).id] = role
    count, bob = len(github.requests), world.get_person("bob")
    viewer = await PermissionCache(harness.peer.node, harness.people).fetch_viewer(bob)
    assert viewer.readable == {id_ for id_, role in expected.items() if role != "none"}
    assert viewer.writable == {id_ for id_, role in expected.items() if role == "write"}
    assert sum(request.target.endswith("/permission") for request in github.requests[count:]) == len(set(roles))
    successor = replace(bob, id="999")  # the login has passed to someone else
    assert not (await PermissionCache(harness.peer.node, harness.people).fetch_viewer(successor)).readable
