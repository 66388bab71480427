"""Nothing that follows from a job's pushes is taken for a person's change."""

from collections.abc import AsyncGenerator
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import httpx
import pytest
import trio

from coterie.actions.runner.service.http import Response
from coterie.cluster.repository_records import OPENED_PULL, record_job_push
from coterie.features.relay.git.git_protocol import FLUSH, PushRequest, RefUpdate, encode_push_request
from coterie.features.relay.git.push_checks import Quarantine
from coterie.features.relay.git.push_recorder import PushRecorder
from coterie.features.relay.grant import RelayError
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.side_effects import TAG_WAIT_S_MAX, reject_emptying_push, wait_for_tag
from coterie.features.relay.upstream import Upstream
from coterie.forge.client.api import REQUEST_S_MAX
from coterie.forge.events import job_pushes
from coterie.forge.events.absences import ABSENT_ANSWERS_MIN
from coterie.forge.hosts import parse_host
from coterie.forge.repositories.git import GitReadError, GitRepository
from coterie.node.ports.relay import REPOSITORY_PATH
from coterie.source.git.changes import NULL_SHA
from daemon.forge.sync.test_added_on_github import CI, open_pull_request, push
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.relay_harness import TOKEN, open_relayed_job
from support.repository_harness import JOBS, RepositoryHarness

MAIN = "refs/heads/main"
COMMIT = "git commit -q --allow-empty -m $RANDOM"
WRITE = {"contents": "write"}
EMPTY_PACK = b"PACK\0\0\0\2\0\0\0\0" + bytes.fromhex("029d08823bd8a8eab510ad6ac75c823cfd3ed31e")
TYPES = "{types: [opened, closed, edited, review_requested]}"
MERGED = {"state": "closed", "merged_at": "2026-01-01T00:00:00Z"}


async def record(harness: RepositoryHarness, ref: str, old: str, new: str) -> None:
    [view] = harness.service.list_repositories()
    await record_job_push(harness.peer.node, view.id, ref, old or NULL_SHA, new or NULL_SHA)


@pytest.fixture
def bare(tmp_path: Path) -> WorkTree:
    work = WorkTree.create(tmp_path / "source")
    work.commit({CI: f"on: [push, create, delete]\n{JOBS}"})
    work.git("clone", "--quiet", "--bare", ".", str(tmp_path / "app.git"))
    work.git("push", "--quiet", str(tmp_path / "app.git"), "main:topic")
    work.commit({CI: f"on: push\nname: fork\n{JOBS}"})
    work.git("push", "--quiet", str(tmp_path / "app.git"), "HEAD:refs/pull/1/head")
    return WorkTree(tmp_path / "app.git")


@pytest.fixture
async def local(tmp_path: Path, bare: WorkTree) -> AsyncGenerator[RepositoryHarness]:
    harness = RepositoryHarness(tmp_path)
    async with harness.start():
        await harness.service.add(str(bare.directory), "", "", None)
        yield harness


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        f"{COMMIT}; git push origin HEAD:topic; git push origin :topic; git push origin HEAD:topic",
        f"{COMMIT}; git push; {COMMIT}; git push; git push -f origin HEAD~:main",
        "git tag -am inner inner; git tag -am outer outer inner; git push origin outer",
        "git tag v1; git push origin v1; git tag -fam again v1; git push -f origin v1",
    ],
    ids=["recreated", "returned", "tag of a tag", "same commit"],
)
async def test_no_sequence_of_pushes_starts_a_workflow(tmp_path, local, bare, script):
    async with open_relayed_job(tmp_path, str(bare.directory), WRITE) as job:
        result = await job.run_in_checkout(f"git branch -qu origin/main\n{script}")
    assert result.returncode == 0, result.stdout
    for update in job.pushes:
        await record(local, update.ref, update.old, update.new)
    await local.poll()
    assert local.list_plans() == []


