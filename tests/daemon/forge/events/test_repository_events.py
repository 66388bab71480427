"""Tests for the events and the scoping of repositories that were added as directories."""

from collections.abc import AsyncGenerator
from functools import partial
from pathlib import Path

import httpx
import pytest

from coterie.cluster.repository_records import EDIT_PENDING, build_job_push_key, record_job_edit, record_job_push
from coterie.cluster.requests import SubmitRequest, TriggerRequest
from coterie.forge.events.absences import ABSENT_ANSWERS_MIN
from coterie.forge.hosts import parse_host
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.errors import UserError
from support.git_repository import WorkTree
from support.relay_harness import open_relayed_job
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

CI = f"{WORKFLOWS_DIR}/ci.yml"
NIGHTLY = f"on: {{schedule: [{{cron: '0 5 * * *'}}]}}\n{JOBS}"


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncGenerator[RepositoryHarness]:
    harness = RepositoryHarness(tmp_path)
    async with harness.start():
        yield harness


async def add(harness: RepositoryHarness, workflow: str, name: str = "app") -> WorkTree:
    work = WorkTree.create(harness.tmp_path / name)
    work.commit({CI: workflow})
    await harness.service.add(str(work.directory), "", "", None)
    return work


def list_events(harness: RepositoryHarness) -> list[tuple[str, str, str]]:
    return [(plan.event, plan.git.ref_name, plan.git.sha) for plan in harness.list_plans()]


@pytest.mark.slow
async def test_the_first_push_a_rollback_and_a_recreated_tag_all_run(harness: RepositoryHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "app")
    await harness.service.add(str(work.directory), "", "", None)
    good = work.commit({CI: f"on: push\n{JOBS}"})
    await harness.poll()
    bad = work.commit({"a": "1"})
    await harness.poll()
    for command in (("reset", "--hard", good), ("tag", "v1"), ("tag", "-d", "v1"), ("tag", "v1")):
        work.git(*command)
        await harness.poll()
    harness.restart()
    await harness.poll()
    pushes = [("main", good), ("main", bad), ("main", good), ("v1", good), ("v1", good)]
    assert list_events(harness) == [("push", *push) for push in pushes]
    assert [plan.payload["forced"] for plan in harness.list_plans()] == [False, False, True, False, False]


async def test_a_poll_waits_until_a_jobs_commit_through_the_api_is_recorded(harness: RepositoryHarness) -> None:
    work = await add(harness, f"on: push\n{JOBS}")
    (view,), ref, before = harness.service.list_repositories(), "refs/heads/main", work.git("rev-parse", "HEAD")
    await record_job_edit(harness.peer.node, view.id, build_job_push_key(ref, "nonce"), EDIT_PENDING)
    by_job = work.commit({"a": "1"})
    await harness.poll()
    await record_job_push(harness.peer.node, view.id, ref, before, by_job)
    await record_job_edit(harness.peer.node, view.id, build_job_push_key(ref, "nonce"), "")
    await harness.poll()
    by_person = work.commit({"a": "2"})
    await harness.poll()
    assert list_events(harness) == [("push", "main", by_person)]


