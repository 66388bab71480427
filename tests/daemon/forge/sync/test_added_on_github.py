"""Tests for repositories on GitHub, against the fake that validates requests and responses."""

import json
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from unittest.mock import AsyncMock, Mock, patch

import httpx
import pytest
import trio

from coterie.actions.runner.caches import get_cache_scopes
from coterie.cluster.repository_records import EDIT_PENDING, record_job_edit, save_repository
from coterie.cluster.requests import RerunRequest
from coterie.features.relay.api import edit_recording
from coterie.forge.client.api import GitHubApi
from coterie.forge.events import job_pushes, pull_requests
from coterie.forge.events.absences import ABSENT_ANSWERS_MIN
from coterie.forge.hosts import parse_host
from coterie.forge.reporting.commit_runs import find_commit
from coterie.forge.reporting.problems import publish_report_problems
from coterie.forge.reporting.wanted import compute_wanted
from coterie.forge.repositories import commit_workflows
from coterie.forge.repositories.forge_queries import RECENT_ITEMS
from coterie.forge.sync import added_poller
from coterie.forge.sync.mirrors import Mirrors
from coterie.forge.sync.outages import find_outages
from coterie.forge.sync.poller import DiscoveryRules
from coterie.source.git.git_command import GitFailed
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.errors import UserError
from coterie_protocols.policy import Policy
from coterie_protocols.results import PULL_REQUEST_CLOSED
from coterie_protocols.scheduling.authority.trust import get_declared_origin, get_planned_origin
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.sync.messages import VERSION
from support.fake_forge.forge import FakeForge
from support.fake_forge.rest import OWNER_ID
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.relay_harness import open_relayed_job
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness
from support.service_harness import ServiceHarness

pytestmark = pytest.mark.slow

CI = f"{WORKFLOWS_DIR}/ci.yml"
TRIGGERS = """
  pull_request: {types: [opened, synchronize, closed, enqueued]}
  pull_request_target:
  merge_group:
  release: {types: [published]}
  schedule: [{cron: '0 5 * * *'}]"""
WORKFLOW = f"# P2P: p2p-only\non: {TRIGGERS}\n{JOBS}"
LABEL = {"id": 1, "node_id": "L", "url": "https://forge.test", "description": "", "color": "ffffff", "default": False}
LABEL |= {"archived_at": None, "archived_by": None}


@pytest.fixture
def github(tmp_path: Path) -> Generator[FakeForge]:
    forge = FakeForge()
    forge.state.git_root = tmp_path / "git"
    forge.state.push("acme/app", {CI: WORKFLOW, "a": "1\n"}, private=True)
    with serve_forge(forge):
        yield forge
    assert forge.validation_errors == []


@pytest.fixture
async def harness(tmp_path: Path, github: FakeForge) -> AsyncGenerator[RepositoryHarness]:
    harness = RepositoryHarness(tmp_path, github.get_environment())
    async with harness.start():
        yield harness


def push(github: FakeForge, ref: str, files: dict[str, str]) -> str:
    """Push a child of the first commit to a ref of acme/app."""
    root = github.state.git_root
    work = WorkTree(root / "work")
    if not work.directory.exists():
        WorkTree(root).git("clone", "--quiet", "acme/app.git", "work")
    work.git("checkout", "--quiet", "--detach", "origin/main")
    commit = work.commit(files)
    work.git("push", "--quiet", "--force", "origin", f"HEAD:{ref}")
    github.state.repos["acme/app"].pushed_at += 1
    return commit


def open_pull_request(github: FakeForge, files: dict[str, str], fork: str = "") -> dict:
    repo = github.state.repos["acme/app"]
    number = len(repo.pulls) + 1
    head = {"ref": "fix", "sha": push(github, f"refs/pull/{number}/head", files), "repo": fork}
    repo.pulls.append({"number": number, "state": "open", "head": head, "base": {"ref": "main", "sha": repo.commit}})
    return repo.pulls[-1]