async def test_a_false_old_commit_does_not_run_a_forks_workflow(tmp_path, local, bare):
    first, fork = bare.git("rev-parse", "main", "refs/pull/1/head").split()
    async with (
        open_relayed_job(tmp_path, str(bare.directory), WRITE) as job,
        httpx.AsyncClient(trust_env=False, timeout=REQUEST_S_MAX) as http,
    ):
        url = httpx.URL(job.env["GITHUB_API_URL"]).join(f"{REPOSITORY_PATH}/git-receive-pack")
        commands = encode_push_request(PushRequest((RefUpdate("refs/heads/new", fork, first),), ("report-status",)))
        response = await http.post(url, content=commands + EMPTY_PACK, headers={"Authorization": f"token {TOKEN}"})
    assert response.content.endswith(FLUSH)
    assert job.pushes == [RefUpdate("refs/heads/new", "", first)]
    await record(local, "refs/heads/new", fork, first)  # as the relay of an earlier release would
    bare.git("branch", "new", first)
    await local.poll()
    assert local.list_plans() == []


@pytest.mark.slow
async def test_a_failure_of_git_does_not_drop_the_push_under_a_jobs(local, bare, monkeypatch):
    pushed = bare.git("rev-parse", "refs/pull/1/head")
    by_job = bare.git("commit-tree", "-p", pushed, "-m", "job", f"{pushed}^{{tree}}")
    await record(local, MAIN, pushed, by_job)
    bare.git("update-ref", MAIN, by_job)
    run_git = GitRepository.run_git

    async def fail_to_read_objects(git, *arguments, **options):
        if arguments[0] == "cat-file":
            raise GitReadError("too many open files")
        return await run_git(git, *arguments, **options)

    monkeypatch.setattr(GitRepository, "run_git", fail_to_read_objects)
    await local.poll()
    monkeypatch.undo()
    await local.poll()
    assert [plan.git.sha for plan in local.list_plans()] == [pushed]


@pytest.mark.slow
async def test_an_old_record_outlasts_a_poll_that_defers_its_push(local, bare, monkeypatch):
    first = bare.git("rev-parse", "main")
    await record(local, "refs/heads/new", "", first)
    bare.git("branch", "new", first)
    monkeypatch.setattr(job_pushes, "RETENTION_MS", -1)
    monkeypatch.setattr("coterie.forge.repositories.recorder.BACKLOG_S_MAX", 0.0)
    monkeypatch.setattr("coterie.forge.repositories.repository_sync.POLLS_PER_SYNC_MAX", 1)
    await local.poll()
    monkeypatch.undo()
    await local.poll()
    assert local.list_plans() == []


@pytest.mark.slow
async def test_a_withdrawal_keeps_the_records_of_other_jobs(local):
    [view], (a, b, c) = local.service.list_repositories(), (letter * 40 for letter in "abc")
    recorder, update = PushRecorder(local.peer.node, view.id), RefUpdate(MAIN, a, b)
    pushes = job_pushes.JobPushes(local.peer.node, view.id)
    await recorder.record(update)
    await recorder.withdraw(update)
    assert pushes.list_moves(MAIN) == []
    await recorder.record(update)
    await record(local, MAIN, c, b)
    await recorder.withdraw(update)
    assert pushes.list_moves(MAIN) == [(c, b)]
    await recorder.record(update)
    await recorder.withdraw(update)
    assert pushes.list_moves(MAIN) == [(c, b)]


async def test_a_push_that_a_job_repeats_during_a_poll_is_not_marked_as_handled(local):
    [view], (a, b, c) = local.service.list_repositories(), (letter * 40 for letter in "abc")
    await record(local, MAIN, a, b)
    await record(local, MAIN, b, c)
    pushes = job_pushes.JobPushes(local.peer.node, view.id)
    assert pushes.rewind(MAIN, a, c) == a
    await record(local, MAIN, c, b)
    await pushes.save(is_complete=True)
    assert job_pushes.JobPushes(local.peer.node, view.id).rewind(MAIN, c, b) == c


@pytest.fixture
async def hosted(tmp_path: Path) -> AsyncGenerator[tuple[RepositoryHarness, FakeForge]]:
    github = FakeForge()
    github.state.git_root = tmp_path / "git"
    triggers = f"{{pull_request: {TYPES}, pull_request_target: {TYPES}, release: {{types: [unpublished]}}}}"
    github.state.push("acme/app", {CI: f"on: {triggers}\n{JOBS}"})
    github.state.push("bob/app", {"a": "1"})
    with serve_forge(github):
        harness = RepositoryHarness(tmp_path, github.get_environment())
        async with harness.start():
            yield harness, github


