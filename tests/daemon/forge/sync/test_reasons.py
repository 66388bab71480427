"""Tests for the reasons why workflows did not start, against the fake GitHub."""

from unittest.mock import AsyncMock

import pytest

from coterie.cluster.repository_records import read_notes, record_job_push
from coterie.forge.events.reasons import (
    PUSHED_BY_JOB,
    REASONS,
    RECORDS_MAX,
    STAYS_ON_FORGE,
    ReasonRecord,
    publish_record,
    read_records,
)
from coterie.forge.repositories import repository_sync
from coterie_protocols.scheduling.repositories import build_topic
from daemon.forge.sync.test_added_on_github import CI, open_pull_request, push
from daemon.forge.sync.test_added_on_github import github as github
from daemon.forge.sync.test_added_on_github import harness as harness
from support.fake_forge.forge import FakeForge
from support.git_repository import WorkTree
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

API = f"{WORKFLOWS_DIR}/api.yml"
FILES = {CI: f"on: [push, pull_request]\n{JOBS}", f"{WORKFLOWS_DIR}/manual.yml": f"on: workflow_dispatch\n{JOBS}"}
FILTERED = {API: f"on: {{push: {{paths: ['api/**']}}, pull_request: {{branches: [next]}}}}\n{JOBS}"}


async def add(harness: RepositoryHarness, github: FakeForge, **options) -> str:
    return (await harness.service.add(f"{github.url}/acme/app", "", "", None, **options)).id


async def explain(harness: RepositoryHarness, commit: str) -> dict[str, str]:
    await harness.poll()
    (view,) = harness.service.list_reasons("", commit[:7]).repositories
    return {item.workflow: item.reason for change in view.changes for item in change.reasons}


@pytest.mark.slow
async def test_a_push_records_only_the_workflows_that_did_not_start(
    harness: RepositoryHarness, github: FakeForge
) -> None:
    id_, node = await add(harness, github), harness.peer.node
    first = push(github, "refs/heads/all", FILES)
    assert await explain(harness, first) == {}
    assert read_notes(node, build_topic(id_, REASONS)) == {}
    some = push(github, "refs/heads/some", FILES | FILTERED)
    assert await explain(harness, some) == {"api.yml": "no changed path matches api/**"}
    assert len(harness.list_plans()) == 2
    none = await explain(harness, push(github, "refs/heads/none", FILTERED))
    assert none.keys() == {"api.yml", "ci.yml"}
    assert none["ci.yml"].startswith("it is not triggered by push")
    by_job = push(github, "refs/heads/all", FILES | {"b": "1"})
    await record_job_push(node, id_, "refs/heads/all", first, by_job)
    assert await explain(harness, by_job) == {"": PUSHED_BY_JOB}
    await harness.service.remove(id_, is_local=False)
    assert read_notes(node, build_topic(id_, REASONS)) == {}


@pytest.mark.slow
async def test_a_pull_request_is_explained_until_it_runs(harness: RepositoryHarness, github: FakeForge) -> None:
    github.state.push("bob/app", {"a": "1"})
    await add(harness, github)
    pull = open_pull_request(github, FILES | FILTERED | {"a": "3\n"})
    fork = open_pull_request(github, FILES, fork="bob/app")
    github.state.push("acme/app", {"a": "2\n"})
    assert "merge conflicts" in (await explain(harness, pull["head"]["sha"]))[""]
    lamport = harness.replica.log.lamport
    harness.restart()
    (request,) = harness.replica.runs.all
    assert f"approve {request.id}" in (await explain(harness, fork["head"]["sha"]))[""]
    assert harness.replica.log.lamport == lamport
    github.state.push("acme/app", {"a": "1\n"})
    await harness.peer.node.decide(request.id, next(iter(request.specs)), True, "")
    assert await explain(harness, pull["head"]["sha"]) == {"api.yml": "the branch main does not match next"}
    assert await explain(harness, fork["head"]["sha"]) == {"": "the fork's commit was not approved"}
    pull["labels"], pull["title"] = [], "Another title"
    assert await explain(harness, pull["head"]["sha"]) == {"api.yml": "the branch main does not match next"}
    work = WorkTree(github.state.git_root / "work")
    pull["head"]["sha"] = work.commit({"c": "1"}, "Later [skip ci]")
    work.git("push", "--quiet", "--force", "origin", "HEAD:refs/pull/1/head")
    assert await explain(harness, pull["head"]["sha"]) == {"": "the commit message contains [skip ci]"}