async def test_a_pull_request_runs_its_merge_commit_until_it_conflicts(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    view = await harness.service.add(f"{github.url}/acme/app", "", "", None)
    assert view.unserved_events == ("pull_request:enqueued", "pull_request_target")
    pull = open_pull_request(github, {"b": "1"})
    base = github.state.push("acme/app", {"a": "2\n"}).commit
    await harness.poll()
    (plan,) = harness.list_plans()
    mirror = WorkTree((await harness.service.find_access(view.id)).git_dir)
    assert mirror.git("rev-parse", f"{plan.git.sha}^@").split() == [base, pull["head"]["sha"]]
    assert (plan.payload["action"], plan.git.ref, plan.git.head_ref) == ("opened", "refs/pull/1/merge", "fix")
    pull["head"]["sha"] = push(github, "refs/pull/1/head", {"a": "3\n"})
    await harness.poll()
    assert harness.service.list_repositories()[0].problems == ("pull request #1 does not run: it has merge conflicts",)
    pull |= {"state": "closed", "merged_at": "2026-01-01T00:00:00Z", "merge_commit_sha": base, "merged_by": "bob"}
    await harness.poll()
    _, closed = harness.list_plans()
    assert (closed.payload["action"], closed.payload["pull_request"]["merged"]) == ("closed", True)
    assert (closed.git.ref, closed.git.sha, closed.git.actor) == ("refs/heads/main", base, "bob")


async def test_a_fork_waits_for_approval_and_pull_request_target_is_opt_in(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    github.state.push("bob/app", {"a": "1"})
    await harness.service.add(f"{github.url}/acme/app", "", "", True)
    open_pull_request(github, {CI: f"on: pull_request\n{JOBS}"}, fork="bob/app")
    await harness.poll()
    await harness.poll()
    (request,) = harness.replica.runs.all
    assert f"coterie approve {request.id}" in harness.service.list_repositories()[0].problem
    await harness.peer.node.decide(request.id, next(iter(request.specs)), True, "")
    await harness.poll()
    assert (len(harness.list_plans()), harness.service.list_repositories()[0].problems) == (1, ())
    open_pull_request(github, {CI: f"on: issues\n{JOBS}"})
    await harness.poll()
    _, target = harness.list_plans()
    assert (target.event, target.git.sha) == ("pull_request_target", github.state.repos["acme/app"].commit)
    assert get_cache_scopes(target)[0].endswith("@refs/heads/main:pull/2")


async def test_a_ref_that_can_receive_the_head_of_a_pull_request_starts_nothing(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    view = await harness.service.add(f"{github.url}/acme/app", "", "", None)
    files = {CI: f"on: [push, create, pull_request, workflow_dispatch]\n{JOBS}"}
    branch, tag, ordinary = "refs/pull/7/head", "refs/pull/8/head", "refs/heads/x/refs/pull/7/head"
    commit = push(github, f"refs/heads/{branch}", files)
    for ref in (f"refs/tags/{tag}", ordinary):
        push(github, ref, files)
    open_pull_request(github, {"b": "1"})["base"] = {"ref": branch, "sha": commit}
    await harness.poll()
    assert {plan.git.ref for plan in harness.list_plans()} == {ordinary}
    for name in (branch, tag):
        with pytest.raises(UserError, match="a fork's unapproved commit"):
            await harness.service.dispatcher.dispatch(view.id, CI, name, {})


async def test_the_request_to_approve_a_fork_needs_no_machine_for_untrusted_code(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    github.state.push("bob/app", {"a": "1"})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    first = open_pull_request(github, {"b": "1"}, fork="bob/app")
    open_pull_request(github, {"b": "2"}, fork="bob/app")["head"]["ref"] = "dependabot/pip/trio"
    await harness.poll()
    first["head"]["sha"] = push(github, "refs/pull/1/head", {"b": "3"})
    await harness.poll()
    ops, plans = harness.list_submits(), harness.list_plans()
    assert [(get_declared_origin(op.facts), op.source) for op in ops] == [("", None)] * 3
    assert [(get_planned_origin(plan), list(plan.files)) for plan in plans] == [("", ["fork-approval"])] * 3
    groups = {(plan.git.provenance.pull_request, op.group.name) for op, plan in zip(ops, plans, strict=True)}
    assert len(groups) == len({name for _, name in groups}) == 2


async def wait_until(harness: RepositoryHarness, condition: Callable[[], object]) -> None:
    with harness.peer.node.changes.watch() as changes:
        while not condition():
            await changes.wait()


def list_wanted_states(harness: RepositoryHarness, request: Run) -> list[str]:
    """Return the statuses that the requests for the commit of `request` should have on the forge."""
    commit = find_commit(request, harness.replica.runs, harness.replica.coterie.repositories)
    assert commit is not None
    return [report.state for report in compute_wanted(commit, harness.replica, harness.node.service).reports]


async def approve(harness: RepositoryHarness, request: Run) -> None:
    await harness.peer.node.decide(request.id, next(iter(request.specs)), False, "")
    await wait_until(harness, lambda: harness.replica.runs.get_approval(request, "approve"))


@pytest.fixture
async def approver(tmp_path: Path, github: FakeForge) -> AsyncGenerator[RepositoryHarness]:
    """A member without slots, on which the job of an approved request stays queued."""
    node = ServiceHarness(tmp_path / "node", slots=0, version=VERSION, runs_steps=True)
    harness = RepositoryHarness(tmp_path, github.get_environment(), node=node)
    github.state.push("bob/app", {"a": "1"})
    async with harness.start():
        await harness.service.add(f"{github.url}/acme/app", "", "", None)
        yield harness


@pytest.mark.parametrize(("is_approved", "state"), [(True, "success"), (False, "pending")])
async def test_a_restored_commit_of_a_fork_does_not_keep_the_status_of_its_cancelled_request(
    approver: RepositoryHarness, github: FakeForge, is_approved: bool, state: str
) -> None:
    pull, runs = open_pull_request(github, {"b": "1"}, fork="bob/app"), approver.replica.runs
    await approver.poll()
    (request,), first = runs.all, pull["head"]["sha"]
    if is_approved:
        await approve(approver, request)
    pull["head"]["sha"] = push(github, "refs/pull/1/head", {"b": "2"})
    await approver.poll()
    await wait_until(approver, lambda: runs.has_ended(request))
    assert (runs.get_status(request), list_wanted_states(approver, request)) == (
        "cancelled",
        ["success" if is_approved else "error"],
    )
    WorkTree(github.state.git_root / "work").git("push", "-qf", "origin", f"{first}:refs/pull/1/head")
    pull["head"]["sha"] = first
    github.state.repos["acme/app"].pushed_at += 1
    approver.node.peer_harness.wall_ms -= 1000  # as on a second poller whose system time is behind
    await approver.poll()
    assert sum(plan.plan.file != "fork-approval" for plan in approver.list_plans()) == is_approved
    assert list_wanted_states(approver, request) == [state]


@pytest.mark.parametrize("is_rejected", [True, False])
async def test_a_run_of_a_rejected_commit_cannot_be_rerun(
    approver: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch, is_rejected: bool
) -> None:
    open_pull_request(github, {CI: f"on: pull_request\n{JOBS}"}, fork="bob/app")
    await approver.poll()
    (request,), service = approver.replica.runs.all, approver.node.service
    if is_rejected:
        await approver.peer.node.decide(request.id, next(iter(request.specs)), True, "")
        await wait_until(approver, lambda: approver.replica.runs.has_ended(request))
        # As on a member that was cut off and had approved the commit itself.
        monkeypatch.setattr(pull_requests, "request_approval", AsyncMock(return_value=("approved", request)))
    else:
        await approve(approver, request)
    await approver.poll()
    _, run = approver.replica.runs.all
    await service.cancel(run.id, "")
    assert [service.run(item.id).can_rerun for item in (request, run)] == [False, not is_rejected]
    with pytest.raises(UserError, match="was rejected") if is_rejected else nullcontext():
        await service.rerun(run.id, RerunRequest())
    assert len(approver.replica.runs.all) == (2 if is_rejected else 3)


@pytest.mark.parametrize("is_merged", [True, False])
@pytest.mark.parametrize(
    "change", [{"state": "closed"}, {"labels": [LABEL | {"name": "bug"}]}], ids=["closed", "labeled"]
)
async def test_only_a_merge_lifts_the_rejection_of_a_pull_request_target_run(
    approver: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch, change: dict, is_merged: bool
) -> None:
    workflow = f"on: {{pull_request_target: {{types: [opened, labeled, closed]}}}}\n{JOBS}"
    base = github.state.push("acme/app", {CI: workflow}).commit
    await approver.service.add(f"{github.url}/acme/app", "", "", True)
    pull = open_pull_request(github, {"b": "1"}, fork="bob/app")
    await approver.poll()
    (request,), service = approver.replica.runs.all, approver.node.service
    await approver.peer.node.decide(request.id, next(iter(request.specs)), True, "")
    await wait_until(approver, lambda: approver.replica.runs.has_ended(request))
    await approver.poll()
    if is_merged:
        pull |= {"merged_at": "2026-01-01T00:00:00Z", "merge_commit_sha": base}
    else:  # as on a member that was cut off and had approved the commit itself
        monkeypatch.setattr(pull_requests, "request_approval", AsyncMock(return_value=("approved", request)))
    pull |= change
    github.state.repos["acme/app"].pushed_at += 1
    await approver.poll()
    _, run = approver.replica.runs.all
    await service.cancel(run.id, "")
    with nullcontext() if is_merged else pytest.raises(UserError, match="was rejected"):
        await service.rerun(run.id, RerunRequest())
    assert len(approver.replica.runs.all) == (3 if is_merged else 2)


async def test_a_withdrawn_request_does_not_hide_an_approval_in_another_pull_request(
    approver: RepositoryHarness, github: FakeForge
) -> None:
    first = open_pull_request(github, {"b": "1"}, fork="bob/app")
    WorkTree(github.state.git_root / "work").git("push", "-q", "origin", "HEAD:refs/pull/2/head")
    github.state.repos["acme/app"].pulls.append(first | {"number": 2})
    await approver.poll()
    withdrawn, approved = approver.replica.runs.all
    await approver.peer.node.cancel(withdrawn.id, PULL_REQUEST_CLOSED)
    await approve(approver, approved)
    assert list_wanted_states(approver, withdrawn) == ["success"]


async def test_a_head_outside_the_branches_needs_approval_even_once_closed(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    pull = open_pull_request(github, {"b": "1"})
    pull["head"]["ref"], pull["state"] = "refs/pull/1/head", "closed"
    await harness.poll()
    assert [plan.plan.file for plan in harness.list_plans()] == ["fork-approval"]


async def test_a_jobs_edits_of_a_pull_request_start_nothing_but_a_persons_do(
    harness: RepositoryHarness, github: FakeForge, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    github.state.push(
        "acme/app", {CI: f"on: {{pull_request: {{types: [edited, labeled, unlabeled, closed]}}}}\n{JOBS}"}
    )
    pull = open_pull_request(github, {"b": "1"})
    view = await harness.service.add(f"{github.url}/acme/app", "", "", None)
    record_edit = partial(record_job_edit, harness.peer.node, view.id)
    bug, urgent = (LABEL | {"name": name} for name in ("bug", "urgent"))

    async def respond(request: httpx.Request) -> httpx.Response:
        """Apply an edit, which the fake does not implement, and answer reads with the result."""
        if request.method != "GET":
            pull.update(json.loads(request.content))
        as_issue = {"pull_request": {"merged_at": None}} if "/issues/" in request.url.path else {}
        return httpx.Response(200, stream=httpx.ByteStream(json.dumps(pull | as_issue).encode()))

    async def poll() -> list[str]:
        github.state.repos["acme/app"].pushed_at += 1
        known = len(harness.list_plans())
        await harness.poll()
        return [plan.payload["action"] for plan in harness.list_plans()[known:]]

    options = {"host": parse_host(github.url, github.get_environment()), "transport": httpx.MockTransport(respond)}
    async with open_relayed_job(
        tmp_path, f"{github.url}/acme/app", {"pull-requests": "write"}, record_edit=record_edit, **options
    ) as job:
        edit = partial(job.call_api, "PATCH", "/repos/acme/app/issues/1")
        for fields in ({"title": "By a job"}, {"body": "Notes"}, {"labels": [bug]}):
            assert (await edit(fields)).is_success
        pull["labels"] = [bug, urgent]
        assert await poll() == ["labeled"]
        assert harness.list_plans()[0].payload["label"]["name"] == "urgent"

        for labels in ([urgent], [bug, urgent]):  # these cancel out, and must not hide a person's change later
            await edit({"labels": labels})
        assert await poll() == []
        pull["labels"] = [urgent]
        assert await poll() == ["unlabeled"]

        await record_edit("1/slow", EDIT_PENDING)
        pull["title"] = "By a person"
        assert await poll() == []
        await record_edit("1/slow", "")
        assert await poll() == ["edited"]

        await record_edit("1/lost", EDIT_PENDING)
        pull["labels"] = [urgent, bug]
        with monkeypatch.context() as patched:
            patched.setattr(job_pushes, "EDIT_MS_MAX", 0)
            assert await poll() == [], "an edit whose outcome is never recorded is still the job's"
            pull["labels"] = [urgent]
            assert await poll() == ["unlabeled"]

        await edit({"state": "closed"})
        assert await poll() == []


async def test_another_default_branch_takes_effect_at_the_next_poll(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    push(github, "refs/heads/next", {CI: WORKFLOW.replace("0 5", "0 7")})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    for _ in range(3):  # until the repository counts as idle
        await harness.poll()
    assert list(harness.list_registered().values()) == [("0 5 * * *",)]
    github.state.repos["acme/app"].branch = "next"
    await harness.poll()
    assert list(harness.list_registered().values()) == [("0 7 * * *",)]
    assert (harness.service.list_repositories()[0].default_branch, harness.list_submits()) == ("next", [])


@pytest.mark.parametrize(("setting", "skips"), [(None, True), (False, False)])
async def test_other_platforms_are_skipped_unless_the_setting_says_otherwise(
    harness: RepositoryHarness, github: FakeForge, setting: bool | None, skips: bool
) -> None:
    harness.node.submitter.skips_other_platforms = setting
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    open_pull_request(github, {"b": "1"})
    await harness.poll()
    assert [plan.options.skips_other_platforms for plan in harness.list_plans()] == [skips]


async def test_githubs_merge_commit_is_used_unless_it_lags_behind_the_head(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    pull, work = open_pull_request(github, {"b": "1"}), WorkTree(github.state.git_root / "work")
    merge = work.git("commit-tree", "-p", "origin/main", "-p", "HEAD", "-m", "Merge", "HEAD^{tree}").strip()
    work.git("push", "--quiet", "origin", f"{merge}:refs/pull/1/merge")
    github.state.push("acme/app", {"a": "2\n"})
    await harness.poll()
    pull["head"]["sha"] = push(github, "refs/pull/1/head", {"b": "2"})
    await harness.poll()
    assert [plan.git.sha == merge for plan in harness.list_plans()] == [True, False]


async def test_merge_queues_and_new_releases_run(harness: RepositoryHarness, github: FakeForge) -> None:
    repo = github.state.repos["acme/app"]
    push(github, "refs/tags/v1", {"b": "1"})
    repo.releases.append({"id": 1, "tag_name": "v1"})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    queued = push(github, f"refs/heads/gh-readonly-queue/main/pr-1-{repo.commit}", {"b": "2"})
    released = push(github, "refs/tags/v2", {"b": "3"})
    repo.releases.append({"id": 2, "tag_name": "v2"})
    await harness.poll()
    await harness.poll()
    events = [(plan.event, plan.git.sha) for plan in harness.list_plans()]
    assert events == [("merge_group", queued), ("release", released)]


async def test_a_jobs_release_starts_nothing_even_if_the_forge_fails_after_creating_it(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    repo = github.state.repos["acme/app"]
    commits = [push(github, f"refs/tags/v{number}", {"b": str(number)}) for number in (1, 2)]
    view = await harness.service.add(f"{github.url}/acme/app", "", "", None)
    await harness.poll()
    rules = Mock(grant=Mock(record_edit=partial(record_job_edit, harness.peer.node, view.id)))
    monkeypatch.setattr(edit_recording, "list_releases", AsyncMock(side_effect=[[], UserError("502")]))

    async def create() -> Mock:
        repo.releases.append({"id": 1, "tag_name": "v1"})
        return Mock(status=502)

    await edit_recording.EditRecorder(rules).forward("/releases", {"tag_name": "v1"}, create)
    repo.releases.append({"id": 2, "tag_name": "v2"})
    await harness.poll()
    await harness.poll()
    assert [(plan.event, plan.git.sha) for plan in harness.list_plans()] == [("release", commits[1])]


@pytest.mark.parametrize("is_first_poll", [False, True])
async def test_a_404_for_the_lists_repeats_nothing_and_loses_no_new_pull_request(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch, is_first_poll: bool
) -> None:
    push(github, "refs/tags/v1", {"b": "1"})
    github.state.repos["acme/app"].releases.append({"id": 1, "tag_name": "v1"})
    open_pull_request(github, {"b": "2"})["created_at"] = "2020-01-01T00:00:00Z"
    add, get = partial(harness.service.add, f"{github.url}/acme/app", "", "", None), GitHubApi.get

    async def lose_lists(api: GitHubApi, path: str, params=None):
        return await get(api, path.replace("/app/", "/gone/"), params)

    if not is_first_poll:
        await add()
    with monkeypatch.context() as patch:
        patch.setattr(GitHubApi, "get", lose_lists)
        await (add() if is_first_poll else harness.poll())
    open_pull_request(github, {"b": "3"})["created_at"] = format_rfc3339(unix_ms())
    for _ in range(2):
        await harness.poll()
        assert [(plan.payload["action"], plan.payload["number"]) for plan in harness.list_plans()] == [("opened", 2)]


@pytest.mark.parametrize(
    ("path", "name", "is_offered"),
    [("pulls", "pull requests", True), ("releases", "releases", True), ("pulls", "pull requests", False)],
)
async def test_a_lasting_404_for_one_list_is_reported(
    harness: RepositoryHarness,
    github: FakeForge,
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    name: str,
    is_offered: bool,
) -> None:
    monkeypatch.setattr("coterie.forge.events.absences.ABSENT_S_MIN", 0.0)
    github.state.repos["acme/app"].has_pull_requests, get = is_offered, GitHubApi.get

    async def lose_list(api: GitHubApi, requested: str, params=None):
        return await get(api, requested.replace(f"/app/{path}", f"/gone/{path}"), params)

    def is_reported() -> list[bool]:
        [view] = harness.service.list_repositories()
        texts = view.problem, "".join(find_outages(harness.peer.node).values())
        return [f"404 for the list of {name}" in text for text in texts]

    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    with monkeypatch.context() as patch:
        patch.setattr(GitHubApi, "get", lose_list)
        await harness.poll()
        assert is_reported() == [False, False]
        for _ in range(ABSENT_ANSWERS_MIN):
            await harness.poll()
        assert is_reported() == [is_offered, is_offered]
    await harness.poll()
    assert is_reported() == [False, False]


async def test_pull_requests_that_are_opened_and_closed_between_polls_may_fill_several_pages(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.forge.repositories.forge_queries.RECENT_ITEMS", 2)
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    for number in range(3):
        open_pull_request(github, {"b": str(number)})["state"] = "closed"
    await harness.poll()
    closed = [plan.payload["number"] for plan in harness.list_plans() if plan.payload["action"] == "closed"]
    assert sorted(closed) == [1, 2, 3]


async def test_a_pull_request_counts_as_deleted_only_if_it_stays_missing(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.forge.events.absences.ABSENT_S_MIN", 0.0)
    open_pull_request(github, {"b": "1"})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    github.state.repos["acme/app"].pulls.clear()
    for _ in range(ABSENT_ANSWERS_MIN):
        assert harness.service.list_repositories()[0].pull_requests == (1,)
        await harness.poll()
    assert harness.service.list_repositories()[0].pull_requests == ()


async def test_an_event_waits_for_a_ref_that_git_does_not_serve_yet(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    github.state.repos["acme/app"].releases.append({"id": 1, "tag_name": "v1"})
    open_pull_request(github, {"b": "1"})["base"]["ref"] = "next"
    await harness.poll()
    for ref in ("refs/tags/v1", "refs/heads/next"):
        push(github, ref, {"c": "1"})
    await harness.poll()
    assert [plan.event for plan in harness.list_plans()] == ["pull_request", "release"]


async def test_a_repository_that_one_full_listing_omits_is_looked_for_again(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    for number in range(DIALECTS["github"].page_items + 1):  # an incremental scan does not get as far as acme/app
        github.state.repos[f"acme/{number}"] = replace(
            github.state.repos["acme/app"],
            id=1000 + number,
            name=str(number),
            files={},
            pushed_at=2_000_000_000 + number,
        )
    rules = DiscoveryRules((f"{github.url.removeprefix('http://')}/acme/app",), pull_requests=True)
    harness.restart(owners=(f"{github.url}/acme",), rules=rules)
    await harness.poll()
    repo = github.state.repos.pop("acme/app")
    await harness.poll()
    assert len(harness.list_registered()) == 1
    github.state.repos["acme/app"] = repo
    open_pull_request(github, {"b": "1"})
    await harness.poll()
    assert [plan.event for plan in harness.list_plans()] == ["pull_request"]


@pytest.mark.parametrize("count", [1, RECENT_ITEMS + 1])
async def test_a_release_is_new_whatever_its_id_unless_it_only_moved_up_the_list(
    harness: RepositoryHarness, github: FakeForge, count: int
) -> None:
    repo = github.state.repos["acme/app"]
    push(github, "refs/tags/v1", {"b": "1"})
    repo.releases += [{"id": 10 + number, "tag_name": "v1"} for number in range(count)]
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    del repo.releases[-2:]
    repo.releases.append({"id": 1, "tag_name": "v1"})
    await harness.poll()
    assert [plan.payload["release"]["id"] for plan in harness.list_plans()] == [1]


@pytest.mark.parametrize("added", [0, 1, 2 * RECENT_ITEMS])
async def test_a_deleted_release_is_distinguished_from_one_that_left_a_full_list(
    harness: RepositoryHarness, github: FakeForge, added: int
) -> None:
    repo = github.state.repos["acme/app"]
    push(github, "refs/tags/v1", {CI: "on: {release: {types: [deleted]}}\njobs: {a: {runs-on: x, steps: [run: a]}}"})
    repo.releases += [{"id": 1 + number, "tag_name": "v1"} for number in range(RECENT_ITEMS + 2)]
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    del repo.releases[9]
    repo.releases += [{"id": 100 + number, "tag_name": "v1"} for number in range(2 * added)]
    await harness.poll()
    assert [plan.payload["release"]["id"] for plan in harness.list_plans()] == [10]


@pytest.mark.parametrize("mode", ["added", "discovered", "both"])
async def test_an_idle_poll_is_cheap_and_still_notices_archiving(
    harness: RepositoryHarness, github: FakeForge, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.forge.events.absences.ABSENT_S_MIN", 0.0)
    library = github.state.push("acme/lib", {CI: WORKFLOW})
    open_pull_request(github, {"b": "1"})
    for name in {"added": ("app", "lib"), "discovered": (), "both": ("app",)}[mode]:
        await harness.service.add(f"{github.url}/acme/{name}", "", "", None)
    if mode != "added":
        rules = DiscoveryRules((f"{github.url.removeprefix('http://')}/acme/*",), pull_requests=True)
        harness.restart(owners=(f"{github.url}/acme",), rules=rules)
    for _ in range(3):
        github.requests.clear()
        await harness.poll()
    assert len(github.requests) == (2 if mode == "both" else 1)
    assert (len(harness.list_registered()), harness.list_submits()) == (2, [])
    library.archived = True
    del github.state.repos["acme/app"]
    for _ in range(ABSENT_ANSWERS_MIN):
        await harness.poll()
    assert harness.list_registered() == {}


@pytest.mark.parametrize(("allow", "has_access"), [((), False), (("*/acme/*",), False), (("{host}/acme/*",), True)])
async def test_a_recorded_url_gets_a_token_only_if_this_machine_allows_its_host(
    harness: RepositoryHarness, github: FakeForge, allow: tuple[str, ...], has_access: bool
) -> None:
    view = await harness.service.add(f"{github.url}/acme/app", "", "", None)
    await harness.service.remove("app", is_local=True)
    harness.restart(rules=DiscoveryRules(tuple(item.format(host=github.url.removeprefix("http://")) for item in allow)))
    github.requests.clear()
    await harness.poll()
    assert (bool(github.requests), await harness.service.find_access(view.id) is not None) == (has_access, has_access)


async def test_the_reasons_for_missing_statuses_are_listed(harness: RepositoryHarness, github: FakeForge) -> None:
    github.state.push("acme/app", {CI: f"on: push\n{JOBS}"}, private=False)
    harness.environment.pop("GH_ENTERPRISE_TOKEN")
    harness.restart()
    assert "has no token" in (await harness.service.add(f"{github.url}/acme/app", "", "", None)).problem
    github.state.push("acme/app", {"a": "2"})
    await harness.service.add(f"{github.url}/acme/app", "", "token", None)
    (run,) = harness.replica.runs.all
    await publish_report_problems(harness.peer.node, {run.id: "403 Forbidden"})
    (problem,) = harness.service.list_repositories()[0].problems
    assert problem.endswith(": cannot report statuses: 403 Forbidden")
    await publish_report_problems(harness.peer.node, {})
    assert harness.service.list_repositories()[0].problems == ()


async def test_the_error_of_a_fetch_is_not_listed_once_later_polls_fail_before_it(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    github.state.push("acme/app", {"a": "2"})
    monkeypatch.setattr("coterie.forge.sync.mirrors._fetch", AsyncMock(side_effect=GitFailed("Authentication failed")))
    await harness.poll()
    [problem] = harness.service.list_repositories()[0].problems
    assert "Authentication failed" in problem
    monkeypatch.setattr(added_poller, "fetch_statuses", AsyncMock(side_effect=UserError("401 Bad credentials")))
    await harness.poll()
    [problem] = harness.service.list_repositories()[0].problems
    assert "401" in problem


async def test_a_rewritten_record_does_not_redirect_the_token(harness: RepositoryHarness, github: FakeForge) -> None:
    github.state.push("acme/payroll", {CI: WORKFLOW}, private=True)
    view = await harness.service.add(f"{github.url}/acme/app", "", "", None)
    record = harness.replica.coterie.repositories.get(view.id)
    await save_repository(
        harness.peer.node, replace(record, full_name="acme/payroll", url=f"{github.url}/acme/payroll.git")
    )
    assert (await harness.service.find_access(view.id)).url == f"{github.url}/acme/app.git"
    await harness.poll()
    assert (list(harness.list_registered()), harness.list_submits()) == ([f"{view.repository}:{CI}"], [])


async def test_the_first_push_to_a_newly_discovered_repository_runs(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    rules = DiscoveryRules((f"{github.url.removeprefix('http://')}/acme/*",))
    harness.restart(owners=(f"{github.url}/acme",), rules=rules)
    await harness.poll()
    open_pull_request(github, {"b": "1"})  # pull requests need a setting
    created = github.state.push("acme/new", {CI: f"# P2P: p2p-only\non: push\n{JOBS}"})
    await harness.poll()
    assert [(plan.git.sha, plan.git.actor) for plan in harness.list_plans()] == [(created.commit, "ada")]


async def test_settings_that_use_a_former_name_are_listed_as_problems(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    view = await harness.service.add(f"{github.url}/acme/app", "", "", None)
    old, record = view.repository.replace("app", "shop"), harness.replica.coterie.repositories.get(view.id)
    await save_repository(harness.peer.node, replace(record, former_names=old))
    assert harness.service.list_repositories()[0].problems == ()
    harness.node.submitter._values.secrets.set("KEY", "", "value", f"{github.url}/acme/shop")
    harness.restart(rules=DiscoveryRules((f"{old}@main",)))
    monkeypatch.setattr(type(harness.replica.capacity), "get_policy", lambda *_: Policy(repositories=(old,)))
    values, allow, policy = harness.service.list_repositories()[0].problems
    assert f"former name {old}" in values
    assert f"--repository {view.repository}" in values
    assert ("`policy.allow`" in allow, "`policy.repositories`" in policy) == (True, True)


async def test_releases_that_are_published_between_polls_may_fill_several_pages(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("repositories.forge_queries", "events.releases"):
        monkeypatch.setattr(f"coterie.forge.{module}.RECENT_ITEMS", 2)
    repo = github.state.repos["acme/app"]
    push(github, "refs/tags/v1", {CI: f"on: {{release: {{types: [published, deleted]}}}}\n{JOBS}"})
    repo.releases += [{"id": id_, "tag_name": "v1"} for id_ in (1, 2, 3)]
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    repo.releases += [{"id": id_, "tag_name": "v1"} for id_ in range(4, 9)]
    for _ in range(3):
        repo.pushed_at += 1
        await harness.poll()
    events = [(plan.payload["release"]["id"], plan.payload["action"]) for plan in harness.list_plans()]
    assert events == [(id_, "published") for id_ in range(4, 9)]


async def test_comments_on_old_pull_requests_do_not_hide_a_new_closed_one(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.forge.repositories.forge_queries.RECENT_ITEMS", 1)
    open_pull_request(github, {"b": "1"}).update(state="closed", updated_at="2030-01-01T00:00:00Z")
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    open_pull_request(github, {"b": "2"})["state"] = "closed"
    await harness.poll()
    assert {plan.payload["number"] for plan in harness.list_plans()} == {2}


async def test_a_workflow_run_knows_its_owner_and_commit(harness: RepositoryHarness, github: FakeForge) -> None:
    follower = f"on: {{workflow_run: {{workflows: [CI], types: [requested]}}}}\n{JOBS}"
    github.state.push("acme/app", {CI: f"name: CI\non: push\n{JOBS}", f"{WORKFLOWS_DIR}/after.yml": follower})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    github.state.push("acme/app", {"a": "2"})
    await harness.poll()
    await wait_until(harness, lambda: len(harness.list_plans()) == 2)
    plans = {plan.event: plan for plan in harness.list_plans()}
    owner_id = plans["push"].payload["repository"]["owner"]["id"]
    assert plans["workflow_run"].git.repository_owner_id == str(owner_id)
    assert plans["workflow_run"].payload["repository"]["owner"]["id"] == owner_id
    subject = plans["push"].payload["head_commit"]["message"].partition("\n")[0]
    assert subject
    assert plans["workflow_run"].git.title == subject  # the `head_commit.message` for its own followers


async def test_the_record_has_the_id_of_the_owner(harness: RepositoryHarness, github: FakeForge) -> None:
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    await harness.poll()
    [repository] = harness.replica.coterie.repositories
    assert repository.owner_id == str(OWNER_ID)


async def record_requests(harness: RepositoryHarness, github: FakeForge) -> list[str]:
    """Poll, and return the requests about pull requests and the refs that were fetched for them."""
    fetch, count = Mirrors.fetch_record, len(github.requests)
    with patch.object(Mirrors, "fetch_record", autospec=True, side_effect=fetch) as spy:
        await harness.poll()
    refspecs = [refspec for call in spy.call_args_list for refspec in call.args[4]]
    return [*(request.target for request in github.requests[count:] if "/pulls" in request.target), *refspecs]


async def test_a_push_asks_nothing_about_pull_requests_that_wait(harness: RepositoryHarness, github: FakeForge) -> None:
    github.state.push("bob/app", {"a": "1"})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    lists = await record_requests(harness, github)
    open_pull_request(github, {"a": "2\n"})
    open_pull_request(github, {"b": "1"}, fork="bob/app")
    github.state.push("acme/app", {"a": "3\n"})
    await harness.poll()
    problems = harness.service.list_repositories()[0].problems
    assert ["merge conflicts" in problems[0], "is from a fork" in problems[1]] == [True, True]
    for change in (partial(push, github, "refs/heads/other"), partial(github.state.push, "acme/app")):
        change({"c": "1"})
        assert await record_requests(harness, github) == lists
        assert harness.service.list_repositories()[0].problems == problems
    github.state.push("acme/app", {"a": "2\n"})
    await harness.poll()
    assert harness.list_plans()[-1].git.ref == "refs/pull/1/merge"
    assert harness.service.list_repositories()[0].problems == problems[1:]


async def test_of_many_pull_requests_only_the_updated_ones_are_read(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    def date(minute: int) -> dict[str, str]:
        return {"updated_at": format_rfc3339(minute * 60_000)}

    async def poll() -> list[str]:
        repo.pushed_at += 1
        return await record_requests(harness, github)

    repo, first = github.state.repos["acme/app"], open_pull_request(github, {"b": "1"})
    repo.pulls[:] = [{**first, "number": number, **date(number)} for number in range(1, 151)]
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    assert len(await poll()) == 1
    repo.pulls[1] |= {"head": {**first["head"], "sha": push(github, "refs/pull/2/head", {"a": "2\n"})}, **date(160)}
    github.state.push("acme/app", {"a": "3\n"})
    await poll()
    for pull in repo.pulls[2 : 2 + RECENT_ITEMS]:  # they displace the one with conflicts from the first page
        pull |= date(170 + pull["number"] * 2)
    repo.pulls[0] |= {"state": "closed", **date(170)}
    await poll()
    assert len(await poll()) == 1
    github.state.push("acme/app", {"a": "2\n"})
    await poll()
    assert [(plan.payload["number"], plan.payload["action"]) for plan in harness.list_plans()] == [
        (1, "closed"),
        (2, "synchronize"),
    ]


async def test_a_change_that_keeps_the_version_is_found_by_the_slow_comparison(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    github.state.push("acme/app", {CI: f"on: push\n{JOBS}"})
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    await harness.poll()
    await harness.poll()
    commit = push(github, "refs/heads/unlisted", {"b": "1"})
    github.state.repos["acme/app"].pushed_at -= 1
    await harness.poll()
    assert harness.list_plans() == []
    monkeypatch.setattr(added_poller, "COMPARISON_INTERVAL_S", 0.0)
    await harness.poll()
    assert [plan.git.sha for plan in harness.list_plans()] == [commit]


async def test_a_long_sync_does_not_delay_the_other_repositories_of_its_owner(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    github.state.push("acme/other", {CI: f"on: push\n{JOBS}"})
    slow = await harness.service.add(f"{github.url}/acme/app", "", "", None)
    await harness.service.add(f"{github.url}/acme/other", "", "", None)
    async with harness.service.sync.states[slow.id].lock, trio.open_nursery() as nursery:
        nursery.start_soon(harness.service.added_poller.run)
        for version in "12":
            commit = github.state.push("acme/other", {"a": version}).commit
            with trio.fail_after(300), harness.peer.node.changes.watch() as changes:
                async for _ in changes:
                    if commit in [plan.git.sha for plan in harness.list_plans()]:
                        break
        nursery.cancel_scope.cancel()


async def test_a_large_history_fails_only_the_workflow_that_asks_for_it(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.service.add(f"{github.url}/acme/app", "", "", None)
    monkeypatch.setattr(harness.node.blobs, "_blob_bytes_max", 200_000)
    for text in (Random(1).randbytes(300_000).hex(), "1"):
        github.state.push("acme/app", {"large": text})
    job = "jobs: {a: {runs-on: nowhere, steps: [{uses: actions/checkout@v5, with: {fetch-depth: %d}}]}}"
    depths = {"all": 0, "one": 1, "same": 1, "two": 2}
    github.state.push("acme/app", {f"{WORKFLOWS_DIR}/{name}.yml": f"on: push\n{job % n}" for name, n in depths.items()})
    with patch.object(commit_workflows, "pack_commit", side_effect=commit_workflows.pack_commit) as spy:
        await harness.poll()
    pairs = zip(harness.list_plans(), harness.list_submits(), strict=True)
    runs = {Path(submission.plan.file).stem: op for submission, op in pairs}
    assert {name: op.source is not None for name, op in runs.items()} == {name: n > 0 for name, n in depths.items()}
    assert runs["one"].source == runs["same"].source != runs["two"].source
    assert [call.args[4] for call in spy.call_args_list].count(f"on: push\n{job % 1}") == 1
    assert b"lower `fetch-depth`" in harness.node.blobs.read_bytes(runs["all"].plan)