async def add(harness: RepositoryHarness, github: FakeForge) -> WorkTree:
    await harness.service.add(f"{github.url}/acme/app", "", "", True)
    github.state.repos["acme/app"].pushed_at += 1
    return WorkTree(github.state.git_root / "work")


async def poll(harness: RepositoryHarness) -> list[tuple[int, str]]:
    await harness.poll()
    return sorted({(plan.payload.get("number"), plan.payload.get("action")) for plan in harness.list_plans()})


@pytest.mark.slow
async def test_a_pull_request_that_a_jobs_push_merges_starts_nothing(hosted):
    harness, github = hosted
    by_person, by_job = (open_pull_request(github, {name: "1"}, fork="bob/app") for name in "bc")
    work, commits = await add(harness, github), []
    work.git("checkout", "--quiet", "--detach", "origin/main")
    for pull in (by_person, by_job):
        work.git("merge", "--quiet", "--no-ff", "--no-edit", pull["head"]["sha"])
        commits.append(work.git("rev-parse", "HEAD"))
        pull |= {**MERGED, "merge_commit_sha": commits[-1]}
    await record(harness, MAIN, *commits)
    work.git("push", "--quiet", "origin", "HEAD:main")
    assert await poll(harness) == [(1, "closed")]


@pytest.mark.slow
async def test_a_merge_counts_only_if_the_base_branch_has_it(hosted, monkeypatch):
    harness, github = hosted
    monkeypatch.setattr("coterie.forge.events.absences.ABSENT_S_MIN", 0.0)
    pull = open_pull_request(github, {CI: f"on: {{pull_request: {TYPES}}}\nname: fork\n{JOBS}"}, fork="bob/app")
    await add(harness, github)
    pull |= {**MERGED, "merge_commit_sha": pull["head"]["sha"]}
    for _ in range(ABSENT_ANSWERS_MIN):
        assert await poll(harness) == []
    assert harness.service.list_repositories()[0].pull_requests == ()


@pytest.mark.slow
async def test_what_a_forge_does_to_pull_requests_and_releases_after_a_jobs_push_starts_nothing(hosted):
    harness, github = hosted
    repo, pulls = github.state.repos["acme/app"], [open_pull_request(github, {"b": str(n)}) for n in range(4)]
    deleted, emptied, retargeted, by_person = pulls
    for pull in pulls:
        pull["head"]["ref"] = f"topic-{pull['number']}"
    retargeted["base"]["ref"], tagged = "next", push(github, "refs/tags/v1", {"c": "1"})
    repo.releases.append({"id": 1, "tag_name": "v1"})
    await add(harness, github)
    for ref, old, new in (
        ("heads/topic-1", deleted["head"]["sha"], ""),
        ("heads/topic-2", emptied["head"]["sha"], repo.commit),
        ("heads/next", repo.commit, ""),
        ("heads/topic-4", repo.commit, by_person["head"]["sha"]),
        ("tags/v1", tagged, ""),
    ):
        await record(harness, f"refs/{ref}", old, new)
    emptied["head"]["sha"], retargeted["base"]["ref"], repo.releases[0]["draft"] = repo.commit, "main", True
    for pull in (deleted, emptied, by_person):
        pull["state"] = "closed"
    opened = open_pull_request(github, {"b": "4"})
    await record(harness, f"{OPENED_PULL}fix", "", tagged)
    await record(harness, "refs/heads/fix", tagged, opened["head"]["sha"])
    assert await poll(harness) == [(4, "closed")]


@pytest.mark.slow
@pytest.mark.parametrize("has_owners", [True, False])
async def test_a_request_to_code_owners_after_a_jobs_push_starts_nothing(hosted, monkeypatch, has_owners):
    harness, github = hosted
    base = github.state.push("acme/app", {".github/CODEOWNERS" if has_owners else "a": "* @anna"}).commit
    pull = open_pull_request(github, {"b": "1"})
    await add(harness, github)
    await record(harness, "refs/heads/fix", base, pull["head"]["sha"])
    push(github, "refs/heads/other", {"c": "1"})
    WorkTree(github.state.git_root / "acme/app.git").git("branch", "fix", pull["head"]["sha"])
    pull["requested_reviewers"] = [github.description.fill_required("simple-user", {"login": "anna"})]
    assert await poll(harness) == ([] if has_owners else [(1, "review_requested")])
    monkeypatch.setattr(job_pushes, "OUTCOME_S_MAX", 0.0)
    pull["requested_reviewers"] = [github.description.fill_required("simple-user", {"login": "bert"})]
    assert await poll(harness) == [(1, "review_requested")]