@pytest.mark.slow
@pytest.mark.parametrize(("status", "is_committed"), [(502, True), (201, True), (422, False)])
async def test_a_jobs_commit_through_the_api_starts_nothing_even_if_its_id_is_never_recorded(
    harness: RepositoryHarness, tmp_path: Path, status: int, is_committed: bool
) -> None:
    work = await add(harness, f"on: push\n{JOBS}")
    (view,), host = harness.service.list_repositories(), parse_host("https://forge.test", {})
    earlier = work.commit({"a": "1"})

    def respond(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            return httpx.Response(200, json={"protected": False, "commit": {"sha": work.git("rev-parse", "HEAD")}})
        if is_committed:
            work.commit({"a": "by the job"})
        return httpx.Response(status, json={})

    async with open_relayed_job(
        tmp_path,
        f"{host.web}/acme/app",
        {"contents": "write"},
        host=host,
        credential="credential",
        transport=httpx.MockTransport(respond),
        record_edit=partial(record_job_edit, harness.peer.node, view.id),
    ) as job:
        await job.call_api("PUT", "/repos/acme/app/contents/a", {})
    await harness.poll()
    later = work.commit({"a": "2"})
    await harness.poll()
    assert list_events(harness) == [("push", "main", earlier), ("push", "main", later)]


@pytest.mark.slow
async def test_creating_and_deleting_a_branch_are_events(harness: RepositoryHarness) -> None:
    work = await add(harness, f"on: [create, delete]\n{JOBS}")
    for options in ((), ("-D",)):
        work.git("branch", *options, "preview")
        await harness.poll()
    assert [(plan.event, plan.git.ref_name, plan.payload["ref"]) for plan in harness.list_plans()] == [
        ("create", "preview", "preview"),
        ("delete", "main", "preview"),
    ]


@pytest.mark.slow
async def test_a_push_by_a_job_starts_nothing_but_hides_no_other_push(harness: RepositoryHarness) -> None:
    work = await add(harness, f"on: push\n{JOBS}")
    (view,) = harness.service.list_repositories()
    by_person, by_job = work.commit({"a": "1"}), work.commit({"a": "2"})
    await record_job_push(harness.peer.node, view.id, "refs/heads/main", by_person, by_job)
    await harness.poll()
    later = work.commit({"a": "3"})
    await harness.poll()
    work.git("reset", "--hard", by_job)
    await harness.poll()
    assert [commit for _, _, commit in list_events(harness)] == [by_person, later, by_job]


@pytest.mark.slow
async def test_an_invalid_workflow_fails_and_keeps_its_last_valid_schedule(harness: RepositoryHarness) -> None:
    work = await add(harness, NIGHTLY)
    work.commit({CI: f"{NIGHTLY}run-name: ${{{{ x }}}}\n"})
    harness.restart()
    await harness.poll()
    (plan,) = harness.list_plans()
    assert plan.plan.jobs[0].steps[0].env["ERRORS"].startswith(f"::error file={CI},line=3,col=")
    assert harness.list_registered() == {f"app:{CI}": ("0 5 * * *",)}
    assert harness.service.list_repositories()[0].problem.startswith(f"{CI}:3:")
    work.commit({CI: NIGHTLY.replace("0 5", "0 6")})
    await harness.poll()
    assert harness.list_registered() == {f"app:{CI}": ("0 6 * * *",)}
    assert harness.service.list_repositories()[0].problems == ()


async def test_triggers_that_are_not_served_are_named(harness: RepositoryHarness) -> None:
    await add(harness, f"on: [push, pull_request, issues]\n{JOBS}")
    assert harness.service.list_repositories()[0].unserved_events == ("issues", "pull_request")


async def test_a_trigger_with_invalid_unicode_is_rejected(harness: RepositoryHarness) -> None:
    await add(harness, f"on: workflow_dispatch\n{JOBS}")
    for payload, inputs in (({"ref": "\udcff"}, {}), ({}, {"name": "\udcff"})):
        with pytest.raises(UserError, match="not valid Unicode"):
            await harness.trigger(TriggerRequest("workflow_dispatch", payload, inputs))


@pytest.mark.slow
async def test_a_dispatch_runs_the_requested_ref(harness: RepositoryHarness) -> None:
    work = await add(harness, f"on: workflow_dispatch\n{JOBS}")
    tagged = work.commit({"a": "1"})
    work.git("tag", "v1")
    head = work.commit({"a": "2"})
    for payload in ({"ref": "refs/heads/v1"}, {}, {"ref": "refs/heads/missing"}):
        (outcome,) = await harness.trigger(TriggerRequest("workflow_dispatch", payload, workflow="ci.yml"))
    assert "has no branch or tag missing" in outcome.reason
    assert list_events(harness) == [("workflow_dispatch", "v1", tagged), ("workflow_dispatch", "main", head)]
    assert {plan.git.requester for plan in harness.list_plans()} == {harness.replica.me}, "followers inherit it"
    assert all(plan.git.provenance.is_fetched for plan in harness.list_plans())


@pytest.mark.slow
async def test_a_schedule_fetches_the_newest_commit_first(harness: RepositoryHarness) -> None:
    work = await add(harness, NIGHTLY)
    work.commit({CI: NIGHTLY.replace("0 5", "0 6")})
    replica = harness.service.sync.replica
    op = replica.coterie.registrations[f"app:{CI}"].op
    await harness.service.refresher.refresh(StartWorkflow(op, replica.me, TriggerKey(op.name, "1"), "schedule", ""))
    assert harness.list_registered() == {f"app:{CI}": ("0 6 * * *",)}


@pytest.mark.slow
async def test_a_client_cannot_claim_that_its_commit_was_fetched(harness: RepositoryHarness) -> None:
    work = await add(harness, f"on: push\n{JOBS}")
    work.commit({"a": "1"})
    await harness.poll()
    (plan,) = harness.list_plans()
    request = SubmitRequest(CI, f"on: push\n{JOBS}", "push", git=plan.git, repositories=(str(work.directory),))
    provenance = (await harness.node.submitter.build_op(request, None)).facts.provenance
    assert (provenance.is_added, provenance.is_fetched) == (True, False)


@pytest.mark.slow
async def test_schedules_end_while_the_directory_is_missing(harness: RepositoryHarness, monkeypatch) -> None:
    monkeypatch.setattr("coterie.forge.events.absences.ABSENT_S_MIN", 0.0)
    work = await add(harness, NIGHTLY)
    moved = work.directory.rename(harness.tmp_path / "moved")
    for _ in range(ABSENT_ANSWERS_MIN - 1):
        await harness.poll()
        assert (len(harness.list_registered()), harness.service.list_repositories()[0].state) == (1, "active")
    await harness.poll()
    assert (harness.list_registered(), harness.service.list_repositories()[0].state) == ({}, "deleted")
    assert "was deleted" in harness.service.status().repositories[0].problem  # `coterie doctor` reports this
    moved.rename(work.directory)
    await harness.poll()
    assert (len(harness.list_registered()), harness.service.list_repositories()[0].problems) == (1, ())


async def test_a_watched_directory_keeps_its_schedules_until_it_stays_missing(
    harness: RepositoryHarness, monkeypatch
) -> None:
    monkeypatch.setattr("coterie.forge.events.absences.ABSENT_S_MIN", 0.0)
    work = WorkTree.create(harness.tmp_path / "site")
    work.commit({f"{WORKFLOWS_DIR}/nightly.yml": NIGHTLY})
    await harness.service.watch(str(work.directory), "", ())
    work.directory.rename(harness.tmp_path / "moved")
    for _ in range(ABSENT_ANSWERS_MIN):
        assert len(harness.list_registered()) == 1
        await harness.poll()
    assert harness.list_registered() == {}


@pytest.mark.slow
async def test_a_watched_commit_is_registered_before_its_runs(harness: RepositoryHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "site")
    work.commit({CI: f"on: push\n{JOBS}"})
    await harness.service.watch(str(work.directory), "", ())
    work.commit({f"{WORKFLOWS_DIR}/stage.yml": f"on: {{workflow_run: {{workflows: ['*']}}}}\n{JOBS}"})
    await harness.poll()
    (registration,) = harness.replica.coterie.registrations.values()
    (push,) = (run.submission for run in harness.replica.runs.all if run.submission.op.event == "push")
    assert registration.header.lamport < push.header.lamport


async def test_a_repository_that_briefly_has_no_refs_repeats_no_push(harness: RepositoryHarness) -> None:
    work = await add(harness, f"on: push\n{JOBS}")
    ref, commit = work.git("symbolic-ref", "HEAD").strip(), work.git("rev-parse", "HEAD").strip()
    for arguments in (("-d", ref), (ref, commit)):
        work.git("update-ref", *arguments)
        await harness.poll()
    assert harness.list_submits() == []


@pytest.mark.slow
@pytest.mark.parametrize("command", ["add", "watch"])
async def test_an_unrelated_directory_cannot_take_a_name(harness: RepositoryHarness, command: str) -> None:
    async def register(parent: str) -> None:
        work = WorkTree.create(harness.tmp_path / parent / "site")
        work.commit({f"{WORKFLOWS_DIR}/{parent}.yml": NIGHTLY})
        await getattr(harness.service, command)(str(work.directory), "", *(("", None) if command == "add" else ((),)))

    await register("red")
    with pytest.raises(UserError, match="another repository is named site"):
        await register("blue")
    assert list(harness.list_registered()) == [f"site:{WORKFLOWS_DIR}/red.yml"]


@pytest.mark.parametrize(
    "location", ["", "--upload-pack=x", "ext::sh -c x", "ftp://example.org/a/b", "https://", "ssh://-x/a/b", "/no/such"]
)
async def test_an_invalid_location_is_rejected(harness: RepositoryHarness, location: str) -> None:
    with pytest.raises(UserError, match=r"invalid repository URL|is not a directory"):
        await harness.service.add(location, "", "", None)


async def test_a_dispatch_of_a_full_ref_runs_no_ref_that_is_named_like_it(harness: RepositoryHarness) -> None:
    work = await add(harness, f"on: workflow_dispatch\n{JOBS}")
    work.git("branch", "refs/tags/v1")
    (outcome,) = await harness.trigger(TriggerRequest("workflow_dispatch", {"ref": "refs/tags/v1"}, workflow="ci.yml"))
    assert "has no branch or tag refs/tags/v1" in outcome.reason