@pytest.mark.slow
async def test_a_branch_awaits_its_pull_request(harness: RepositoryHarness, github: FakeForge) -> None:
    await add(harness, github, files=("ci.yml",))
    pull = open_pull_request(github, FILTERED)
    WorkTree(github.state.git_root / "work").git("push", "--quiet", "origin", "HEAD:refs/heads/fix")
    assert (await explain(harness, pull["head"]["sha"]))["api.yml"] == STAYS_ON_FORGE
    commit = push(github, "refs/heads/fix", {"b": "1"})
    for awaits in (True, False):
        await harness.poll()
        assert [
            item.awaits_pull_request for item in harness.service.list_reasons("", commit).repositories[0].changes
        ] == [awaits]
        pull["head"]["sha"] = commit


@pytest.mark.slow
async def test_a_failure_to_record_reasons_fails_no_poll(
    harness: RepositoryHarness, github: FakeForge, monkeypatch: pytest.MonkeyPatch
) -> None:
    await add(harness, github)
    monkeypatch.setattr(repository_sync, "publish_record", AsyncMock(side_effect=ValueError))
    assert await explain(harness, push(github, "refs/heads/some", FILES | FILTERED)) == {}
    assert (len(harness.list_plans()), harness.service.list_repositories()[0].problems) == (1, ())


async def test_the_records_are_bounded_and_ordered(harness: RepositoryHarness) -> None:
    node, topic = harness.peer.node, build_topic("id", REASONS)
    many = tuple((f"{number}.yml", "界\udc80" * 50) for number in range(100))
    await node.write_notes(topic, {"0/0/other": "[" * 256, "0/1/other": '{"subject": 1}'})
    for number in range(RECORDS_MAX + 3):
        reasons = (("ci.yml", "no"),) if number else many
        await publish_record(node, "id", ReasonRecord("refs/heads/a", str(number), "", 5, number, False, reasons))
        if not number:
            assert read_records(node, "id")[0].reasons[-1] == ("", "more workflows did not start than can be listed")
    assert [int(item.commit) for item in read_records(node, "id")] == [*range(RECORDS_MAX + 2, 2, -1)]
    assert len(read_notes(node, topic)) <= 2 + RECORDS_MAX + 15
    await publish_record(node, "id", ReasonRecord("refs/heads/a", "20", "", 4, 99, False, (("ci.yml", "stale"),)))
    assert {item.reasons for item in read_records(node, "id")} == {(("ci.yml", "no"),)}


async def test_the_reason_of_a_waiting_pull_request_outlasts_newer_records(harness: RepositoryHarness) -> None:
    async def publish(subject: str, time_ms: int) -> set[int]:
        record = ReasonRecord(subject, str(time_ms), "", 0, time_ms, subject.startswith("pull/"), (("", "no"),))
        await publish_record(harness.peer.node, "id", record)
        return {item.time_ms for item in read_records(harness.peer.node, "id")}

    await publish("pull/1", 1)
    await publish("pull/1", 2)
    for time_ms in range(100, 100 + RECORDS_MAX):
        kept = await publish("refs/heads/a", time_ms)
    assert kept == {2, *range(101, 100 + RECORDS_MAX)}
    for time_ms in range(200, 200 + RECORDS_MAX):
        await publish(f"pull/{time_ms}", time_ms)
    await publish("refs/heads/a", 300)
    assert {300, 301} <= await publish("refs/heads/a", 301)