async def test_a_push_that_would_take_effect_only_after_another_is_refused(tmp_path, bare):
    current, later = bare.git("rev-parse", "main", "refs/pull/1/head").split()
    async with (
        open_relayed_job(tmp_path, str(bare.directory), WRITE) as job,
        httpx.AsyncClient(trust_env=False) as http,
    ):
        url = httpx.URL(job.env["GITHUB_API_URL"]).join(f"{REPOSITORY_PATH}/git-receive-pack")
        content = encode_push_request(PushRequest((RefUpdate(MAIN, later, current),), ("report-status",))) + EMPTY_PACK
        headers = {"Authorization": f"token {TOKEN}"}
        assert "has changed" in (await http.post(url, content=content, headers=headers, timeout=REQUEST_S_MAX)).text


@pytest.mark.slow
async def test_releases_and_deletions_of_tags_take_turns(hosted, tmp_path, monkeypatch):
    _, github = hosted
    push(github, "refs/tags/v1", {"c": "1"})
    host, forward, refusals = parse_host("", github.get_environment()), Upstream.forward, []
    monkeypatch.setattr("coterie.features.relay.grant.TAG_LOCK_S_MAX", 0.5)

    async def forward_after_a_release(upstream, request, *arguments, **options):
        if request.path.endswith("/git-receive-pack"):
            refusals.append((await job.call_api("POST", "/repos/acme/app/releases", {"tag_name": "v1"})).status_code)
        return await forward(upstream, request, *arguments, **options)

    monkeypatch.setattr(Upstream, "forward", forward_after_a_release)
    options = {"host": host, "credential": "token"}
    async with open_relayed_job(tmp_path, f"{github.url}/acme/app.git", WRITE, **options) as job:
        result = await job.run_in_checkout("git push origin :refs/tags/v1")
    assert (result.returncode, refusals) == (0, [503]), result.stdout


async def test_a_push_that_the_forge_rejects_leaves_no_record(hosted, tmp_path):
    _, github = hosted
    bare, host = WorkTree(github.state.git_root / "acme/app.git"), parse_host("", github.get_environment())
    bare.write({"hooks/update": "#!/bin/sh\necho frozen; exit 1\n"})
    (bare.directory / "hooks/update").chmod(0o755)
    async with open_relayed_job(tmp_path, f"{github.url}/acme/app.git", WRITE, host=host, credential="token") as job:
        assert "frozen" in (await job.run_in_checkout(f"{COMMIT}; git push origin HEAD:new")).stdout
    assert [update.ref for update in job.withdrawn] == ["refs/heads/new"]


@pytest.mark.parametrize(("status", "is_withdrawn"), [(403, True), (502, False)])
@pytest.mark.parametrize("is_supplied", [False, True])
async def test_an_http_error_withdraws_a_record_only_if_it_is_a_rejection(
    tmp_path, hosted, monkeypatch, status, is_withdrawn, is_supplied
):
    _, github = hosted
    host, send = parse_host("", github.get_environment()), Upstream._send

    async def fail(upstream, method, url, headers, body):
        if method == "POST" and url.endswith("receive-pack"):
            return Response(status)
        return await send(upstream, method, url, {**headers, "authorization": "Bearer token"}, body)

    monkeypatch.setattr(Upstream, "_send", fail)
    options = {"host": host, "credential": "token", "is_supplied": is_supplied}
    async with open_relayed_job(tmp_path, f"{github.url}/acme/app.git", WRITE, **options) as job:
        result = await job.run_in_checkout(f"{COMMIT}; git push origin HEAD:new")
    assert [update.ref for update in job.pushes] == ["refs/heads/new"], result.stdout
    assert job.withdrawn == (job.pushes if is_withdrawn else [])


async def test_the_record_of_a_slow_push_is_renewed(local, mock_clock):
    mock_clock.autojump_threshold = 0  # only now, because a jump would time out the fixture's git commands
    [view], records = local.service.list_repositories(), job_pushes.OpenRecords()
    recorder = PushRecorder(local.peer.node, view.id)
    await recorder.record(RefUpdate(MAIN, "a" * 40, "b" * 40))
    assert not records.list_overdue(local.peer.node, view.id)
    local.node.peer_harness.wall_ms += 1
    with trio.move_on_after(1.1 * job_pushes.OUTCOME_S_MAX):
        await recorder.keep_renewing()
    assert not records.list_overdue(local.peer.node, view.id)
    await trio.sleep(job_pushes.OUTCOME_S_MAX)
    assert records.list_overdue(local.peer.node, view.id)


@pytest.mark.slow
async def test_a_person_can_close_a_pull_request_whose_base_a_job_has_recreated(hosted, monkeypatch):
    harness, github = hosted
    pull, main = open_pull_request(github, {"b": "1"}), github.state.repos["acme/app"].commit
    await add(harness, github)
    await record(harness, MAIN, main, "")
    await record(harness, MAIN, "", main)
    monkeypatch.setattr(job_pushes, "OUTCOME_S_MAX", 0.0)
    assert await poll(harness) == []
    pull["state"] = "closed"
    github.state.repos["acme/app"].pushed_at += 1
    assert await poll(harness) == [(1, "closed")]


def build_gitea_rules(documents):
    def respond(request):
        document = documents.get(request.url.path.removeprefix("/api/v1/repos/acme/app"))
        return httpx.Response(404 if document is None else 200, json=document)

    host, http = parse_host("codeberg.org", {}), httpx.AsyncClient(transport=httpx.MockTransport(respond))
    return RefRules(Mock(host=host, credential=None, repository=Mock(full_name="acme/app")), http, Path())


@pytest.mark.parametrize(
    ("message", "is_denied"),
    [("Reopens #1", True), ("reopened: acme/app!01", True), ("Reopens #2", False), ("Reopens #3, see #1", False)],
)
async def test_a_jobs_commit_cannot_reopen_a_pull_request(message, is_denied):
    own = {"full_name": "acme/app", "private": True}
    rules = build_gitea_rules({"": own, "/pulls/1": {"state": "closed"}, "/pulls/2": MERGED})
    with pytest.raises(RelayError, match="cannot reopen pull request #1") if is_denied else nullcontext():
        await rules.check_messages(message)


@pytest.mark.parametrize("detects_merges", [False, True])
async def test_a_job_cannot_make_gitea_mark_a_pull_request_as_merged(bare, detects_merges):
    main, side = bare.git("rev-parse", "main"), {"repo": {"id": 1, "full_name": "acme/app"}}
    bare.git("update-ref", "refs/heads/topic", "refs/pull/1/head")
    pull = {"number": 1, "state": "open", "head": {"ref": "topic", **side}, "base": {"ref": "main", **side}}
    rules = build_gitea_rules({"": {"autodetect_manual_merge": detects_merges}, "/pulls": [pull]})
    with pytest.raises(RelayError, match="mark it as merged") if detects_merges else nullcontext():
        await reject_emptying_push(rules, [RefUpdate("refs/heads/topic", "", main)], Quarantine(bare.directory))


@pytest.mark.parametrize(("processed_s", "waited_s"), [(0, 0), (1, 1), (60, TAG_WAIT_S_MAX)])
async def test_a_draft_waits_until_gitea_has_processed_its_tag(processed_s, waited_s, autojump_clock):
    feed, commit, started_at = [], "a" * 40, trio.current_time()
    entry = {"ref_name": "refs/tags/v1", "content": f'{{"HeadCommit":{{"Sha1":"{commit}"}}}}'}
    rules = build_gitea_rules({"/activities/feeds": feed})
    with trio.move_on_after(processed_s):
        await wait_for_tag(rules, "v1", commit)
    if processed_s < TAG_WAIT_S_MAX:
        feed.append(entry)
        await wait_for_tag(rules, "v1", commit)
    assert trio.current_time() - started_at == pytest.approx(waited_s, abs=0.3)
